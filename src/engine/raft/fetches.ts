/**
 * Entries that have left the window of the log (log.ts). The core reads no file: it puts a fetch into a batch, and the driver answers
 * with Raft.fetched. All such entries are committed, so an answer never becomes wrong, however late it comes (S7).
 *
 * Example: a leader has discarded its log up to entry 500, and its window begins at 900. A follower returns with the log up to 300.
 *
 *   1. The leader fetches 301 to 899. The driver returns 301 to 360, from a file that it has held for this follower.
 *   2. The leader sends them as ordinary AppendEntries, and fetches from 361, until the follower reaches the window.
 *   3. If a fetch fails, the follower gets the snapshot. If the snapshot ends before the entry, the leader tries again with each
 *      heartbeat. Meanwhile the driver replaces the damaged file with a newer snapshot.
 */
import type { Fetch } from "./batch.ts";
import { leadingEntries, type Entry, type LogIndex, type MemberId } from "./entry.ts";
import type { Progress } from "./progress.ts";
import { replicatedIndex } from "./reachability.ts";
import type { RaftState } from "./state.ts";

/** The share of `windowBytes` that stays although no follower is known to lack it. A new leader then reads no file for a follower that lags a little. */
const TAIL_SHARE = 1 / 16;

/** Bounds the memory of one fetch. */
const MAX_FETCH_BYTES = 4 * 1024 * 1024;

/** Drops the entries from memory that the disk has, and that nothing is about to need. Called once per turn. */
export function shrinkWindow(state: RaftState): void {
  const { log, role, options, appliedIndex, durability } = state;
  if (options.windowBytes === undefined) return;
  log.release(Math.min(appliedIndex, durability.durableIndex));
  const tailBytes = TAIL_SHARE * options.windowBytes;
  // With twice the tail, the window's array is moved seldom.
  if (log.releasedBytes <= 2 * tailBytes) return;
  log.shrink(role.kind === "leader" ? replicatedIndex(state, role) : Infinity, tailBytes);
  if (log.releasedBytes > options.windowBytes) log.shrink(Infinity, options.windowBytes - tailBytes);
}

/**
 * Asks for the next entries of a follower, one fetch at a time. A follower that is down costs no reads.
 *
 * A read takes several turns, in each of which a busy leader accepts more than one message holds. So a fetch has the bytes of all
 * messages that may be sent now. It has the entries of only one, because clients wait while they are decoded.
 */
export function fetchFor(
  state: RaftState,
  follower: MemberId,
  progress: Progress,
  messageBytes: number,
): void {
  if (progress.pendingFetch !== null || progress.hasMissedRequest) return;
  const { log, options } = state;
  const messages = progress.state === "probe" ? 1 : options.maxInflight - progress.inflight;
  progress.pendingFetch = {
    follower,
    from: progress.nextIndex,
    through: log.windowStart - 1,
    maxEntries: options.maxBatchEntries,
    maxBytes: Math.max(messageBytes, Math.min(messages * messageBytes, MAX_FETCH_BYTES)),
    messageBytes,
  };
  state.fetches.push(progress.pendingFetch);
}

/** Fetches the committed entries that a start has left on the disk. It fetches a batch only when the last one is applied, which bounds the memory. */
export class Replay {
  #pending: Fetch | null = null;
  #entries: readonly Entry[] = [];

  /** Returns whether `take` has something to do. */
  isDue({ appliedIndex }: RaftState, from: LogIndex): boolean {
    return this.#pending === null && (this.#entries.length > 0 || appliedIndex + 1 >= from);
  }

  /** Returns the entries from `from` on if they have arrived. Otherwise it returns none, and may ask for them. */
  take(state: RaftState, from: LogIndex): readonly Entry[] {
    const entries = this.#entries;
    if (entries.length === 0 && this.isDue(state, from)) {
      const { maxCommittedPerBatch: maxEntries, maxBatchBytes: maxBytes } = state.options;
      const through = state.log.windowStart - 1;
      this.#pending = { follower: null, from, through, maxEntries, maxBytes, messageBytes: maxBytes };
      state.fetches.push(this.#pending);
    }
    this.#entries = [];
    return entries;
  }

  fetched({ maxEntries, maxBytes }: Fetch, entries: readonly Entry[]): void {
    this.#pending = null;
    this.#entries = leadingEntries(entries, 0, maxEntries, maxBytes);
  }
}
