/** Builds etcd's transactions, and guards them by a lock. */
import type { Compare, RequestOp, TxnRequest, TxnResponse } from "../../proto/etcd/rpc.ts";
import { integerOf, keyOf, leaseIdOf, rangeOf, requireOnly } from "./arguments.ts";
import type { Budget } from "../client-core/budget.ts";
import type { Connection } from "../client-core/connection.ts";
import { KvError, invalidArgument } from "../client-core/errors.ts";
import { RPCS, type Sent } from "../client-core/rpcs.ts";
import type { Condition, Guard, Operation, Transaction } from "./types.ts";
import type { Codec } from "./values.ts";

const RELATIONS = { "=": "EQUAL", "!=": "NOT_EQUAL", "<": "LESS", ">": "GREATER" } as const;
const NUMBERS = [
  ["version", "VERSION", "version"],
  ["createRevision", "CREATE", "create_revision"],
  ["modRevision", "MOD", "mod_revision"],
] as const;

export async function transactionRequest<Input>(
  transaction: Transaction<Input>,
  codec: Codec<unknown, Input>,
): Promise<Sent<TxnRequest>> {
  requireOnly(transaction, "compare", "success", "failure");
  const requestsOf = (all: readonly Operation<Input>[] = []): Promise<Sent<RequestOp>[]> =>
    Promise.all(all.map((each) => requestOf(each, codec)));
  const comparisons = Promise.all((transaction.compare ?? []).map((each) => comparisonsOf(each, codec)));
  const [compare, success, failure] = await Promise.all([
    comparisons,
    requestsOf(transaction.success),
    requestsOf(transaction.failure),
  ]);
  return { compare: compare.flat(), success, failure };
}

/** Runs a transaction. Rejects with KvError, whose code is "lockLost" if the lock of `guard` is no longer held. */
export async function transact(
  connection: Connection,
  request: Sent<TxnRequest>,
  guard: Guard | undefined,
  budget: Budget,
): Promise<TxnResponse> {
  const send = (sent: Sent<TxnRequest>): Promise<TxnResponse> =>
    connection[onlyReads(request) ? "read" : "write"](RPCS.txn, sent, budget);
  if (guard === undefined) return send(request);
  if (typeof guard?.key !== "string" || integerOf(guard.fencingToken, "fencingToken") === 0)
    throw invalidArgument("guard must be that of a lock");
  const isHeld = { key: keyOf(guard.key), target: "CREATE", create_revision: guard.fencingToken } as const;
  const { header, responses } = await send({ compare: [isHeld], success: [{ request_txn: request }] });
  const response = responses[0]?.response_txn;
  if (!response)
    throw new KvError("lockLost", `the lock ${guard.key} is no longer held: nothing was written`);
  return { ...response, header };
}

export function onlyReads({ success = [], failure = [] }: Sent<TxnRequest>): boolean {
  return [...success, ...failure].every((each) => "request_range" in each);
}

async function comparisonsOf<Input>(
  condition: Condition<Input>,
  codec: Codec<unknown, Input>,
): Promise<readonly Sent<Compare>[]> {
  requireOnly(condition, "key", "is", "value", ...NUMBERS.map(([name]) => name));
  const [key, result] = [keyOf(condition.key), RELATIONS[condition.is ?? "="]];
  if (result === undefined) throw invalidArgument(`is must be one of ${Object.keys(RELATIONS).join(" ")}`);
  if (typeof condition.value === "number" && (result === "LESS" || result === "GREATER"))
    throw invalidArgument("values are compared as bytes, where 10 is less than 9: compare numbers in update");
  const all = NUMBERS.flatMap(([name, target, field]): Sent<Compare>[] =>
    name in condition ? [{ key, result, target, [field]: integerOf(condition[name], name, 0) }] : [],
  );
  if ("value" in condition)
    all.push({ key, result, target: "VALUE", value: await codec.encode(condition.value) });
  if (all.length === 0)
    throw invalidArgument("a condition needs value, version, createRevision or modRevision");
  return all;
}

async function requestOf<Input>(
  operation: Operation<Input>,
  codec: Codec<unknown, Input>,
): Promise<Sent<RequestOp>> {
  if ("put" in operation) {
    requireOnly(operation, "put", "value", "lease");
    return {
      request_put: {
        key: keyOf(operation.put),
        lease: leaseIdOf(operation.lease),
        value: await codec.encode(operation.value),
      },
    };
  }
  if (Object.keys(operation).length === 1 && "get" in operation)
    return { request_range: { key: keyOf(operation.get) } };
  if (Object.keys(operation).length > 1 || !("delete" in operation))
    throw invalidArgument("an operation has one of get, put and delete");
  const keys = operation.delete;
  if (typeof keys === "object" && !(keys instanceof Uint8Array)) requireOnly(keys, "key", "prefix");
  return { request_delete_range: rangeOf(keys) };
}
