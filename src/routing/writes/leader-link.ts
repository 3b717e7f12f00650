/**
 * The messages that a member sends to the leader, and the interface of their transport. grpc-link.ts and the simulator
 * implement it.
 */
import type { LogIndex, MemberId } from "../../engine/raft/entry.ts";
import type { ReadRequester } from "../../engine/raft/reads.ts";
import type { LogPosition } from "../../engine/raft/snapshot-position.ts";
import type { GrpcError } from "../../net/grpc/status.ts";

interface RequestWithCheckedPermissions {
  /** The sender's applied index at the time when it checked its clients' permissions. */
  readonly checkedIndex: LogIndex;
}

/** Asks the leader to append commands to its log. */
export interface ForwardRequest extends RequestWithCheckedPermissions {
  /** One or more encoded commands, each with its retry ids. */
  readonly commands: readonly Buffer[];
  /**
   * The forwarding member. It answers its clients only after it has applied these commands, so the leader replicates
   * them to this member without delay.
   */
  readonly from?: MemberId | undefined;
}

/** The reason why the leader refused a request without acting on it. */
export type LeaderRefusal =
  | "notLeader"
  /**
   * Permissions may have changed since the sender authorized the request at `checkedIndex`. The sender must catch up
   * and retry.
   */
  | "behind"
  | "overloaded"
  | "diskFull"
  | "diskStalled";

interface LeaderReplyBase {
  readonly refusal: LeaderRefusal | null;
  /**
   * The index of the last log entry that may have changed permissions. A member checks a caller's permissions before it
   * forwards a request. The leader refuses the request if that member had not applied this entry yet.
   */
  readonly rightsIndex: LogIndex;
  /** A committed log position. It lets the follower advance its commit index without waiting for a heartbeat. */
  readonly committedPosition: LogPosition | null;
}

/** A special value of `QuotaBlockedCommand.error`: the quota check cannot decide yet, so the command should be retried. */
export const QUOTA_ERROR_MEANING_RETRY_LATER = "";

/** A command that the leader did not append because of a quota. */
export interface QuotaBlockedCommand {
  /** The command's index in the forwarded batch. */
  readonly at: number;
  /** The error for the client, or `QUOTA_ERROR_MEANING_RETRY_LATER` if the command should be retried. */
  readonly error: string;
}

/**
 * The reply to a Forward. The leader sends it once it has applied the accepted commands. If the leader cannot determine
 * their outcome, it replies with `committedPosition` set to null.
 */
export interface ForwardReply extends LeaderReplyBase {
  /**
   * How many commands the leader processed, counted from the start of the batch. It appended them to its log, except
   * for those in `withheld`. `refusal` says why it did not process the rest.
   */
  readonly accepted: number;
  readonly withheld?: readonly QuotaBlockedCommand[] | undefined;
}

/** A request that only the leader can serve and that is not a log command, such as a lease renewal. */
export interface LeaderOnlyRequest extends RequestWithCheckedPermissions {
  /** Selects the handler that was registered with `ForwardHandler.registerHandler`. */
  readonly topic: string;
  readonly body: Buffer;
  readonly timeoutMs: number;
  /** The user and client address to record for a change (engine/kv/history/author.ts). */
  readonly author?: string | undefined;
  /**
   * The requesting follower and its term. When the leader confirms its leadership, it counts this follower towards the
   * majority without waiting for a heartbeat reply.
   */
  readonly asker?: ReadRequester | undefined;
}

export interface ReplyToLeaderOnlyRequest extends LeaderReplyBase {
  /** The handler's result. Meaningless if `refusal` is set. */
  readonly answer: Buffer | GrpcError;
}

/** Why a message has no reply. */
export type NoReplyCause =
  /** The message has certainly not arrived. */
  | "unseen"
  /** The message may have arrived. */
  | "lost";

/**
 * The transport to the leader. Each request calls `settle` once, asynchronously.
 *
 * An implementation must never resend a request. If the leader refuses a request or never receives it ("unseen"),
 * callers conclude that it had no effect. A hidden earlier attempt would make that conclusion wrong.
 */
export interface LeaderLink {
  forward(to: MemberId, request: ForwardRequest, settle: (reply: ForwardReply | NoReplyCause) => void): void;
  askLeader(
    to: MemberId,
    request: LeaderOnlyRequest,
    settle: (reply: ReplyToLeaderOnlyRequest | NoReplyCause) => void,
  ): void;
}
