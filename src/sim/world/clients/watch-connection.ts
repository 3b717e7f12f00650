/** A client's Watch stream, which carries several watches. Every response is checked against the reference model. */
import { isEmptyRange } from "../../../engine/kv/key-range.ts";
import { ExpectedEvents, type ReceivedWatchEvent } from "../../checks/expected-events.ts";
import { check } from "../../checks/violation.ts";
import type { SimCluster } from "../cluster.ts";
import { EtcdCall } from "./etcd-call.ts";
import type { SimServer } from "../server.ts";
import {
  watchCancelMessage,
  watchCreateMessage,
  NO_WATCH,
  watchMessageOf,
  type WatchMessage,
  type SimWatchOptions,
} from "./watch-messages.ts";

/** A watch as its client knows it. It outlives connections. */
export interface ClientWatch {
  readonly options: SimWatchOptions;
  /** The events that the watch must receive; null until the client knows its start revision. */
  expected: ExpectedEvents | null;
}

/** A watch on this stream. */
interface StreamWatch {
  readonly watch: ClientWatch;
  readonly isFromNow: boolean;
  state: "requested" | "created" | "ended";
  mayBeCancelled: boolean;
  /** The events of the fragments so far. */
  readonly fragments: ReceivedWatchEvent[];
  /** Whether the server has reported that the watch is caught up. */
  wasCaughtUp: boolean;
}

/**
 * The base of client-chosen watch ids. The server assigns 0 and 1 to the first two watches. Later requests may be
 * reordered in transit, so they carry explicit ids.
 */
const FIRST_CHOSEN_ID = 100;

export class WatchConnection {
  readonly call: EtcdCall;
  readonly #cluster: SimCluster;
  readonly #record: (what: string, detail: unknown) => void;
  /** The watches on this stream, by watch id. */
  readonly #watches = new Map<number, StreamWatch>();
  /** The number of deliberately invalid watch requests whose refusal has not arrived yet. */
  #expectedRefusals = 0;

  constructor(
    cluster: SimCluster,
    server: SimServer,
    first: ClientWatch,
    record: (what: string, detail: unknown) => void,
  ) {
    this.#cluster = cluster;
    this.#record = record;
    this.call = new EtcdCall(
      cluster,
      server,
      { method: "Watch/Watch", body: this.#request(first) },
      {
        isUnary: false,
        onSent: (response, { mayHaveLostHistory }) => {
          const message = watchMessageOf(response);
          this.#checkSent(message, mayHaveLostHistory);
          return () => this.#receive(message);
        },
        onError: ({ message }) => record("cannot watch", message),
      },
    );
  }

  /** The number of events received in fragments whose final fragment is still outstanding. */
  get fragmentedEvents(): number {
    return this.#watches.values().reduce((sum, { fragments }) => sum + fragments.length, 0);
  }

  add(watch: ClientWatch): void {
    this.call.send(this.#request(watch));
  }

  /** Requests a watch that the server must refuse, because its range is empty or its id is already in use. */
  addInvalid(options: SimWatchOptions): void {
    if (!isEmptyRange(options.range) && this.#watches.get(1)?.state !== "created") return;
    this.#expectedRefusals += 1;
    this.call.send(watchCreateMessage(1, options, 0));
  }

  /** Cancels one of the watches. The client continues it on its next connection. */
  cancelOne(): void {
    const [[id, opened] = []] = this.#cluster.random.shuffle([...this.#watches]);
    if (id === undefined || opened === undefined) return;
    opened.mayBeCancelled = true;
    this.call.send(watchCancelMessage(id));
  }

  #request(watch: ClientWatch): Buffer {
    const { size } = this.#watches;
    const id = size < 2 ? size : FIRST_CHOSEN_ID + size;
    const from = watch.expected?.nextRevision ?? 0;
    const isFromNow = from === 0;
    this.#watches.set(id, {
      watch,
      isFromNow,
      state: "requested",
      mayBeCancelled: false,
      fragments: [],
      wasCaughtUp: false,
    });
    this.#record("watches", { id, ...watch.options, from });
    return watchCreateMessage(size < 2 ? 0 : id, watch.options, from);
  }

  /**
   * Checks that compaction never cancels a watch that has caught up, because the server keeps the revisions that such a
   * watch needs (rule W7).
   */
  #checkSent({ kind, id }: WatchMessage, hasSetback: boolean): void {
    for (const [openedId, opened] of this.#watches) {
      const isTold = id === openedId || (id === NO_WATCH && opened.state === "created");
      if (!isTold) continue;
      if (kind === "progress" || (kind === "created" && opened.isFromNow)) opened.wasCaughtUp = true;
      check("Watches", kind !== "compacted" || !opened.wasCaughtUp || hasSetback, () => {
        return "a server ends a watch that had every change";
      });
    }
  }

  #receive(message: WatchMessage): void {
    const { kind, id, revision, events } = message;
    this.#record(`gets ${kind}`, {
      id,
      revision,
      events: events.map(({ pair }) => `${pair.key}@${pair.modRevision}`),
    });
    if (kind === "refused") {
      this.#expectedRefusals -= 1;
      return check("Watches", this.#expectedRefusals >= 0, () => "a valid watch is refused");
    }
    if (kind === "progress" && id === NO_WATCH) {
      for (const { state, watch } of this.#watches.values())
        if (state === "created") watch.expected?.checkProgress(revision);
      return;
    }
    const opened = this.#watches.get(id);
    // A request that reused a watch id on purpose was accepted, because the original watch had ended by then. Close the
    // connection.
    if (kind === "created" && opened?.state === "ended" && this.#expectedRefusals > 0)
      return this.call.close();
    check("Watches", opened !== undefined && isExpected(opened, message), () => {
      return `watch ${id}, which is ${opened?.state ?? "unknown"}, gets "${kind}" without having asked for that`;
    });
    if (opened !== undefined) this.#update(opened, message);
  }

  #update(opened: StreamWatch, { kind, revision, events, isFragment }: WatchMessage): void {
    const { watch, fragments } = opened;
    opened.state = kind === "compacted" || kind === "cancelled" ? "ended" : "created";
    watch.expected ??= new ExpectedEvents(
      this.#cluster.checks.stateMachine.model,
      watch.options,
      revision + 1,
    );
    fragments.push(...events);
    if (kind === "events" && !isFragment) watch.expected.checkEvents(fragments.splice(0), revision);
    else if (kind === "progress") watch.expected.checkProgress(revision);
    else if (kind === "compacted") watch.expected.checkCompacted(revision);
  }
}

function isExpected(
  { state, watch, mayBeCancelled, fragments }: StreamWatch,
  { kind, isFragment }: WatchMessage,
): boolean {
  if (state !== (kind === "created" ? "requested" : "created")) return false;
  if (kind === "events") return !isFragment || watch.options.mayBeSplit;
  if (fragments.length > 0) return false;
  return kind === "progress" ? watch.options.wantsProgress : kind !== "cancelled" || mayBeCancelled;
}
