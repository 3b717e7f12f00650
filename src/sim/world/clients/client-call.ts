/** The request and response types of simulated clients, and the server-side handling of raft.proto's puts and gets. */
import { isCorruptionError } from "../../../base/errors.ts";
import { unreachable } from "../../../base/assert.ts";
import type { Command, RetryIds } from "../../../engine/kv/commands/command.ts";
import type { ApplyResult } from "../../../engine/kv/state-machine.ts";
import type { Node } from "../../../engine/node/node.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import { GrpcError } from "../../../net/grpc/status.ts";
import { ANSWER_LOST_ERROR } from "../../../net/wire/etcd-errors.ts";
import type { InvariantCheckers } from "../../checks/checks.ts";
import { isUnknownOutcome } from "./etcd-call.ts";
import type { SimEtcdRequest, ProtoFields } from "./etcd-messages.ts";
import type { SimServer } from "../server.ts";

type KeyValueCall =
  { readonly kind: "put"; readonly command: Command } | { readonly kind: "get"; readonly key: string };

export type SimClientRequest =
  | KeyValueCall
  | { readonly kind: "etcd"; readonly request: SimEtcdRequest; readonly routed: RetryIds | null };

export type ClientAnswer =
  /** The call succeeded. `value` is the result of a get, and null for a put. */
  | { readonly kind: "done"; readonly value: string | null }
  /** A response of etcd's API; `response` is null if the state machine has refused the write. */
  | { readonly kind: "response"; readonly response: ProtoFields | null }
  /** The server did nothing. `leaderId` is the leader, if the server knows it. */
  | { readonly kind: "refused"; readonly leaderId: MemberId | null }
  /** The write may take effect, now or later. */
  | { readonly kind: "unknown" }
  /**
   * The servers have evicted the call from their retry window, so it may or may not have taken effect. Retrying does
   * not help.
   */
  | { readonly kind: "expired" };

export const REFUSED_ANSWER: ClientAnswer = { kind: "refused", leaderId: null };

/** Classifies an etcd response or error by whether the call took effect. */
export function classifyEtcdResponse(answer: ProtoFields | GrpcError): ClientAnswer {
  if (!(answer instanceof GrpcError)) return { kind: "response", response: answer };
  if (answer.message === ANSWER_LOST_ERROR.message) return { kind: "expired" };
  if (answer.message.endsWith("key not found")) return { kind: "response", response: null };
  return isUnknownOutcome(answer) ? { kind: "unknown" } : REFUSED_ANSWER;
}

/** Executes a Put or Get on a running server, and checks the result. Rejects with Violation if the check fails. */
export function answerCall(
  server: SimServer,
  node: Node,
  call: KeyValueCall,
  checks: InvariantCheckers,
): Promise<ClientAnswer> {
  switch (call.kind) {
    case "put":
      return answerPut(server, node, call.command, checks);
    case "get":
      return answerGet(server, node, call.key, checks);
    default:
      return unreachable(call);
  }
}

async function answerPut(
  server: SimServer,
  node: Node,
  command: Command,
  checks: InvariantCheckers,
): Promise<ClientAnswer> {
  const outcome = await node.execute(command).finally(server.addPendingClientCall("put"));
  switch (outcome.kind) {
    case "done":
      if (outcome.result.kind === "expired") return { kind: "expired" };
      if (isRefused(outcome.result)) return REFUSED_ANSWER;
      checks.clientResponseChecker.checkWriteAck(server.id, command, outcome.result, node.appliedIndex);
      return { kind: "done", value: null };
    case "unknown":
      return { kind: "unknown" };
    case "notLeader":
      return { kind: "refused", leaderId: outcome.leaderId };
    case "transferring":
      return { kind: "refused", leaderId: outcome.to };
    default:
      return REFUSED_ANSWER;
  }
}

/**
 * Returns whether the Put was refused because of an alarm. If the Put is a retry, it returns whether the first attempt
 * was refused.
 */
function isRefused(result: ApplyResult): boolean {
  return result.kind === "refused" || (result.kind === "repeated" && typeof result.answer === "string");
}

async function answerGet(
  server: SimServer,
  node: Node,
  key: string,
  checks: InvariantCheckers,
): Promise<ClientAnswer> {
  const acknowledgedBefore = checks.clientResponseChecker.highestIndexAckedToClients;
  const read = node.awaitLinearizableRead();
  // Register the read as pending only on a leader. A leader must answer all pending reads when it steps down, whereas a
  // follower's read may keep waiting.
  const leads = node.status().role === "leader";
  const outcome = await (leads ? read.finally(server.addPendingClientCall("get")) : read);
  if (outcome.kind === "notLeader") return { kind: "refused", leaderId: outcome.leaderId };
  if (outcome.kind !== "ready") return REFUSED_ANSWER;
  checks.clientResponseChecker.checkRead(server.id, acknowledgedBefore, node.appliedIndex);
  try {
    return { kind: "done", value: node.get(key) ?? null };
  } catch (error) {
    if (isCorruptionError(error)) return REFUSED_ANSWER;
    throw error;
  }
}
