/**
 * Makes etcd calls and checks them against the reference model. Each response or error must be one that the model would
 * have returned at some moment during the call.
 */
import type { ProtoFields } from "../../../base/protobuf/proto-fields.ts";
import type { CommandContent } from "../../../engine/kv/commands/command.ts";
import type { KvOperation } from "../../../engine/kv/txn/transaction.ts";
import { GrpcError } from "../../../net/grpc/status.ts";
import { check } from "../../checks/violation.ts";
import {
  changesKeyTwice,
  describeResponse,
  evaluate,
  isSerializable,
  flattenTxnOperations,
  type ModelOutcome,
} from "../../model/evaluation.ts";
import { plainPut } from "../../model/store-model.ts";
import { bigintReplacer } from "../../trace-text.ts";
import { etcdRequestForAuthChange } from "./auth-messages.ts";
import type { DirectToServerClient } from "./direct-client.ts";
import { errorMessageUnlessFaultInduced } from "./etcd-call.ts";
import {
  compactionRequest,
  leaseGrantRequest,
  parseResponseHeader,
  leaseRevokeRequest,
  type SimEtcdRequest,
} from "./etcd-messages.ts";
import { operationRequest, decodeModelResponse } from "./operation-messages.ts";

type EtcdCallResult = ProtoFields | GrpcError | null;

/** Sends a read or write to etcd's KV service, and checks the response against the reference model. */
export async function sendAndCheckOperation(
  client: DirectToServerClient,
  operation: KvOperation,
): Promise<void> {
  if (changesKeyTwice(operation)) {
    const answer = await client.call(operationRequest(operation), operation);
    checkAnswerAgainstModel(operation, operation.kind, answer, () => ["duplicate key given in txn request"]);
  } else if (
    operation.kind === "range" ||
    flattenTxnOperations(operation).every(({ kind }) => kind === "range")
  ) {
    await sendAndCheckRead(client, operation, operationRequest(operation));
  } else await sendAndCheckWrite(client, { kind: "operation", operation });
}

/** Sends `request`, which encodes the read-only `operation`, and checks the response against the model. */
export async function sendAndCheckRead(
  client: DirectToServerClient,
  operation: KvOperation,
  request: SimEtcdRequest,
): Promise<void> {
  const { model } = client.cluster.checks.stateMachineChecker;
  const [first, compactedBefore] = isSerializable(operation)
    ? [1, 0]
    : [model.revision, model.compactedRevision];
  const answer = await client.call(request, operation);
  checkAnswerAgainstModel(operation, operation.kind, answer, function* () {
    const { history, leases, compactedRevision } = model;
    if (answer instanceof GrpcError) {
      for (let revision = model.revision; revision >= first; revision--) {
        // A compaction may have run during the call, so try every `compactedRevision` that the server could have had.
        // The expected error depends on it: a transaction returns the error of its first failing read, and a read fails
        // if its revision has been compacted.
        for (let compacted = compactedRevision; compacted >= compactedBefore; compacted--) {
          yield evaluate({ history, leases, revision, compactedRevision: compacted }, operation);
          if (compacted < Math.min(...flattenTxnOperations(operation).map(requestedRevision))) break;
        }
      }
    } else if (answer !== null) {
      const revision = Math.max(first, parseResponseHeader(answer).revision);
      yield evaluate({ history, leases, revision, compactedRevision: compactedBefore }, operation);
    }
  });
}

function requestedRevision(operation: KvOperation): number {
  return (operation.kind === "range" && operation.revision) || Infinity;
}

/**
 * Sends a write, and checks the response against the model's result for its log entry. Resolves to null on an error or
 * a timeout.
 */
export async function sendAndCheckWrite(
  client: DirectToServerClient,
  content: CommandContent,
): Promise<ProtoFields | null> {
  const request = requestForCommand(content);
  if (request === null) throw new TypeError(`no request is a ${content.kind}`);
  const { appliedEntries } = client.cluster.checks.stateMachineChecker.model;
  const first = appliedEntries.length;
  const answer = await client.call(request, content);
  checkAnswerAgainstModel(
    content,
    content.kind === "operation" ? content.operation.kind : null,
    answer,
    function* () {
      for (const { command, outcome } of appliedEntries.slice(first)) {
        const logged = requestForCommand(command);
        if (logged?.method === request.method && logged.body.equals(request.body)) yield outcome;
      }
    },
  );
  return answer instanceof GrpcError ? null : answer;
}

function requestForCommand(command: CommandContent): SimEtcdRequest | null {
  switch (command.kind) {
    case "put":
      return operationRequest(plainPut(command));
    case "operation":
      return operationRequest(command.operation);
    case "auth":
      return etcdRequestForAuthChange(command.change);
    case "compact":
      return compactionRequest(command.revision);
    case "grantLease":
      return leaseGrantRequest(command.lease, command.ttlSeconds);
    case "revokeLease":
      return leaseRevokeRequest(command.lease);
    default:
      return null;
  }
}

function checkAnswerAgainstModel(
  asked: object,
  kind: KvOperation["kind"] | null,
  answer: EtcdCallResult,
  possible: () => Iterable<ModelOutcome>,
): void {
  if (answer === null) return;
  const found =
    answer instanceof GrpcError
      ? errorMessageUnlessFaultInduced(answer)
      : describeResponse(decodeModelResponse(kind, answer));
  if (found === null) return;
  let expected: string | null = null;
  for (const outcome of possible()) {
    expected = typeof outcome === "string" ? outcome : describeResponse(outcome.response);
    if (expected === found) return;
  }
  check("Revisions", false, () => {
    const request = JSON.stringify(asked, bigintReplacer);
    return `${request}\ngets ${found}\n${expected === null ? "and is not in the log" : `instead of ${expected}`}`;
  });
}
