/**
 * Estimates how long a write would take with each voter as the leader, and ranks the voters by that. All functions are
 * pure.
 *
 * Example: members 1 and 2 are 2 ms apart and have all clients, and member 0 is 80 ms from both. With 0 as the leader, a
 * write travels 80 ms to it and 80 ms to a majority. With 1, it takes 2 ms to a majority, and half of them 2 ms more.
 */
import type { MemberId } from "../../raft/entry.ts";
import { majority } from "../../raft/quorum.ts";
import { NO_RANKING, type MemberReport, type Ranking } from "../../raft/ranking.ts";

/** A new tier begins at this multiple of the best latency in the tier before, plus TIER_MARGIN_MS. */
const TIER_FACTOR = 1.25;
const TIER_MARGIN_MS = 10;
/** A PING may wait for a whole turn at each of its two members, and again on the way back. */
const TURNS_PER_PING = 2;
/** So many calls are assumed to come from everywhere, so that a few real ones do not decide alone. */
const ASSUMED_CALLS = 10;
/** A leader that answers this late makes the uploads to it look slow, and would do so wherever it is. */
const BUSY_LEADER_LATE_MS = 20;

export interface ClusterView {
  readonly leaderId: MemberId;
  readonly voters: readonly MemberId[];
  /** The reports of the leader and of those members that have recently sent one. */
  readonly reports: ReadonlyMap<MemberId, MemberReport>;
  /** How long entries wait for their commit. It counts only as far as slow uploads explain it. */
  readonly commitDelayMs: number;
}

/** The parts of an estimated latency. */
export interface Latency {
  readonly distance: number;
  readonly pauses: number;
  readonly uploads: number;
}

const UNFIT: Latency = { distance: Infinity, pauses: 0, uploads: 0 };

export function totalMs({ distance, pauses, uploads }: Latency): number {
  return distance + pauses + uploads;
}

/** Returns the latency that the clients would see. It is infinite if `candidate` cannot serve all whom the leader serves. */
export function latencyWithLeader(view: ClusterView, candidate: MemberId): Latency {
  return latencyFor(view, candidate, clientShares(view));
}

/** Returns the leader's latency as if the clients were everywhere, so that it changes only with the machines and links. */
export function latencyApartFromClients(view: ClusterView): Latency {
  const members = servedMembers(view);
  return latencyFor(view, view.leaderId, new Map(members.map((id) => [id, 1 / members.length])));
}

/** Ranks the voters other than the leader. One without a report is left out, so that its id decides. */
export function rankVoters(view: ClusterView): Ranking {
  const estimates = view.voters
    .filter((id) => id !== view.leaderId && view.reports.has(id))
    .map((id) => ({ id, ms: totalMs(latencyWithLeader(view, id)) }))
    .toSorted((a, b) => Number(a.ms > b.ms) - Number(a.ms < b.ms));
  let [tier, limitMs] = [-1, -Infinity];
  const ranks = estimates.map(({ id, ms }) => {
    if (ms > limitMs) [tier, limitMs] = [tier + 1, TIER_FACTOR * ms + TIER_MARGIN_MS];
    return { id, tier };
  });
  return tier < 1 ? NO_RANKING : ranks.toSorted((a, b) => a.id - b.id);
}

/** Slow uploads for which writes wait: the leader's to a majority, or a follower's to the leader. */
export interface Bottleneck {
  readonly from: MemberId;
  readonly bytesPerSecond: number;
  readonly delayMs: number;
}

/** Returns the slow uploads that delay writes most, or null if none are known to be slow. */
export function findBottleneck(view: ClusterView): Bottleneck | null {
  const { leaderId, reports, commitDelayMs } = view;
  const own = {
    from: leaderId,
    bytesPerSecond: rateToMajority(view, leaderId, Infinity),
    delayMs: commitDelayMs,
  };
  const forwards = [...reports].map(([from, { forwardDelayMs }]) => ({
    from,
    bytesPerSecond: linkOf(view, from, leaderId)?.bytesPerSecond ?? Infinity,
    delayMs: forwardDelayMs,
  }));
  const isLeaderBusy = (reports.get(leaderId)?.lateMs ?? 0) >= BUSY_LEADER_LATE_MS;
  const slow = [own, ...(isLeaderBusy ? [] : forwards)].filter(
    ({ bytesPerSecond }) => bytesPerSecond < Infinity,
  );
  return slow.toSorted((a, b) => b.delayMs - a.delayMs)[0] ?? null;
}

function latencyFor(view: ClusterView, candidate: MemberId, shares: ReadonlyMap<MemberId, number>): Latency {
  const pauseMsOf = (id: MemberId): number => view.reports.get(id)?.pauseMs ?? 0;
  const isFit =
    candidate === view.leaderId ||
    (view.reports.get(candidate)?.mayLead === true &&
      servedMembers(view).every((id) => id === candidate || linkOf(view, candidate, id) !== undefined));
  if (!isFit) return UNFIT;
  const decisive = neededForMajority(
    view,
    candidate,
    (id) => ({ distance: distanceMs(view, candidate, id), pauses: pauseMsOf(id), uploads: 0 }),
    (a, b) => totalMs(a) < totalMs(b),
  ) ?? { distance: 0, pauses: 0 };
  let distance = decisive.distance;
  let pauses = decisive.pauses + pauseMsOf(candidate);
  for (const [id, share] of shares) {
    if (id === candidate) continue;
    distance += share * distanceMs(view, candidate, id);
    pauses += share * pauseMsOf(id);
  }
  return { distance, pauses, uploads: uploadDelayMs(view, candidate) };
}

/** Returns the leader, and the members that answer it. */
function servedMembers({ leaderId, reports }: ClusterView): readonly MemberId[] {
  return [leaderId, ...(reports.get(leaderId)?.links ?? []).map(({ id }) => id)];
}

/** Calls that follow the leader count for all members alike. */
function clientShares(view: ClusterView): ReadonlyMap<MemberId, number> {
  const members = servedMembers(view);
  const reports = members.map((id) => view.reports.get(id));
  const following = reports.reduce((sum, each) => sum + (each?.followingCalls ?? 0), 0);
  const own = reports.reduce((sum, each) => sum + (each?.ownCalls ?? 0), 0);
  const everywhere = following + ASSUMED_CALLS;
  const callsAt = (at: number): number => (reports[at]?.ownCalls ?? 0) + everywhere / members.length;
  return new Map(members.map((id, at) => [id, callsAt(at) / (own + everywhere)]));
}

function linkOf(
  { reports }: ClusterView,
  from: MemberId,
  to: MemberId,
): MemberReport["links"][number] | undefined {
  return reports.get(from)?.links.find(({ id }) => id === to);
}

/** The time that two busy members take to answer is left out, because the leader's work would move with the leadership. */
function distanceMs(view: ClusterView, a: MemberId, b: MemberId): number {
  const measuredMs = Math.min(
    ...[linkOf(view, a, b), linkOf(view, b, a)].map((link) => link?.roundTripMs ?? Infinity),
  );
  const lateMs = (view.reports.get(a)?.lateMs ?? 0) + (view.reports.get(b)?.lateMs ?? 0);
  return Math.max(0, measuredMs - TURNS_PER_PING * lateMs);
}

/** A link that nobody has measured is taken to be as slow as the bottleneck, so that equally narrow links move nothing. */
function uploadDelayMs(view: ClusterView, candidate: MemberId): number {
  const bottleneck = findBottleneck(view);
  if (bottleneck === null) return 0;
  const { from, bytesPerSecond, delayMs } = bottleneck;
  if (candidate === view.leaderId) return delayMs;
  const isForwarded = from !== view.leaderId && from !== candidate;
  const forwardRate = isForwarded
    ? (linkOf(view, from, candidate)?.bytesPerSecond ?? bytesPerSecond)
    : Infinity;
  const rate = Math.min(forwardRate, rateToMajority(view, candidate, bytesPerSecond));
  return (delayMs * bytesPerSecond) / Math.max(1, rate);
}

function rateToMajority(view: ClusterView, from: MemberId, unmeasuredRate: number): number {
  const rateTo = (to: MemberId): number => {
    const link = linkOf(view, from, to);
    return link === undefined ? 0 : (link.bytesPerSecond ?? unmeasuredRate);
  };
  return neededForMajority(view, from, rateTo, (a, b) => a > b) ?? Infinity;
}

/** Returns the value of the worst voter among the best that form a majority with `leader`, or undefined if it needs none. */
function neededForMajority<T>(
  { voters }: ClusterView,
  leader: MemberId,
  valueOf: (voter: MemberId) => T,
  isBetter: (a: T, b: T) => boolean,
): T | undefined {
  return voters
    .filter((id) => id !== leader)
    .map(valueOf)
    .toSorted((a, b) => Number(isBetter(b, a)) - Number(isBetter(a, b)))[majority(voters.length) - 2];
}
