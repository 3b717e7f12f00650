/**
 * Sends membership changes and leadership transfers to the leader.
 *
 * A change is retried only if the previous attempt certainly had no effect, because the leader would refuse a change
 * that it has already made. An unknown outcome is reported to the caller, which can then check the member list.
 */
import { RaftKvError } from "../../base/errors.ts";
import { callTimeoutMs } from "../../net/grpc/client/round-trips.ts";
import {
  callTimeLimitFromNow,
  deadlineIn,
  remainingMs,
  type CallTimeLimit,
  type Deadline,
} from "../../base/deadline.ts";
import { findMemberById } from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { encodeWtf8 } from "../../base/text.ts";
import { NO_CREDENTIALS, type CallCredentialsProvider } from "../../net/credentials.ts";
import type { AddMemberArgs, GenericResponse } from "../../net/wire/wire.ts";
import { classifyPutReply, type AttemptOutcome } from "./attempt-outcome.ts";
import type { ClusterConnection } from "./cluster-connection.ts";
import type { CurrentCluster } from "./current-cluster.ts";
import { failedReply, OK_REPLY, type ReplyFromFrontend } from "./frontend-reply.ts";
import { callLeader, errorReplyForUnservedCall, type SendToServerFunction } from "./leader-call.ts";

/** The timeout of a call that has no deadline. It is long because a new member may have much data to catch up on. */
const DEFAULT_TIMEOUT_MS = 30_000;
const STATUS_TIMEOUT_MS = 500;
/** The longest wait, after a membership change or transfer, for this process to learn the new members and leader. */
const MEMBER_REFRESH_TIMEOUT_MS = 1000;
/** The pause between two attempts of `addOrPromoteToVoter`. */
const RETRY_DELAY_MS = 100;
/**
 * How many refusals by the leader make `addOrPromoteToVoter` give up adding a server. A refusal can be temporary, because
 * another membership change may be in progress.
 */
const MAX_REFUSED_ADD_ATTEMPTS = 3;

/**
 * Sends membership changes to the leader. Failures are returned as replies. In each method, `callerMs` is the time left
 * until the caller's deadline, or null if there is no deadline.
 */
export class MembershipProxy {
  readonly #currentCluster: CurrentCluster;
  #voterAdditionQueue: Promise<unknown> = Promise.resolve();

  constructor(current: CurrentCluster) {
    this.#currentCluster = current;
  }

  add(
    args: AddMemberArgs,
    callerMs: number | null,
    credentials = NO_CREDENTIALS,
  ): Promise<ReplyFromFrontend> {
    return this.#sendMembershipChange(createMembershipChangeSender("AddMember", args, credentials), callerMs);
  }

  promote(id: MemberId, callerMs: number | null, credentials = NO_CREDENTIALS): Promise<ReplyFromFrontend> {
    return this.#sendMembershipChange(
      createMembershipChangeSender("PromoteMember", { arg: id }, credentials),
      callerMs,
    );
  }

  remove(id: MemberId, callerMs: number | null, credentials = NO_CREDENTIALS): Promise<ReplyFromFrontend> {
    return this.#sendMembershipChange(
      createMembershipChangeSender("RemoveMember", { arg: id }, credentials),
      callerMs,
    );
  }

  /**
   * Transfers leadership to server `to`, or to the most up-to-date server if `to` is null. The reply's value is the new
   * leader's id.
   */
  async transferLeadership(
    to: MemberId | null,
    callerMs: number | null,
    credentials = NO_CREDENTIALS,
  ): Promise<ReplyFromFrontend> {
    const args = to === null ? {} : { to };
    const transfer: SendToServerFunction = (client, timeoutMs, done) => {
      const settle = (result: GenericResponse | RaftKvError): void => done(classifyTransferReply(result));
      client.send("TransferLeadership", args, timeoutMs, settle, credentials(client.address));
    };
    const reply = await this.#sendMembershipChange(transfer, callerMs);
    if (reply.code !== "UNKNOWN_OUTCOME" || to === null) return reply;
    // A call ends with UNKNOWN_OUTCOME if the leader changes before it replies. A successful transfer can cause exactly
    // that, so check whether the target leads now.
    const leader = await this.#currentCluster.connection?.waitForLeaderPatiently(MEMBER_REFRESH_TIMEOUT_MS);
    return leader?.id === to ? { ...OK_REPLY, value: encodeWtf8(String(to)) } : reply;
  }

  /**
   * Makes a running server a voter, by adding or promoting it. Concurrent calls are queued. Rejects with a RaftKvError:
   * - "unknownOutcome" if an attempt may still take effect;
   * - "failedPrecondition" if the leader refuses;
   * - "unavailable" otherwise.
   */
  addOrPromoteToVoter(
    id: MemberId,
    deadline: Deadline,
    credentials: CallCredentialsProvider = NO_CREDENTIALS,
  ): Promise<void> {
    const connecting = this.#currentCluster.waitForConnection(deadline);
    const admission = this.#voterAdditionQueue.then(async () =>
      this.#addOrPromoteUntilVoter(id, await connecting, deadline, credentials),
    );
    this.#voterAdditionQueue = admission.catch(() => {});
    return admission;
  }

  async #addOrPromoteUntilVoter(
    id: MemberId,
    cluster: ClusterConnection | null,
    deadline: Deadline,
    credentials: CallCredentialsProvider,
  ): Promise<void> {
    if (cluster === null) throw errorFromReply(this.#currentCluster.noClusterReply(remainingMs(deadline)));
    let refusals = 0;
    let isDoubtful = false;
    for (;;) {
      await cluster.fetchAllStatuses(STATUS_TIMEOUT_MS);
      if (cluster.closed) throw new RaftKvError("unavailable", "the cluster was replaced or stopped");
      const member = findMemberById(cluster.cluster.members, id);
      if (member?.voter === true) return;
      const change =
        member === null
          ? createMembershipChangeSender("AddMember", { id, address: "", nonVoter: false }, credentials)
          : createMembershipChangeSender("PromoteMember", { arg: id }, credentials);
      const reply = await changeMembers(cluster, change, { timeoutMs: remainingMs(deadline), deadline });
      if (reply.code === "OK") return;
      // Count only rejected additions. A rejected promotion just means that the member is still catching up.
      if (member === null && reply.code === "FAILED_PRECONDITION") refusals += 1;
      const isFinal =
        refusals === MAX_REFUSED_ADD_ATTEMPTS ||
        reply.code === "INVALID_ARGUMENT" ||
        reply.code === "PERMISSION_DENIED";
      isDoubtful ||= reply.code === "UNKNOWN_OUTCOME";
      if (isFinal || remainingMs(deadline) <= RETRY_DELAY_MS) {
        if (!isDoubtful) throw errorFromReply(reply);
        const { error = "" } =
          reply.code === "UNKNOWN_OUTCOME"
            ? reply
            : errorReplyForUnservedCall({
                kind: "unserved",
                mayHaveTakenEffect: true,
                reason: reply.error ?? "",
              });
        throw new RaftKvError("unknownOutcome", error);
      }
      await Bun.sleep(RETRY_DELAY_MS);
    }
  }

  async #sendMembershipChange(
    change: SendToServerFunction,
    callerMs: number | null,
  ): Promise<ReplyFromFrontend> {
    const budget = callTimeLimitFromNow(callerMs, DEFAULT_TIMEOUT_MS);
    const cluster = await this.#currentCluster.waitForConnection(budget.deadline);
    return cluster === null
      ? this.#currentCluster.noClusterReply(budget.timeoutMs)
      : changeMembers(cluster, change, budget);
  }
}

function createMembershipChangeSender(
  method: "AddMember" | "PromoteMember" | "RemoveMember",
  args: AddMemberArgs | { readonly arg: MemberId },
  credentials: CallCredentialsProvider,
): SendToServerFunction {
  return (client, timeoutMs, done) => {
    const settle = (result: GenericResponse | RaftKvError): void => done(classifyMembershipReply(result));
    client.send(method, args, timeoutMs, settle, credentials(client.address));
  };
}

async function changeMembers(
  cluster: ClusterConnection,
  change: SendToServerFunction,
  budget: CallTimeLimit,
): Promise<ReplyFromFrontend> {
  const result = await callLeader(cluster, { kind: "change", send: change }, budget);
  if (result.kind === "unserved") return errorReplyForUnservedCall(result);
  const refreshUntil = Math.min(
    budget.deadline,
    deadlineIn(callTimeoutMs(MEMBER_REFRESH_TIMEOUT_MS, cluster.farthestRoundTripMs)),
  );
  if (result.reply.code === "OK") await refreshMembers(cluster, refreshUntil);
  return result.reply;
}

/**
 * Classifies a reply like `classifyPutReply`, but treats UNKNOWN_OUTCOME from the leader as a final answer, so that the
 * caller gets the leader's error message.
 */
function classifyMembershipReply(result: GenericResponse | RaftKvError): AttemptOutcome {
  if (result instanceof RaftKvError || result.code !== "UNKNOWN_OUTCOME") return classifyPutReply(result);
  return { kind: "answered", reply: failedReply(result.code, result.error) };
}

/** Classifies the reply to a leadership transfer. A failed transfer is not retried, because each attempt blocks writes. */
function classifyTransferReply(result: GenericResponse | RaftKvError): AttemptOutcome {
  if (result instanceof RaftKvError) return classifyPutReply(result);
  if (result.success) {
    const value = encodeWtf8(String(result.leaderId ?? ""));
    return { kind: "answered", reply: { ...OK_REPLY, value } };
  }
  if (result.code !== "UNAVAILABLE") return classifyMembershipReply(result);
  return { kind: "answered", reply: failedReply(result.code, result.error) };
}

/** Fetches the member list from the leader, so that the client's next Status call reflects the change that it has just made. */
async function refreshMembers(cluster: ClusterConnection, deadline: Deadline): Promise<void> {
  for (;;) {
    const leader = await cluster.waitForLeader(deadline);
    if (leader === null) return;
    const leftMs = Math.max(1, remainingMs(deadline));
    const status = await cluster.status(leader.id, leftMs, leftMs);
    if (status?.role === "leader") return;
    cluster.forgetLeader(leader);
  }
}

function errorFromReply({ code, error = "" }: ReplyFromFrontend): RaftKvError {
  const isFinal =
    code === "FAILED_PRECONDITION" || code === "INVALID_ARGUMENT" || code === "PERMISSION_DENIED";
  return new RaftKvError(isFinal ? "failedPrecondition" : "unavailable", error);
}
