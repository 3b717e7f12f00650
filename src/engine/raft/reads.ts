/**
 * Linearizable reads without a log entry and without a clock (ReadIndex, dissertation §6.4):
 *
 *   1. When a read arrives, the leader picks a read index: its commitIndex, or the index of its no-op if that is
 *      higher. Before the no-op is committed, a new leader may not know everything that was committed earlier (rule
 *      L2).
 *   2. It sends a heartbeat to enough voters for a majority. This begins a read round (read-rounds.ts). A server that
 *      replies in this term has not voted in a later one. Once a majority has replied, no later leader can have
 *      committed anything before the read arrived (rule L1).
 *   3. Any server that has applied the log up to the read index may answer the read (rule L4).
 *
 * A round serves all reads that are waiting when it begins. Rounds overlap only if the voters have high latency. Asking
 * only a majority gives about 20 % more throughput with three servers. If a request is lost or a server has died, the
 * read does not fail: every regular heartbeat is a new round as well, and goes to all voters.
 *
 * A follower that asks for a read index includes its term. The request counts as that follower's heartbeat reply,
 * because it was sent after the reads arrived. With up to three voters, the follower and the leader are a majority, so
 * its reads need no round (rule L6).
 */
import type { ReadId } from "./batch.ts";
import type { LogIndex, MemberId, Term } from "./entry.ts";
import { votersForReadRound, sendReadHeartbeats } from "./leader.ts";
import { hasMajority, valueReachedByMajority } from "./quorum.ts";
import type { LeaderRole } from "./role.ts";
import type { RaftState } from "./state.ts";

export type ReadRequestResult =
  { readonly kind: "accepted" } | { readonly kind: "notLeader"; readonly leaderId: MemberId | null };

export function requestRead(state: RaftState, id: ReadId): ReadRequestResult {
  const { role } = state;
  if (role.kind !== "leader") return { kind: "notLeader", leaderId: state.leaderId };
  role.readRounds.add(id, currentReadIndex(state, role));
  return { kind: "accepted" };
}

/** A server that asks for a read index, and its term at that moment. */
export interface ReadRequester {
  readonly id: MemberId;
  readonly term: Term;
}

/** Returns a read index without a heartbeat round if `asker` and this leader form a majority in one term. Otherwise null. */
export function readIndexWithoutHeartbeat(state: RaftState, asker: ReadRequester): LogIndex | null {
  const { role } = state;
  if (role.kind !== "leader" || asker.term !== state.currentTerm) return null;
  const isConfirmed = hasMajority(state.configurations.voters, new Set([state.id, asker.id]));
  return isConfirmed ? currentReadIndex(state, role) : null;
}

function currentReadIndex(state: RaftState, leader: LeaderRole): LogIndex {
  return Math.max(state.commitIndex, leader.noopIndex);
}

/**
 * Releases the reads for which a majority has confirmed leadership, and sends heartbeats for any newer reads. Called
 * once per turn.
 */
export function advanceReadRounds(state: RaftState, leader: LeaderRole, due: readonly MemberId[]): void {
  confirmReads(state, leader);
  if (!leader.readRounds.needsNewRound) return;
  const isDue = due.length > 0 && votersForReadRound(state, leader).some(([voter]) => due.includes(voter));
  if (leader.readRounds.isAwaitingReplies && !isDue) return;
  leader.readRounds.beginRound();
  sendReadHeartbeats(state, leader);
  // If this leader is the only voter, the new round needs no replies, so its reads can be confirmed at once.
  confirmReads(state, leader);
}

function confirmReads(state: RaftState, { readRounds, progress }: LeaderRole): void {
  if (!readRounds.isAwaitingReplies) return;
  const confirmed = valueReachedByMajority(state.configurations.voters, (voter) =>
    voter === state.id ? readRounds.latestRound : (progress.get(voter)?.ackedHeartbeatRound ?? 0),
  );
  state.readIndexOutcomes.push(...readRounds.confirm(confirmed));
}
