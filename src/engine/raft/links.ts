import type { MemberId } from "./entry.ts";

/** What a leader's driver knows about the ways to the followers. It decides only when entries leave, and how many together. */
export interface Links {
  /** Followers whose replies take too long to wait for. They get one more message with what the leader has, beyond its window. */
  readonly due: readonly MemberId[];
  /** Followers that get larger batches. */
  readonly wide: readonly MemberId[];
  /** Returns whether entries that nobody waits for should wait for more. Then another turn follows soon. */
  readonly rests: (follower: MemberId) => boolean;
}

export const PLAIN_LINKS: Links = { due: [], wide: [], rests: () => false };
