/**
 * The order in which the voters should lead (rule E19). The leader's driver computes it, and sends it to the followers
 * (node/placement/). The core uses it only to choose among members whose logs and election timeouts leave a choice.
 */
import type { MemberId } from "./entry.ts";

export interface Rank {
  readonly id: MemberId;
  /** A lower tier serves the clients better. Members of one tier are about equally good. */
  readonly tier: number;
}

/** Ordered by id. Empty if all members are equally good, or nothing is known. */
export type Ranking = readonly Rank[];

export const NO_RANKING: Ranking = [];

/** Returns a negative number if `a` ranks above `b`, and 0 if they are equal or one of them is not ranked. */
export function compareRanks(ranking: Ranking, a: MemberId, b: MemberId): number {
  const [first, second] = [a, b].map((id) => ranking.find((rank) => rank.id === id));
  return first === undefined || second === undefined ? 0 : first.tier - second.tier;
}

export function isSameRanking(one: Ranking, other: Ranking): boolean {
  return (
    one.length === other.length &&
    one.every(({ id, tier }, at) => id === other[at]?.id && tier === other[at].tier)
  );
}

/** What a leader adds to one heartbeat a second. */
export interface RankingNotice {
  readonly ranks: Ranking;
  /** Uploads from or to the leader are too slow, so the voters should measure those among themselves. */
  readonly asksForProbes: boolean;
  /** If above 0, the leader is about to move the leadership, and no member may move it again for this long. */
  readonly restMs: number;
}

export interface LinkReport {
  readonly id: MemberId;
  readonly roundTripMs: number;
  /** The speed of uploads to that member, if it has been measured recently. */
  readonly bytesPerSecond?: number | undefined;
}

/** A member's answer to a RankingNotice. */
export interface MemberReport {
  /** The members that answer this one. */
  readonly links: readonly LinkReport[];
  /** A tenth of the messages wait at least this long for the member's event loop. */
  readonly lateMs: number;
  /** The same, but only for the times in which the process did not run, as opposed to being busy. */
  readonly pauseMs: number;
  /** The recent calls of clients that stay at this member, and of those that follow the leader. */
  readonly ownCalls: number;
  readonly followingCalls: number;
  readonly mayLead: boolean;
  /** How long the latest writes that the member forwarded have waited for the leader's reply. */
  readonly forwardDelayMs: number;
}
