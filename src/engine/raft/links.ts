import type { MemberId } from "./entry.ts";

/** The driver's view of the network links to the followers. It affects only the timing and size of batches. */
export interface ReplicationPacingHints {
  /** Followers with high latency that should get another message now, even beyond the in-flight limit. */
  readonly followersToPipeline: readonly MemberId[];
  /** Followers on high-bandwidth links, which get larger batches. */
  readonly highBandwidthFollowers: readonly MemberId[];
  /**
   * Returns whether the link to a follower is throttled, so that non-urgent entries should wait and form a larger
   * batch. The driver schedules a turn for when the wait ends.
   */
  readonly isThrottled: (follower: MemberId) => boolean;
}

export const NO_PACING_HINTS: ReplicationPacingHints = {
  followersToPipeline: [],
  highBandwidthFollowers: [],
  isThrottled: () => false,
};
