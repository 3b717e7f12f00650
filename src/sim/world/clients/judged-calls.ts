/** Calls whose whole answer, or error, must be the one that the model gives at some moment between the request and the answer. */
import type { CommandContent } from "../../../engine/kv/commands/command.ts";
import type { Operation } from "../../../engine/kv/txn/transaction.ts";
import { GrpcError } from "../../../net/grpc/status.ts";
import { check } from "../../checks/violation.ts";
import {
  changesKeyTwice,
  describeResponse,
  evaluate,
  isSerializable,
  leavesOf,
  type ModelOutcome,
} from "../../model/evaluation.ts";
import { plainPut } from "../../model/store-model.ts";
import { authRequest } from "./auth-messages.ts";
import type { DirectClient } from "./direct-client.ts";
import { refusalOf } from "./etcd-call.ts";
import { compact, grant, headerOf, revoke, type EtcdRequest, type Fields } from "./etcd-messages.ts";
import { operationRequest, readResponse } from "./operation-messages.ts";

type Answer = Fields | GrpcError | null;

/** Sends any operation of the service KV. */
export async function operate(client: DirectClient, operation: Operation): Promise<void> {
  if (changesKeyTwice(operation)) {
    const answer = await client.call(operationRequest(operation), operation);
    judge(operation, operation.kind, answer, () => ["duplicate key given in txn request"]);
  } else if (operation.kind === "range" || leavesOf(operation).every(({ kind }) => kind === "range")) {
    await read(client, operation, operationRequest(operation));
  } else await write(client, { kind: "operation", operation });
}

/** Sends `request`, which encodes the read-only `operation`, and checks the response against the model. */
export async function read(client: DirectClient, operation: Operation, request: EtcdRequest): Promise<void> {
  const { model } = client.cluster.checks.stateMachine;
  const [first, compactedBefore] = isSerializable(operation)
    ? [1, 0]
    : [model.revision, model.compactedRevision];
  const answer = await client.call(request, operation);
  judge(operation, operation.kind, answer, function* () {
    const { history, leases, compactedRevision } = model;
    if (answer instanceof GrpcError) {
      for (let revision = model.revision; revision >= first; revision--) {
        // A transaction is refused for its first range that cannot be read, so each compaction can give another error.
        for (let compacted = compactedRevision; compacted >= compactedBefore; compacted--) {
          yield evaluate({ history, leases, revision, compactedRevision: compacted }, operation);
          if (compacted < Math.min(...leavesOf(operation).map(namedRevision))) break;
        }
      }
    } else if (answer !== null) {
      const revision = Math.max(first, headerOf(answer).revision);
      yield evaluate({ history, leases, revision, compactedRevision: compactedBefore }, operation);
    }
  });
}

function namedRevision(operation: Operation): number {
  return (operation.kind === "range" && operation.revision) || Infinity;
}

/** Sends the request for a command. Resolves to the response; null if there is none. */
export async function write(client: DirectClient, content: CommandContent): Promise<Fields | null> {
  const request = requestOf(content);
  if (request === null) throw new TypeError(`no request is a ${content.kind}`);
  const { entries } = client.cluster.checks.stateMachine.model;
  const first = entries.length;
  const answer = await client.call(request, content);
  judge(content, content.kind === "operation" ? content.operation.kind : null, answer, function* () {
    for (const { command, outcome } of entries.slice(first)) {
      const logged = requestOf(command);
      if (logged?.method === request.method && logged.body.equals(request.body)) yield outcome;
    }
  });
  return answer instanceof GrpcError ? null : answer;
}

function requestOf(command: CommandContent): EtcdRequest | null {
  switch (command.kind) {
    case "put":
      return operationRequest(plainPut(command));
    case "operation":
      return operationRequest(command.operation);
    case "auth":
      return authRequest(command.change);
    case "compact":
      return compact(command.revision);
    case "grantLease":
      return grant(command.lease, command.ttlSeconds);
    case "revokeLease":
      return revoke(command.lease);
    default:
      return null;
  }
}

function judge(
  asked: object,
  kind: Operation["kind"] | null,
  answer: Answer,
  possible: () => Iterable<ModelOutcome>,
): void {
  if (answer === null) return;
  const found =
    answer instanceof GrpcError ? refusalOf(answer) : describeResponse(readResponse(kind, answer));
  if (found === null) return;
  let expected: string | null = null;
  for (const outcome of possible()) {
    expected = typeof outcome === "string" ? outcome : describeResponse(outcome.response);
    if (expected === found) return;
  }
  check("Revisions", false, () => {
    const request = JSON.stringify(asked, (_, value: unknown) =>
      typeof value === "bigint" ? `${value}` : value,
    );
    return `${request}\ngets ${found}\n${expected === null ? "and is not in the log" : `instead of ${expected}`}`;
  });
}
