/** The error codes and messages that clients get when a server refuses a call. */
import { unreachable } from "../../base/assert.ts";
import type { ApplyResult } from "../../engine/kv/state-machine.ts";
import type { LeaderTransferOutcome } from "../../engine/node/pending-transfers.ts";
import type { Node } from "../../engine/node/node.ts";
import type { ReadReadiness } from "../../engine/node/linearizable-reads.ts";
import type { ConfigurationChangeOutcome, CommandOutcome } from "../../engine/node/pending-proposals.ts";
import { MAX_MEMBERS, type MembershipChangeRefusal } from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { LeaderTransferRefusal } from "../../engine/raft/transfer.ts";
import type { WireCode } from "../../net/wire/wire.ts";
import { FAR_BEHIND_ERROR_TEXT, STANDBY_ERROR_TEXT } from "../../net/wire/etcd-errors.ts";

export interface Refusal {
  readonly error: string;
  readonly code: WireCode;
  readonly leaderId?: number;
}

const SERVER_STOPPING_REFUSAL: Refusal = { error: "the server is stopping", code: "UNAVAILABLE" };

export const FAR_BEHIND_REFUSAL: Refusal = { error: FAR_BEHIND_ERROR_TEXT, code: "UNAVAILABLE" };

export const RETRY_TOO_LATE_REFUSAL: Refusal = {
  error: "outcome unknown: the retry came too late to tell whether the write has taken effect",
  code: "UNKNOWN_OUTCOME",
};

/** Returns a NOT_LEADER error, which names the leader if it is known. */
export function notLeaderRefusal(leaderId: MemberId | null): Refusal {
  if (leaderId === null) return { error: "not the leader; no leader is known", code: "NOT_LEADER" };
  return { error: `not the leader; server ${leaderId} leads`, code: "NOT_LEADER", leaderId };
}

/**
 * Returns the leader to which a client is redirected after this server has failed to confirm its own leadership.
 * Returns null if this server still considers itself the leader.
 */
export function leaderIdUnlessSelf(node: Pick<Node, "status">): MemberId | null {
  const { id, leaderId } = node.status();
  return leaderId === id ? null : leaderId;
}

/** Returns the client error for a failed read, or null if the read can be served. */
export function refusalForRead(outcome: ReadReadiness): Refusal | null {
  switch (outcome.kind) {
    case "ready":
      return null;
    case "notLeader":
      return notLeaderRefusal(outcome.leaderId);
    case "overloaded":
      return { error: "overloaded: too many reads are pending; retry later", code: "OVERLOADED" };
    case "stopping":
      return SERVER_STOPPING_REFUSAL;
    case "unavailable":
      return { error: `the leader did not confirm the read: ${outcome.why}; retry`, code: "UNAVAILABLE" };
    default:
      return unreachable(outcome);
  }
}

/** Returns the client error for a failed write, or null if the write took effect. */
export function refusalForPut(outcome: CommandOutcome): Refusal | null {
  switch (outcome.kind) {
    case "done":
      if (outcome.result.kind !== "expired") return alarmOrStandbyRefusal(outcome.result);
      return RETRY_TOO_LATE_REFUSAL;
    case "notLeader":
      return notLeaderRefusal(outcome.leaderId);
    case "overloaded":
      return { error: "overloaded: too many writes are pending; retry later", code: "OVERLOADED" };
    case "diskStalled":
      return { error: "the leader's disk hangs; nothing was written", code: "UNAVAILABLE" };
    case "diskFull":
      return { error: "the leader's disk is full; nothing was written", code: "UNAVAILABLE" };
    case "stopping":
      return SERVER_STOPPING_REFUSAL;
    case "transferring":
      return {
        error: `leadership is being transferred to server ${outcome.to}; retry there`,
        code: "NOT_LEADER",
        leaderId: outcome.to,
      };
    case "unknown":
      return {
        error: `outcome unknown: ${outcome.why}; the write may still take effect`,
        code: "UNKNOWN_OUTCOME",
      };
    default:
      return unreachable(outcome);
  }
}

export const STANDBY_REFUSAL: Refusal = { error: STANDBY_ERROR_TEXT, code: "FAILED_PRECONDITION" };

/**
 * Returns the client error if the state machine refused a put, and otherwise null. It refuses puts only during an alarm
 * or at a standby.
 */
function alarmOrStandbyRefusal(result: Exclude<ApplyResult, { kind: "expired" }>): Refusal | null {
  const why = result.kind === "refused" ? result.why : result.answer;
  if (typeof why !== "string") return null;
  if (why === "standby") return STANDBY_REFUSAL;
  const alarm = why === "corrupt" ? "CORRUPT" : "NOSPACE";
  return {
    error: `the alarm ${alarm} is active (see "raftkv check"); nothing was written`,
    code: "FAILED_PRECONDITION",
  };
}

/** Returns the client error for a failed membership change of server `id`, or null if the change succeeded. */
export function refusalForMemberChange(id: MemberId, outcome: ConfigurationChangeOutcome): Refusal | null {
  switch (outcome.kind) {
    case "done":
      return null;
    case "notLeader":
      return notLeaderRefusal(outcome.leaderId);
    case "diskFull":
      return { error: "the leader's disk is full or hangs; nothing was changed", code: "UNAVAILABLE" };
    case "stopping":
      return SERVER_STOPPING_REFUSAL;
    case "unknown":
      return {
        error: `outcome unknown: ${outcome.why}; the change may still take effect`,
        code: "UNKNOWN_OUTCOME",
      };
    case "refused":
      return toMembershipChangeRefusal(id, outcome.why);
    default:
      return unreachable(outcome);
  }
}

export function toMembershipChangeRefusal(id: MemberId, why: MembershipChangeRefusal): Refusal {
  const code = why === "notReady" || why === "transferring" ? "UNAVAILABLE" : "FAILED_PRECONDITION";
  return { error: describeMembershipChangeRefusal(id, why), code };
}

function describeMembershipChangeRefusal(id: MemberId, why: MembershipChangeRefusal): string {
  switch (why) {
    case "notReady":
      return "the leader has just been elected; retry";
    case "inProgress":
      return "another membership change is in progress; retry later";
    case "transferring":
      return "leadership is being transferred; retry";
    case "member":
      return `server ${id} is a member already`;
    case "addressTaken":
      return `another member has the address of server ${id}`;
    case "tooMany":
      return `the cluster already has ${MAX_MEMBERS} servers, which is the maximum`;
    case "unknownMember":
      return `server ${id} is not a member`;
    case "voter":
      return `server ${id} is a voter already`;
    case "notCaughtUp":
      return `server ${id} has not caught up yet; retry later`;
    case "lastVoter":
      return `server ${id} is the only voter`;
    case "noQuorum":
      return "too few of the remaining voters respond: the cluster would lose its majority";
    default:
      return unreachable(why);
  }
}

/**
 * Returns the client error for a failed leadership transfer, or null if it succeeded. `to` is the target, or null for
 * any voter.
 */
export function refusalForLeaderTransfer(
  to: MemberId | null,
  outcome: LeaderTransferOutcome,
): Refusal | null {
  switch (outcome.kind) {
    case "done":
      return null;
    case "notLeader":
      return notLeaderRefusal(outcome.leaderId);
    case "failed":
      return {
        error: "no other server became the leader in time; see who leads (raftkv status), then retry",
        code: "UNAVAILABLE",
      };
    case "refused":
      return { error: describeLeaderTransferRefusal(to, outcome.why), code: "FAILED_PRECONDITION" };
    default:
      return unreachable(outcome);
  }
}

function describeLeaderTransferRefusal(to: MemberId | null, why: LeaderTransferRefusal): string {
  switch (why) {
    case "unknownMember":
      return `server ${to} is not a member`;
    case "notVoter":
      return `server ${to} is not a voter: promote it first`;
    case "self":
      return `server ${to} leads already`;
    case "unreachable":
      return `server ${to} does not respond`;
    case "inProgress":
      return "leadership is being transferred to another server; retry";
    case "noSuccessor":
      return "no other voter responds";
    default:
      return unreachable(why);
  }
}
