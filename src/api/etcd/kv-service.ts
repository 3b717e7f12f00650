/** The service KV of etcd. */
import type { MessageCursor } from "../../base/message-cursor.ts";
import { onlyKeyOf } from "../../engine/kv/key-range.ts";
import type { CommandContent } from "../../engine/kv/command.ts";
import { NO_LEASE } from "../../engine/kv/key-version.ts";
import { writeResult } from "../../engine/kv/result-codec.ts";
import {
  decodeDelete,
  decodePut,
  decodeRange,
  decodeTransaction,
} from "../../engine/kv/transaction-codec.ts";
import type { PutOperation, RangeOperation, Transaction } from "../../engine/kv/transaction.ts";
import { needsOfOperation, type Need } from "../../auth/rights.ts";
import { etcdError } from "../../net/wire/etcd-errors.ts";
import type { LongMessage } from "../../net/grpc/server-call.ts";
import { answerSizeOfWrite } from "./answer-size.ts";
import { inTurns } from "./long-range.ts";
import { asField, responseInSteps, SMALL_BYTES, whole } from "./long-result.ts";
import { decoded, firstInteger, method, type EtcdContext, type EtcdMethod, type Serve } from "./method.ts";
import { REFUSALS } from "./store-access.ts";
import { checkChanges, checkComparisons, checkOverlap, comparesRanges } from "./transaction-check.ts";

const TXN = "/etcdserverpb.KV/Txn";

export function kvService(context: EtcdContext): readonly EtcdMethod[] {
  return [
    ["/etcdserverpb.KV/Range", method(context, range)],
    ["/etcdserverpb.KV/RangeStream", method(context, rangeStream)],
    write(context, "Put", (request) => commandOf(decodePut(request))),
    write(context, "DeleteRange", (request) => ({ kind: "operation", operation: decodeDelete(request) })),
    [TXN, method(context, transaction, answerSizeOfWrite(TXN))],
    write(context, "Compact", (request) => ({ kind: "compact", revision: firstInteger(request) })),
  ];
}

function write(
  context: EtcdContext,
  name: string,
  parse: (request: MessageCursor) => CommandContent,
): EtcdMethod {
  const path = `/etcdserverpb.KV/${name}`;
  const serve: Serve = async ({ access }, request, call) => {
    return access.write(call, path, request, decoded(request, parse));
  };
  return [path, method(context, serve, answerSizeOfWrite(path))];
}

/** Most puts have no options. Their short form halves the time to apply them. */
function commandOf(operation: PutOperation): CommandContent {
  const { key, value, lease, wantsFormer } = operation;
  const isPlain = value !== null && lease === NO_LEASE && !wantsFormer;
  return isPlain ? { kind: "put", key, value } : { kind: "operation", operation };
}

/** A transaction that only reads is not written to the log. */
const transaction: Serve = async (context, request, call) => {
  const { machine, access, rights, queue } = context;
  const operation = decoded(request, (cursor) => decodeTransaction(cursor));
  checkChanges(operation);
  const needs = (): Iterable<Need> => needsOfOperation(operation, machine.store);
  if (comparesRanges(operation)) {
    // The limit reveals how many keys a range has, and thereby their names. So the rights come first.
    try {
      rights.check(call, needs);
    } catch {
      // This server may not know yet that the right was granted.
      await access.ready(call, needs);
    }
  }
  checkOverlap(operation);
  checkComparisons(machine, operation);
  if (!isReadOnly(operation)) return access.write(call, TXN, request, { kind: "operation", operation });
  await (isSerializable(operation) ? access.local(call, needs) : access.ready(call, needs));
  return inTurns(queue, call, readInSteps(context, operation));
};

function* readInSteps(
  { machine, headers }: EtcdContext,
  operation: Transaction,
): Generator<number, Buffer | LongMessage, void> {
  const outcome = machine.read(operation);
  if (outcome.kind === "refused") throw etcdError(REFUSALS[outcome.why]);
  return yield* responseInSteps(headers.field(machine.revision), outcome.result);
}

function isReadOnly({ success, failure }: Transaction): boolean {
  return [...success, ...failure].every((operation) => {
    return operation.kind === "range" || (operation.kind === "transaction" && isReadOnly(operation));
  });
}

const range: Serve = async (context, request, call) => {
  const { machine, access, headers, queue } = context;
  const operation = decoded(request, decodeRange);
  const needs = (): Iterable<Need> => needsOfOperation(operation, machine.store);
  await (operation.serializable ? access.local(call, needs) : access.ready(call, needs));
  // Most ranges are one key, which would take 2 µs longer to read and encode in steps.
  if (onlyKeyOf(operation.range) !== null && operation.revision === 0) {
    const found = machine.range(operation);
    if (typeof found === "string") throw etcdError(REFUSALS[found]);
    if ((found.versions[0]?.value.length ?? 0) <= SMALL_BYTES)
      return headers.response(found.revision, (out) => writeResult(out, found));
  }
  return inTurns(queue, call, answerInSteps(context, operation));
};

function* answerInSteps(
  { machine, headers }: EtcdContext,
  operation: RangeOperation,
): Generator<number, Buffer | LongMessage, void> {
  const reading = machine.rangeInSteps(operation);
  if (typeof reading === "string") throw etcdError(REFUSALS[reading]);
  const result = yield* reading;
  return yield* responseInSteps(headers.field(result.revision), result);
}

/** Answers with the only message of the stream: its field 1 is the response to the range. */
const rangeStream: Serve = async (context, request, call) => {
  const response = await range(context, request, call);
  return asField(1, "pieces" in response ? response : whole(response));
};

/** True without operations, too: then etcd compares with the state of the server, which may be out of date. */
function isSerializable({ success, failure }: Transaction): boolean {
  return [...success, ...failure].every((operation) => operation.kind === "range" && operation.serializable);
}
