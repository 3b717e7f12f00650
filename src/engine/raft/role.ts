import type { LogIndex, MemberId } from "./entry.ts";
import type { TimeoutNow } from "./message.ts";
import type { Progress } from "./progress.ts";
import type { ReadIndexRounds } from "./read-rounds.ts";

export interface FollowerRole {
  readonly kind: "follower";
  /** The leader of currentTerm, known from its requests; null before the first one. */
  readonly leaderId: MemberId | null;
}

/**
 * A server that is collecting pre-votes, to learn whether it could win an election before it raises its term
 * (dissertation §9.6).
 */
export interface PreCandidateRole {
  readonly kind: "preCandidate";
  readonly grantedBy: Set<MemberId>;
  /** This server's candidacy in the current term, if it has timed out. Votes from slow disks can still make it win. */
  readonly candidacy: CandidateRole | null;
}

/** A server that campaigns in the current term. */
export interface CandidateRole {
  readonly kind: "candidate";
  /** Whether the candidate has asked for votes. It does so once its term and its own vote are durable. */
  hasRequestedVotes: boolean;
  readonly grantedBy: Set<MemberId>;
}

export interface LeaderRole {
  readonly kind: "leader";
  /**
   * The index of this leader's no-op. Once it is committed, so is everything that earlier leaders committed (Raft §8).
   */
  readonly noopIndex: LogIndex;
  /** The replication progress of every other member, voter or not. */
  readonly progress: Map<MemberId, Progress>;
  heartbeatElapsedTicks: number;
  readonly readRounds: ReadIndexRounds;
  /** The leadership transfer in progress, or null. */
  transfer: LeaderTransfer | null;
}

/** A leadership transfer (transfer.ts). */
export interface LeaderTransfer {
  readonly to: MemberId;
  /** Whether the caller has chosen `to`. Otherwise any successor will do. */
  readonly isTargetExplicit: boolean;
  readonly startTick: number;
  /** The last TimeoutNow sent to the target, or null before the first one. */
  lastTimeoutNow: TimeoutNow | null;
  /** Whether TimeoutNow is to be sent, for the first time or again. */
  isTimeoutNowDue: boolean;
}

export type Role = FollowerRole | PreCandidateRole | CandidateRole | LeaderRole;
