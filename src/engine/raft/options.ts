import { assert } from "../../base/assert.ts";
import type { MemberId } from "./entry.ts";

/** Settings of one server's core. Times are in ticks; the driver decides how long a tick lasts. */
export interface RaftOptions {
  readonly id: MemberId;
  /** Election timeouts are drawn at random from min to max, both included (Raft §5.2, §9.3). */
  readonly electionTimeoutMinTicks: number;
  readonly electionTimeoutMaxTicks: number;
  /**
   * The minimum election timeout. Members compare their timeouts, and prefer the member with the shortest one as
   * leader. The unit is milliseconds, because the length of a tick may differ between members.
   */
  readonly electionTimeoutMs?: number;
  readonly heartbeatTicks: number;
  /** The maximum number of entries in one AppendEntries. */
  readonly maxBatchEntries: number;
  /**
   * The byte limit of one AppendEntries (see also FAST_LINK_BATCH_SIZE_MULTIPLIER). A larger entry is sent alone.
   *
   * It also limits the bytes applied per turn. Limiting the number of entries is not enough, because a single entry may
   * hold thousands of writes.
   */
  readonly maxBatchBytes: number;
  /** The maximum number of outstanding AppendEntries requests to one follower. Only requests that carry entries count. */
  readonly maxInflight: number;
  /**
   * If set, a batch of entries that is not full waits while another AppendEntries is in flight or the follower is
   * throttled (links.ts). This saves messages and fsyncs, which cost far more than an extra entry. Batches for
   * high-latency followers do not wait.
   */
  readonly pipelinesOnlyFullBatches?: boolean;
  /**
   * The maximum number of committed entries that the driver receives per turn. Applying a long log all at once would
   * delay heartbeats.
   */
  readonly maxEntriesPerApplyBatch: number;
  /**
   * The memory limit for caching applied entries, which lagging followers may still need. If absent, the whole log
   * stays in memory. A follower with this much to apply acknowledges later (node/apply-backlog.ts).
   */
  readonly windowBytes?: number;
  /** Returns a random whole number from min to max, both included. */
  readonly randomInt: (min: number, max: number) => number;
}

export function checkOptions(options: RaftOptions): void {
  const { electionTimeoutMinTicks: min, electionTimeoutMaxTicks: max } = options;
  assert(
    options.heartbeatTicks >= 1 && options.heartbeatTicks < min,
    "heartbeats must be more frequent than election timeouts",
  );
  assert(min < max, "election timeouts must vary");
  assert(options.maxBatchEntries >= 1 && options.maxInflight >= 1, "batches and windows hold at least one");
  assert(options.maxEntriesPerApplyBatch >= 1, "a batch applies at least one entry");
}

/** On a high-bandwidth link, a batch may be this many times `maxBatchBytes`. */
export const FAST_LINK_BATCH_SIZE_MULTIPLIER = 4;
