/**
 * Sends membership changes and leadership transfers to the leader.
 *
 * A change is retried only if the previous attempt certainly had no effect, because the leader would refuse a change
 * that it has already made. An unknown outcome is reported to the caller, which can then check the member list.
 */
import { RaftKvError } from "../base/errors.ts";
import { budgetFromNow, deadlineIn, remainingMs, type CallBudget, type Deadline } from "../base/deadline.ts";
import { memberOf } from "../engine/raft/configuration.ts";
import type { MemberId } from "../engine/raft/entry.ts";
import { encodeText } from "../base/text.ts";
import { NO_CREDENTIALS, type Credentials } from "../net/credentials.ts";
import type { AddMemberArgs, GenericResponse } from "../net/wire/wire.ts";
import { MAYBE_DONE, putOutcome, type AttemptOutcome } from "./attempt-outcome.ts";
import type { ClusterConnection } from "./cluster-connection.ts";
import type { CurrentCluster } from "./current-cluster.ts";
import { failedReply, OK_REPLY, type FrontendReply } from "./frontend-reply.ts";
import { callLeader, unservedReply, type SendAttempt } from "./leader-call.ts";

/** The timeout of a call without a deadline. A new member may have much to catch up with. */
const DEFAULT_TIMEOUT_MS = 30_000;
const STATUS_TIMEOUT_MS = 500;
/** The longest wait, after a membership change or transfer, for this process to learn the new members and leader. */
const REFRESH_TIMEOUT_MS = 1000;
/** The pause between two attempts of `admit`. */
const PAUSE_MS = 100;
/** How often `admit` tries to add a server that the leader refuses. The reason may be another change in progress. */
const MAX_REFUSALS = 3;

/**
 * Sends membership changes, and reports failures in the replies. `callerMs` is the caller's remaining time, or null
 * without a deadline.
 */
export class Membership {
  readonly #current: CurrentCluster;
  #lastAdmission: Promise<unknown> = Promise.resolve();

  constructor(current: CurrentCluster) {
    this.#current = current;
  }

  add(args: AddMemberArgs, callerMs: number | null, credentials = NO_CREDENTIALS): Promise<FrontendReply> {
    return this.#change(membershipChangeSender("AddMember", args, credentials), callerMs);
  }

  promote(id: MemberId, callerMs: number | null, credentials = NO_CREDENTIALS): Promise<FrontendReply> {
    return this.#change(membershipChangeSender("PromoteMember", { arg: id }, credentials), callerMs);
  }

  remove(id: MemberId, callerMs: number | null, credentials = NO_CREDENTIALS): Promise<FrontendReply> {
    return this.#change(membershipChangeSender("RemoveMember", { arg: id }, credentials), callerMs);
  }

  /** Transfers leadership to server `to`; null: to the most up-to-date one. The reply's value is the new leader's id. */
  async transfer(
    to: MemberId | null,
    callerMs: number | null,
    credentials = NO_CREDENTIALS,
  ): Promise<FrontendReply> {
    const args = to === null ? {} : { to };
    const transfer: SendAttempt = (client, timeoutMs, done) => {
      const settle = (result: GenericResponse | RaftKvError): void => done(transferOutcome(result));
      client.send("TransferLeadership", args, timeoutMs, settle, credentials(client.address));
    };
    const reply = await this.#change(transfer, callerMs);
    if (reply.code !== "UNKNOWN_OUTCOME" || to === null) return reply;
    // A leader change makes the outcome look unknown, but it is the goal of a transfer. So check which server leads
    // now.
    const leader = await this.#current.connection?.waitForLeader(deadlineIn(REFRESH_TIMEOUT_MS));
    return leader?.id === to ? { ...OK_REPLY, value: encodeText(String(to)) } : reply;
  }

  /**
   * Adds or promotes a running server until it is a voter, one server at a time. Rejects with RaftKvError:
   * "failedPrecondition" if the leader refuses, "unknownOutcome" if an earlier attempt may still take effect, or
   * "unavailable".
   */
  admit(id: MemberId, deadline: Deadline, credentials: Credentials = NO_CREDENTIALS): Promise<void> {
    const connecting = this.#current.connect(deadline);
    const admission = this.#lastAdmission.then(async () =>
      this.#admit(id, await connecting, deadline, credentials),
    );
    this.#lastAdmission = admission.catch(() => {});
    return admission;
  }

  async #admit(
    id: MemberId,
    cluster: ClusterConnection | null,
    deadline: Deadline,
    credentials: Credentials,
  ): Promise<void> {
    if (cluster === null) throw errorOf(this.#current.absenceReply(remainingMs(deadline)));
    let refusals = 0;
    let isDoubtful = false;
    for (;;) {
      await cluster.statuses(STATUS_TIMEOUT_MS);
      if (cluster.closed) throw new RaftKvError("unavailable", "the cluster was replaced or stopped");
      const member = memberOf(cluster.cluster.members, id);
      if (member?.voter === true) return;
      const change =
        member === null
          ? membershipChangeSender("AddMember", { id, address: "", nonVoter: false }, credentials)
          : membershipChangeSender("PromoteMember", { arg: id }, credentials);
      const reply = await changeMembers(cluster, change, { ms: remainingMs(deadline), deadline });
      if (reply.code === "OK") return;
      // Count only rejected additions. A rejected promotion just means that the member is still catching up.
      if (member === null && reply.code === "FAILED_PRECONDITION") refusals += 1;
      const isFinal =
        refusals === MAX_REFUSALS || reply.code === "INVALID_ARGUMENT" || reply.code === "PERMISSION_DENIED";
      isDoubtful ||= reply.code === "UNKNOWN_OUTCOME";
      if (isFinal || remainingMs(deadline) <= PAUSE_MS) {
        if (!isDoubtful) throw errorOf(reply);
        const { error = "" } =
          reply.code === "UNKNOWN_OUTCOME"
            ? reply
            : unservedReply({ kind: "unserved", doubtful: true, why: reply.error ?? "" });
        throw new RaftKvError("unknownOutcome", error);
      }
      await Bun.sleep(PAUSE_MS);
    }
  }

  async #change(change: SendAttempt, callerMs: number | null): Promise<FrontendReply> {
    const budget = budgetFromNow(callerMs, DEFAULT_TIMEOUT_MS);
    const cluster = await this.#current.connect(budget.deadline);
    return cluster === null ? this.#current.absenceReply(budget.ms) : changeMembers(cluster, change, budget);
  }
}

function membershipChangeSender(
  method: "AddMember" | "PromoteMember" | "RemoveMember",
  args: AddMemberArgs | { readonly arg: MemberId },
  credentials: Credentials,
): SendAttempt {
  return (client, timeoutMs, done) => {
    const settle = (result: GenericResponse | RaftKvError): void => done(changeOutcome(result));
    client.send(method, args, timeoutMs, settle, credentials(client.address));
  };
}

async function changeMembers(
  cluster: ClusterConnection,
  change: SendAttempt,
  budget: CallBudget,
): Promise<FrontendReply> {
  const call = { send: change, abandoned: MAYBE_DONE, repeatable: false };
  const result = await callLeader(cluster, call, budget);
  if (result.kind === "unserved") return unservedReply(result);
  const refreshUntil = Math.min(budget.deadline, deadlineIn(REFRESH_TIMEOUT_MS));
  if (result.reply.code === "OK") await refreshMembers(cluster, refreshUntil);
  return result.reply;
}

/** Classifies a reply like putOutcome, but treats the leader's UNKNOWN_OUTCOME as final, to keep its explanation. */
function changeOutcome(result: GenericResponse | RaftKvError): AttemptOutcome {
  if (result instanceof RaftKvError || result.code !== "UNKNOWN_OUTCOME") return putOutcome(result);
  return { kind: "answered", reply: failedReply(result.code, result.error) };
}

/** Classifies the reply to a leadership transfer. A failed transfer is not retried, because each attempt blocks writes. */
function transferOutcome(result: GenericResponse | RaftKvError): AttemptOutcome {
  if (result instanceof RaftKvError) return putOutcome(result);
  if (result.success) {
    const value = encodeText(String(result.leaderId ?? ""));
    return { kind: "answered", reply: { ...OK_REPLY, value } };
  }
  if (result.code !== "UNAVAILABLE") return changeOutcome(result);
  return { kind: "answered", reply: failedReply(result.code, result.error) };
}

/** Fetches the member list from the leader, so that the client's next Status call reflects the change that it has just made. */
async function refreshMembers(cluster: ClusterConnection, deadline: Deadline): Promise<void> {
  for (;;) {
    const leader = await cluster.waitForLeader(deadline);
    if (leader === null) return;
    const status = await cluster.status(leader.id, Math.max(1, remainingMs(deadline)));
    if (status?.role === "leader") return;
    cluster.forgetLeader(leader);
  }
}

function errorOf({ code, error = "" }: FrontendReply): RaftKvError {
  const isFinal =
    code === "FAILED_PRECONDITION" || code === "INVALID_ARGUMENT" || code === "PERMISSION_DENIED";
  return new RaftKvError(isFinal ? "failedPrecondition" : "unavailable", error);
}
