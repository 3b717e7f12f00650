/** Reads entries that the Raft core no longer has in memory from the log files (raft/fetches.ts). */
import { declarePendingWork } from "../../base/process/pending-work.ts";
import { assert } from "../../base/assert.ts";
import { isDiskFull, RaftKvError } from "../../base/errors.ts";
import { entriesByteLength } from "../raft/entry.ts";
import type { LogFetchFromDisk, EntriesFromDisk } from "../raft/batch.ts";
import type { NodeContext } from "./node-parts.ts";
import { CancellableWaits } from "./snapshots/cancellable-waits.ts";
import type { CatchUpBandwidthLimiter } from "./snapshots/transfer-rate.ts";
import { maxCatchUpBytes } from "./maintenance/file-retention.ts";

/** The delay before a log read is retried after the process has run out of file descriptors. */
const READ_RETRY_DELAY_MS = 100;

/**
 * One log read is limited to the transfer rate multiplied by this time, for example to 1 MB at 16 MB/s. Snapshot
 * transfers share the rate limit, so a larger read would starve them.
 */
const RATE_LIMIT_BURST_SECONDS = 1 / 16;

export class DiskEntryFetcher {
  readonly #node: NodeContext;
  readonly #rateLimiter: CatchUpBandwidthLimiter;
  readonly #retryWaits = new CancellableWaits();
  readonly #fetchesInFlight = new Set<Promise<unknown>>();
  readonly #onDiskReadFailed: () => void;

  constructor(node: NodeContext, rate: CatchUpBandwidthLimiter, onUnreadable: () => void) {
    this.#onDiskReadFailed = onUnreadable;
    this.#node = node;
    this.#rateLimiter = rate;
    declarePendingWork("reads of old entries", () => this.#fetchesInFlight.size);
  }

  startFetch(wanted: LogFetchFromDisk): void {
    const running: Promise<unknown> = this.#readEntriesAndPassToRaft(wanted)
      .catch(this.#node.fail)
      .finally(() => this.#fetchesInFlight.delete(running));
    this.#fetchesInFlight.add(running);
  }

  /** Resolves when this object no longer uses the storage. */
  async stop(): Promise<void> {
    this.#retryWaits.cancel();
    await Promise.all(this.#fetchesInFlight);
  }

  async #readEntriesAndPassToRaft(wanted: LogFetchFromDisk): Promise<void> {
    const { raft, requestTurn } = this.#node;
    const isDiscarded = wanted.from < raft.status().firstLogIndex;
    const fetched = isDiscarded ? await this.#readCompactedEntries(wanted) : await this.#read(wanted);
    if (this.#retryWaits.isCancelled) return;
    const last = fetched?.entries.at(-1);
    // Entries before the log come from held files, which are scanned only when needed and may have been replaced.
    if (last !== undefined && last.index >= raft.status().firstLogIndex)
      assert(last.term === raft.termAt(last.index), "the log on disk has the committed entry (rule S7)");
    if (fetched === null && wanted.from >= raft.status().firstLogIndex) this.#onDiskReadFailed();
    if (!raft.handleFetchedEntries(wanted, fetched))
      throw new RaftKvError(
        "corruption",
        `entry ${wanted.from} of the log can no longer be read, and is not applied yet`,
      );
    requestTurn();
  }

  /**
   * Reads entries from log files that were kept after compaction, so that a follower can catch up without a snapshot.
   * The snapshot rate limit applies. Resolves to null if sending the snapshot is cheaper.
   */
  async #readCompactedEntries(wanted: LogFetchFromDisk): Promise<EntriesFromDisk | null> {
    const bytes = this.#node.storage.replacedFiles?.logBytesFrom(wanted.from) ?? 0;
    if (bytes > maxCatchUpBytes(this.#node, wanted.from)) return null;
    const burstBytes = RATE_LIMIT_BURST_SECONDS * this.#node.snapshots.transferBytesPerSecond;
    const maxBytes = Math.min(wanted.maxBytes, Math.max(wanted.maxMessageBytes, burstBytes));
    const fetched = await this.#read({ ...wanted, maxBytes });
    if (fetched !== null)
      await this.#retryWaits.pause(
        this.#node.clock,
        this.#rateLimiter.reserveAndGetDelayMs(entriesByteLength(fetched.entries)),
      );
    return fetched;
  }

  async #read(wanted: LogFetchFromDisk): Promise<EntriesFromDisk | null> {
    while (!this.#retryWaits.isCancelled) {
      try {
        return await this.#node.storage.readLog(wanted.from, wanted);
      } catch (error) {
        if (!isDiskFull(error)) throw error;
      }
      await this.#retryWaits.pause(this.#node.clock, READ_RETRY_DELAY_MS);
    }
    return null;
  }
}
