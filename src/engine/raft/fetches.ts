/**
 * Fetches log entries that are no longer cached in memory (log.ts). The core does no I/O, so it asks the driver for
 * them, and the driver answers with `Raft.handleFetchedEntries`. Only committed entries leave the cache, so even a late answer is
 * correct (rule S7).
 *
 * Example: a leader has compacted its log up to entry 500, and caches the entries from 900 on. A follower reconnects
 * with a log that ends at 300.
 *
 *   1. The leader fetches 301 to 899. The driver returns 301 to 360, from a file that it has held for this follower.
 *   2. The leader sends them in AppendEntries, and keeps fetching until the follower reaches the cached entries.
 *
 * If a fetch fails, the leader sends its snapshot instead. If the snapshot does not cover the unreadable entry, the
 * leader retries at each heartbeat, until the driver has taken a newer snapshot.
 */
import type { LogFetchFromDisk } from "./batch.ts";
import { sliceEntriesWithinLimits, type Entry, type LogIndex, type MemberId } from "./entry.ts";
import type { Progress } from "./progress.ts";
import { minReachableMatchIndex } from "./reachability.ts";
import type { RaftState } from "./state.ts";

/**
 * The fraction of the log cache (`windowBytes`) that is never evicted, so that a new leader can serve slightly lagging
 * followers without disk reads.
 */
const LOG_CACHE_FRACTION_ALWAYS_KEPT = 1 / 16;

/** The byte limit of a disk read that covers several messages. It bounds the memory use. */
const MAX_FETCH_BYTES = 4 * 1024 * 1024;

/** Evicts applied, durable entries from memory unless a follower needs them soon. Called once per turn. */
export function evictCachedEntries(state: RaftState): void {
  const { log, role, options, appliedIndex, durability } = state;
  if (options.windowBytes === undefined) return;
  log.markEvictable(Math.min(appliedIndex, durability.durableIndex));
  const tailBytes = LOG_CACHE_FRACTION_ALWAYS_KEPT * options.windowBytes;
  // Evict in bulk, once the cache has twice its minimum size, because each eviction shifts the whole array.
  if (log.evictableBytes <= 2 * tailBytes) return;
  log.evictFromCache(role.kind === "leader" ? minReachableMatchIndex(state, role) : Infinity, tailBytes);
  if (log.evictableBytes > options.windowBytes) log.evictFromCache(Infinity, options.windowBytes - tailBytes);
}

/**
 * Asks the driver to read a follower's next entries from disk. Does nothing if a fetch is pending or the follower is
 * not responding.
 *
 * If entries are large, one fetch may read enough of them to fill several messages. A disk read takes several turns, so
 * at one message per read, a follower would never catch up with a busy leader.
 *
 * But a fetch reads no more entries than one message may hold, because decoding many small entries delays client
 * requests.
 */
export function fetchEntriesForFollower(
  state: RaftState,
  follower: MemberId,
  progress: Progress,
  messageBytes: number,
): void {
  if (progress.pendingFetchFromDisk !== null || progress.wasRequestLostSinceLastReply) return;
  const { log, options } = state;
  const messages = progress.state === "probe" ? 1 : options.maxInflight - progress.inflightCount;
  progress.pendingFetchFromDisk = {
    follower,
    from: progress.nextIndex,
    through: log.firstCachedIndex - 1,
    maxEntries: options.maxBatchEntries,
    maxBytes: Math.max(messageBytes, Math.min(messages * messageBytes, MAX_FETCH_BYTES)),
    maxMessageBytes: messageBytes,
  };
  state.logFetches.push(progress.pendingFetchFromDisk);
}

/**
 * Replays committed entries from disk after a restart. To bound memory, a batch is fetched only after the previous one
 * is applied.
 */
export class StartupLogReplay {
  #pendingFetchFromDisk: LogFetchFromDisk | null = null;
  #fetchedEntries: readonly Entry[] = [];

  /** Returns whether `takeEntriesOrStartFetch` would return entries or start a disk read. */
  canTakeOrFetchEntries({ appliedIndex }: RaftState, from: LogIndex): boolean {
    return (
      this.#pendingFetchFromDisk === null && (this.#fetchedEntries.length > 0 || appliedIndex + 1 >= from)
    );
  }

  /**
   * Returns the fetched entries, which start at index `from`. If there are none, and all entries before `from` are
   * applied, this call starts the next fetch.
   */
  takeEntriesOrStartFetch(state: RaftState, from: LogIndex): readonly Entry[] {
    const entries = this.#fetchedEntries;
    if (entries.length === 0 && this.canTakeOrFetchEntries(state, from)) {
      const { maxEntriesPerApplyBatch: maxEntries, maxBatchBytes: maxBytes } = state.options;
      const through = state.log.firstCachedIndex - 1;
      this.#pendingFetchFromDisk = {
        follower: null,
        from,
        through,
        maxEntries,
        maxBytes,
        maxMessageBytes: maxBytes,
      };
      state.logFetches.push(this.#pendingFetchFromDisk);
    }
    this.#fetchedEntries = [];
    return entries;
  }

  handleFetchedEntries({ maxEntries, maxBytes }: LogFetchFromDisk, entries: readonly Entry[]): void {
    this.#pendingFetchFromDisk = null;
    this.#fetchedEntries = sliceEntriesWithinLimits(entries, 0, maxEntries, maxBytes);
  }
}
