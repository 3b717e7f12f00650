/** Answers the core's fetches (raft/fetches.ts) from the log files. */
import { isDiskFull, RaftKvError } from "../../base/errors.ts";
import { entriesByteLength } from "../raft/entry.ts";
import type { Fetch, FetchedEntries } from "../raft/fetches.ts";
import type { NodeContext } from "./node-parts.ts";
import { CancellableWaits } from "./snapshots/cancellable-waits.ts";
import type { TransferRate } from "./snapshots/transfer-rate.ts";
import { maxCatchUpBytes } from "./upkeep/file-retention.ts";

/** The pause after a read that has found no free file descriptor. */
const RETRY_MS = 100;

export class EntryFetcher {
  readonly #node: NodeContext;
  readonly #rate: TransferRate;
  readonly #waits = new CancellableWaits();
  readonly #running = new Set<Promise<unknown>>();

  constructor(node: NodeContext, rate: TransferRate) {
    this.#node = node;
    this.#rate = rate;
  }

  begin(fetch: Fetch): void {
    const running: Promise<unknown> = this.#answer(fetch)
      .catch(this.#node.fail)
      .finally(() => this.#running.delete(running));
    this.#running.add(running);
  }

  /** Resolves when this object no longer uses the storage. */
  async stop(): Promise<void> {
    this.#waits.cancel();
    await Promise.all(this.#running);
  }

  async #answer(fetch: Fetch): Promise<void> {
    const { raft, requestTurn } = this.#node;
    const isDiscarded = fetch.from < raft.status().firstLogIndex;
    const fetched = isDiscarded ? await this.#readInPlaceOfSnapshot(fetch) : await this.#read(fetch);
    if (this.#waits.isCancelled) return;
    if (!raft.fetched(fetch, fetched))
      throw new RaftKvError(
        "corruption",
        `entry ${fetch.from} of the log can no longer be read, and is not applied yet`,
      );
    requestTurn();
  }

  /** Resolves to null if the snapshot costs less. Otherwise the entries take their turn as its chunks would. */
  async #readInPlaceOfSnapshot(fetch: Fetch): Promise<FetchedEntries | null> {
    const bytes = this.#node.storage.replacedFiles?.logBytesFrom(fetch.from) ?? 0;
    const fetched = bytes > maxCatchUpBytes(this.#node, fetch.from) ? null : await this.#read(fetch);
    if (fetched !== null) await this.#pause(this.#rate.reserve(entriesByteLength(fetched.entries)));
    return fetched;
  }

  async #read(fetch: Fetch): Promise<FetchedEntries | null> {
    while (!this.#waits.isCancelled) {
      try {
        return await this.#node.storage.readLog(fetch.from, fetch);
      } catch (error) {
        if (!isDiskFull(error)) throw error;
      }
      await this.#pause(RETRY_MS);
    }
    return null;
  }

  async #pause(delayMs: number): Promise<void> {
    if (delayMs > 0)
      await this.#waits.until<void>((done) => this.#node.clock.setTimer(delayMs, () => done()));
  }
}
