/** A client's Watch stream, which carries several watches. Every response is checked against the reference model. */
import { isEmptyRange } from "../../../engine/kv/key-range.ts";
import { WatchEventChecker, type ReceivedWatchEvent } from "../../checks/expected-events.ts";
import { check } from "../../checks/violation.ts";
import type { SimCluster } from "../cluster.ts";
import { EtcdCall, type SimEndpoint } from "./etcd-call.ts";
import { SimServer } from "../server.ts";
import {
  watchCancelMessage,
  watchCreateMessage,
  NO_WATCH_ID,
  parseWatchMessage,
  type WatchMessage,
  type SimWatchOptions,
} from "./watch-messages.ts";

/** The client-side state of a watch, which is kept across reconnects. */
export interface ClientWatch {
  readonly options: SimWatchOptions;
  /** The events that the watch must receive; null until the client knows its start revision. */
  eventChecker: WatchEventChecker | null;
}

/** The state of a watch on one Watch stream. */
interface WatchStateOnStream {
  readonly watch: ClientWatch;
  readonly startsAtCurrentRevision: boolean;
  state: "requested" | "created" | "ended";
  isCancelRequested: boolean;
  /** The events received so far of a fragmented response. */
  readonly bufferedEvents: ReceivedWatchEvent[];
  /** Whether the server has reported that the watch is caught up. */
  hasServerReportedCaughtUp: boolean;
}

/**
 * The watch ids that the client chooses begin above this number.
 *
 * The server assigns ids in order of arrival, so the first two watches get 0 and 1. The client chooses all other ids
 * itself.
 */
const EXPLICIT_WATCH_ID_BASE = 100;

export class WatchConnection {
  readonly call: EtcdCall;
  readonly #cluster: SimCluster;
  readonly #trace: (what: string, detail: unknown) => void;
  /** The watches on this stream, by watch id. */
  readonly #watches = new Map<number, WatchStateOnStream>();
  /** The number of deliberately invalid watch requests whose refusal has not arrived yet. */
  #unansweredInvalidRequestCount = 0;
  #hasFailed = false;

  constructor(
    cluster: SimCluster,
    endpoint: SimEndpoint,
    first: ClientWatch,
    record: (what: string, detail: unknown) => void,
  ) {
    this.#cluster = cluster;
    this.#trace = record;
    // A frontend may resume a watch at a member that has compacted more.
    const timesHistoryWasLost = (): number =>
      endpoint instanceof SimServer && endpoint.state.kind === "running"
        ? endpoint.state.machine.pinInvalidationCount
        : NaN;
    const before = timesHistoryWasLost();
    this.call = new EtcdCall(
      cluster,
      endpoint,
      { method: "Watch/Watch", body: this.#registerWatch(first) },
      {
        isUnary: false,
        onResponse: (response) => {
          const message = parseWatchMessage(response);
          this.#checkNoNeedlessCancel(message, timesHistoryWasLost() !== before);
          this.#receive(message);
        },
        onError: (error) => {
          this.#hasFailed = true;
          record("cannot watch", error?.message);
        },
      },
    );
  }

  /** The number of events received so far in fragmented responses that are still incomplete. */
  get bufferedEventCount(): number {
    return this.#watches.values().reduce((sum, { bufferedEvents }) => sum + bufferedEvents.length, 0);
  }

  /** Whether the stream is open, and has a watch that has neither ended nor received all events committed so far. */
  get isWaiting(): boolean {
    if (this.#hasFailed) return false;
    return this.#watches
      .values()
      .some(({ state, watch }) => state !== "ended" && watch.eventChecker?.hasReceivedAllEvents !== true);
  }

  add(watch: ClientWatch): void {
    this.call.send(this.#registerWatch(watch));
  }

  /** Requests a watch that the server must refuse, because its range is empty or its id is already in use. */
  requestInvalidWatch(options: SimWatchOptions): void {
    if (!isEmptyRange(options.range) && this.#watches.get(1)?.state !== "created") return;
    this.#unansweredInvalidRequestCount += 1;
    this.call.send(watchCreateMessage(1, options, 0));
  }

  /** Cancels a random watch. The client resumes that watch on its next connection. */
  cancelRandomWatch(): void {
    const [[id, opened] = []] = this.#cluster.random.shuffle([...this.#watches]);
    if (id === undefined || opened === undefined) return;
    opened.isCancelRequested = true;
    this.call.send(watchCancelMessage(id));
  }

  #registerWatch(watch: ClientWatch): Buffer {
    const { size } = this.#watches;
    const id = size < 2 ? size : EXPLICIT_WATCH_ID_BASE + size;
    const from = watch.eventChecker?.nextRevision ?? 0;
    const isFromNow = from === 0;
    this.#watches.set(id, {
      watch,
      startsAtCurrentRevision: isFromNow,
      state: "requested",
      isCancelRequested: false,
      bufferedEvents: [],
      hasServerReportedCaughtUp: false,
    });
    this.#trace("watches", { id, ...watch.options, from });
    return watchCreateMessage(size < 2 ? 0 : id, watch.options, from);
  }

  /**
   * Once a watch has caught up, the server must keep the revisions that the watch still needs (rule W7). Checks that
   * the server never cancels a caught-up watch as compacted.
   */
  #checkNoNeedlessCancel({ kind, watchId }: WatchMessage, mayHaveLostHistory: boolean): void {
    for (const [openedId, opened] of this.#watches) {
      const isTold = watchId === openedId || (watchId === NO_WATCH_ID && opened.state === "created");
      if (!isTold) continue;
      if (kind === "progress" || (kind === "created" && opened.startsAtCurrentRevision))
        opened.hasServerReportedCaughtUp = true;
      check(
        "Watches",
        kind !== "compacted" || !opened.hasServerReportedCaughtUp || mayHaveLostHistory,
        () => {
          return "a server ends a watch that had every change";
        },
      );
    }
  }

  #receive(message: WatchMessage): void {
    const { kind, watchId, revision, events } = message;
    this.#trace(`gets ${kind}`, {
      id: watchId,
      revision,
      events: events.map(({ keyValue }) => `${keyValue.key}@${keyValue.modRevision}`),
    });
    // etcd's Go client joins whatever follows a fragment, and so loses the events of another watch in silence.
    const [unfinished] = this.#watches.entries().find(([, each]) => each.bufferedEvents.length > 0) ?? [
      watchId,
    ];
    check(
      "Watches",
      unfinished === watchId,
      () => `watch ${watchId} gets "${kind}" between two fragments of watch ${unfinished}`,
    );
    if (kind === "refused") {
      this.#unansweredInvalidRequestCount -= 1;
      return check("Watches", this.#unansweredInvalidRequestCount >= 0, () => "a valid watch is refused");
    }
    if (kind === "progress" && watchId === NO_WATCH_ID) {
      for (const { state, watch } of this.#watches.values())
        if (state === "created") watch.eventChecker?.checkProgressNotification(revision);
      return;
    }
    const opened = this.#watches.get(watchId);
    // `requestInvalidWatch` reuses the id of an existing watch, and expects a refusal. But if the existing watch ends
    // before the request arrives, the id is free, and the server creates a watch. The client does not track that
    // unwanted watch, so it closes the stream.
    if (kind === "created" && opened?.state === "ended" && this.#unansweredInvalidRequestCount > 0)
      return this.call.close();
    check("Watches", opened !== undefined && isResponseAllowed(opened, message), () => {
      return `watch ${watchId}, which is ${opened?.state ?? "unknown"}, gets "${kind}" without having asked for that`;
    });
    if (opened !== undefined) this.#applyResponse(opened, message);
  }

  #applyResponse(opened: WatchStateOnStream, { kind, revision, events, isFragment }: WatchMessage): void {
    const { watch, bufferedEvents } = opened;
    opened.state = kind === "compacted" || kind === "cancelled" ? "ended" : "created";
    watch.eventChecker ??= new WatchEventChecker(
      this.#cluster.checks.stateMachineChecker.model,
      watch.options,
      revision + 1,
    );
    bufferedEvents.push(...events);
    if (kind === "events" && !isFragment) watch.eventChecker.checkEvents(bufferedEvents.splice(0), revision);
    else if (kind === "progress") watch.eventChecker.checkProgressNotification(revision);
    else if (kind === "compacted") watch.eventChecker.checkCompactedResponse(revision);
  }
}

function isResponseAllowed(
  { state, watch, isCancelRequested, bufferedEvents }: WatchStateOnStream,
  { kind, isFragment }: WatchMessage,
): boolean {
  if (state !== (kind === "created" ? "requested" : "created")) return false;
  if (kind === "events") return !isFragment || watch.options.mayBeSplit;
  if (bufferedEvents.length > 0) return false;
  return kind === "progress" ? watch.options.wantsProgress : kind !== "cancelled" || isCancelRequested;
}
