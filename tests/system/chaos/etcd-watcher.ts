import type { MemberId } from "../../../src/engine/raft/entry.ts";
import { bytes, EtcdApi, type WatchResponse, type WatchStream } from "../../conformance/any-etcd/etcd-api.ts";
import { keyValueOf } from "./etcd-calls.ts";
import type { KeyValue } from "./etcd-history.ts";

const RETRY_MS = 200;

/** Watches all keys at one server. When the watch is lost, it continues there after the last revision that it has seen. */
export class EtcdWatcher {
  readonly id: MemberId;
  readonly events: KeyValue[] = [];
  readonly errors = new Set<string>();
  #watch: WatchStream | null = null;
  readonly #memberId: bigint;
  #isStopped = false;

  constructor(id: MemberId, memberId: bigint, address: string) {
    this.id = id;
    this.#memberId = memberId;
    void this.#run(address);
  }

  get revision(): number {
    return this.events.at(-1)?.mod ?? 1;
  }

  stop(): void {
    this.#isStopped = true;
    this.#watch?.cancel();
  }

  async #run(address: string): Promise<void> {
    while (!this.#isStopped) {
      const api = new EtcdApi(address);
      const watch = (this.#watch = api.watch());
      watch.ask("\0", { range_end: bytes("\0"), start_revision: this.revision + 1 });
      for (;;) {
        const response = await watch.stream.next().catch(() => null);
        if (response === null) break;
        this.#take(response);
      }
      watch.cancel();
      api.close();
      await Bun.sleep(RETRY_MS);
    }
  }

  #take({
    header,
    events,
    canceled,
    cancel_reason: reason,
    compact_revision: compacted,
  }: WatchResponse): void {
    const fault = (what: string): void => void this.errors.add(`the watch at server ${this.id} ${what}`);
    const memberId = BigInt((header as { readonly member_id?: string }).member_id ?? 0);
    if (memberId !== this.#memberId) fault(`got a header of member ${memberId}`);
    if (canceled) fault(`was cancelled: "${reason}", compacted at ${compacted}`);
    const before = this.revision;
    for (const { type, kv } of events) {
      const event = keyValueOf(kv);
      if (event.mod <= before) fault("got a revision again, or in two responses");
      if ((type === "DELETE") !== (event.version === 0)) fault(`got a ${type} with version ${event.version}`);
      this.events.push(event);
    }
  }
}

/** Returns a line for each watcher whose events are not the first ones of `all`. */
export function watchDifferences(
  all: Pick<EtcdWatcher, "id" | "events">,
  watchers: readonly Pick<EtcdWatcher, "id" | "events">[],
): readonly string[] {
  return watchers.flatMap(({ id, events }) => {
    const at = events.findIndex((event, index) => !Bun.deepEquals(event, all.events[index]));
    if (at < 0) return [];
    const [one, other] = [events[at], all.events[at]].map((event) => JSON.stringify(event));
    return [`watches differ: server ${id} sent ${one} where server ${all.id} sent ${other}`];
  });
}
