/** Builds etcd Txn requests, and can make them conditional on a lock being held. */
import type { Compare, PutRequest, RequestOp, TxnRequest, TxnResponse } from "../../../proto/etcd/rpc.ts";
import {
  parseIntegerArgument,
  parseKeyArgument,
  leaseIdOf,
  parseRangeArgument,
  rejectUnknownFields,
} from "./arguments.ts";
import type { TimeBudget } from "../core/budget.ts";
import type { FailoverConnection } from "../core/connection.ts";
import { KvError, invalidArgument } from "../core/errors.ts";
import { RPCS, type RequestFields } from "../core/rpcs.ts";
import type { Condition, Guard, Operation, Transaction } from "./types.ts";
import type { Codec } from "./values.ts";

const COMPARE_RESULT_BY_OPERATOR = { "=": "EQUAL", "!=": "NOT_EQUAL", "<": "LESS", ">": "GREATER" } as const;
const NUMERIC_COMPARE_TARGETS = [
  ["version", "VERSION", "version"],
  ["createRevision", "CREATE", "create_revision"],
  ["modRevision", "MOD", "mod_revision"],
] as const;

/** An operation whose put may still need a lease, of `ttl` seconds. */
export type PlannedOperation = RequestFields<RequestOp> & { readonly ttl?: number | undefined };

export interface PlannedTxn {
  readonly compare?: readonly RequestFields<Compare>[];
  readonly success?: readonly PlannedOperation[];
  readonly failure?: readonly PlannedOperation[];
}

export async function transactionRequest<Input>(
  transaction: Transaction<Input>,
  codec: Codec<unknown, Input>,
): Promise<PlannedTxn> {
  rejectUnknownFields(transaction, "compare", "success", "failure");
  const requestsOf = (all: readonly Operation<Input>[] = []): Promise<PlannedOperation[]> =>
    Promise.all(all.map((each) => operationToRequestOp(each, codec)));
  const comparisons = Promise.all(
    (transaction.compare ?? []).map((each) => conditionToCompares(each, codec)),
  );
  const [compare, success, failure] = await Promise.all([
    comparisons,
    requestsOf(transaction.success),
    requestsOf(transaction.failure),
  ]);
  return { compare: compare.flat(), success, failure };
}

/** Runs a transaction. Rejects with KvError, whose code is "lockLost" if the lock of `guard` is no longer held. */
export async function sendGuardedTxn(
  connection: FailoverConnection,
  request: RequestFields<TxnRequest>,
  guard: Guard | undefined,
  budget: TimeBudget,
): Promise<TxnResponse> {
  const send = (sent: RequestFields<TxnRequest>): Promise<TxnResponse> =>
    connection[isReadOnlyTxnRequest(request) ? "read" : "write"](RPCS.txn, sent, budget);
  if (guard === undefined) return send(request);
  requireGuard(guard);
  const isHeld = {
    key: parseKeyArgument(guard.key),
    target: "CREATE",
    create_revision: guard.fencingToken,
  } as const;
  const { header, responses } = await send({ compare: [isHeld], success: [{ request_txn: request }] });
  const response = responses[0]?.response_txn;
  if (!response)
    throw new KvError("lockLost", `the lock ${guard.key} is no longer held: nothing was written`);
  return { ...response, header };
}

export function requireGuard(guard: Guard): void {
  if (typeof guard?.key !== "string" || parseIntegerArgument(guard.fencingToken, "fencingToken") === 0)
    throw invalidArgument("guard must be that of a lock");
}

export function isReadOnlyTxnRequest({ success = [], failure = [] }: RequestFields<TxnRequest>): boolean {
  return [...success, ...failure].every((each) => "request_range" in each);
}

async function conditionToCompares<Input>(
  condition: Condition<Input>,
  codec: Codec<unknown, Input>,
): Promise<readonly RequestFields<Compare>[]> {
  rejectUnknownFields(condition, "key", "is", "value", ...NUMERIC_COMPARE_TARGETS.map(([name]) => name));
  const [key, result] = [
    parseKeyArgument(condition.key, codec.keyPrefix),
    COMPARE_RESULT_BY_OPERATOR[condition.is ?? "="],
  ];
  if (result === undefined)
    throw invalidArgument(`is must be one of ${Object.keys(COMPARE_RESULT_BY_OPERATOR).join(" ")}`);
  if (typeof condition.value === "number" && (result === "LESS" || result === "GREATER"))
    throw invalidArgument("values are compared as bytes, where 10 is less than 9: compare numbers in update");
  const all = NUMERIC_COMPARE_TARGETS.flatMap(([name, target, field]): RequestFields<Compare>[] =>
    name in condition
      ? [{ key, result, target, [field]: parseIntegerArgument(condition[name], name, 0) }]
      : [],
  );
  if ("value" in condition)
    all.push({ key, result, target: "VALUE", value: await codec.encode(condition.value) });
  if (all.length === 0)
    throw invalidArgument("a condition needs value, version, createRevision or modRevision");
  return all;
}

async function operationToRequestOp<Input>(
  operation: Operation<Input>,
  codec: Codec<unknown, Input>,
): Promise<PlannedOperation> {
  if ("put" in operation) {
    rejectUnknownFields(operation, "put", "value", "lease", "ttl");
    return putOperation(operation, codec);
  }
  if (Object.keys(operation).length === 1 && "get" in operation)
    return { request_range: { key: parseKeyArgument(operation.get, codec.keyPrefix) } };
  if (Object.keys(operation).length > 1 || !("delete" in operation))
    throw invalidArgument("an operation has one of get, put and delete");
  const keys = operation.delete;
  if (typeof keys === "object" && !(keys instanceof Uint8Array)) rejectUnknownFields(keys, "key", "prefix");
  return { request_delete_range: parseRangeArgument(keys, codec.keyPrefix) };
}

export async function putOperation<Input>(
  { put, value, ttl, lease }: Extract<Operation<Input>, { readonly put: unknown }>,
  codec: Codec<unknown, Input>,
): Promise<PlannedOperation & { readonly request_put: RequestFields<PutRequest> }> {
  if (ttl !== undefined && lease !== undefined) throw invalidArgument("give either ttl or lease");
  parseIntegerArgument(ttl, "ttl");
  const key = parseKeyArgument(put, codec.keyPrefix);
  return { ttl, request_put: { key, lease: leaseIdOf(lease), value: await codec.encode(value) } };
}
