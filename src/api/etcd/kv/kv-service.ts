/** The service KV of etcd. */
import { MAX_RESULT_KEYS } from "../../../engine/kv/commands/admission.ts";
import { DamagedValue } from "../../../engine/kv/damaged-values.ts";
import { readSingleKey, revisionRefusal } from "../../../engine/kv/txn/range-read.ts";
import { oldestRevisionOf, runTransaction } from "../../../engine/kv/txn/transaction-run.ts";
import { ZeroCopyPut } from "../../../engine/kv/commands/command-codec.ts";
import type { CommandContent, OperationCommand } from "../../../engine/kv/commands/command.ts";
import { NO_LEASE, type Revision } from "../../../engine/kv/key-version.ts";
import { writeResult } from "../../../engine/kv/txn/result-codec.ts";
import { decodeDelete, decodePut, decodeTransaction } from "../../../engine/kv/txn/transaction-codec.ts";
import type {
  KvOperation,
  OperationResult,
  PutOperation,
  RangeOperation,
  TxnOperation,
} from "../../../engine/kv/txn/transaction.ts";
import { ClientPin } from "../../../engine/watch/client-pin.ts";
import { messageDecoder } from "../../../net/wire/etcd-codec.ts";
import { etcdError, REFUSALS, type Reason } from "../../../net/wire/etcd-errors.ts";
import type { LongMessage, ServerCall } from "../../../net/grpc/server/server-call.ts";
import { GrpcError, STATUS, DATA_LOSS_TRAILER } from "../../../net/grpc/status.ts";
import { checkComparisons, hasLowerLimits } from "../../legacy/first-version-limits.ts";
import { inSteps, inTurns, guardedByPin } from "../long-range.ts";
import { responseInSteps, MAX_EAGER_ENCODE_BYTES, versionCount } from "../long-result.ts";
import { type EtcdContext, requireNotStandby } from "../context.ts";
import type { StoreCaller } from "../store-access.ts";
import { tokenOf } from "../../../auth/identity.ts";
import { ordersValues, readOrdered, keepsDamagedValue } from "./ordered-values.ts";
import { rangeStream } from "./range-stream.ts";
import { retryReadRevisionOf } from "./repeated-read.ts";
import { checkChanges, checkOverlap, comparesRanges, maxScansOf } from "./transaction-check.ts";
import { type Handler, type ServedMethod, serveUnary } from "../../calls/pipeline.ts";
import { RPC } from "../../../net/methods.ts";
import { decodeWithinLimits } from "../../../net/requests/request-cursor.ts";
import {
  type RequiredPermission,
  permissionsOfOperation,
} from "../../../engine/kv/auth/required-permissions.ts";
import { nearestInteger } from "../../../base/protobuf/message-cursor.ts";
import { HeaderField } from "../../../net/grpc/http2/hpack/header-table.ts";

export function kvService(context: EtcdContext): readonly ServedMethod[] {
  const { Range, Put, DeleteRange, Txn } = RPC.KV;
  return [
    serveUnary(context, Range, (operation, call) => range(context, operation, call)),
    rangeStream(context),
    serveUnary(context, Put, (put, call, bytes) => {
      if (hasLowerLimits(context)) decodeWithinLimits(bytes, decodePut);
      const content = put instanceof ZeroCopyPut ? put : commandOf(put);
      return content.kind === "operation"
        ? prefetchAndWrite(context, call, content.operation)
        : applyWrite(context, call, content);
    }),
    serveUnary(context, DeleteRange, (operation, call, bytes) => {
      if (hasLowerLimits(context)) decodeWithinLimits(bytes, decodeDelete);
      return applyWrite(context, call, { kind: "operation", operation });
    }),
    serveUnary(context, Txn, (operation, call, bytes) => transaction(context, operation, call, bytes)),
    compactMethod(context),
  ];
}

/**
 * Returns the Compact method. A standby refuses commands that carry a client's retry ids, so there the request goes to
 * the leader, which proposes the compaction without ids.
 */
function compactMethod(context: EtcdContext): ServedMethod {
  const { access, headers, machine, rights } = context;
  const compactAsLeader = async (request: Buffer): Promise<Buffer> => {
    const { revision } = decodeWithinLimits(request, messageDecoder("CompactionRequest"));
    await access.writeAsLeader({ kind: "compact", revision: nearestInteger(revision) });
    return Buffer.alloc(0);
  };
  const askLeader = access.atLeader(RPC.KV.Compact.path, compactAsLeader, { isChange: true });
  return serveUnary(context, RPC.KV.Compact, async ({ revision }, call, bytes) => {
    const content = { kind: "compact", revision: nearestInteger(revision) } as const;
    if (!machine.clusterInfo.isStandby) return applyWrite(context, call, content);
    await askLeader(call, bytes, rights.needsOf(content));
    return headers.field(machine.revision);
  });
}

function applyWrite(
  context: EtcdContext,
  call: ServerCall,
  content: CommandContent,
): Promise<Buffer | LongMessage> {
  return context.access.apply(call, content, ({ revision, response }, long) =>
    long === undefined
      ? context.headers.responseWith(revision, response)
      : buildLargeWriteResponse(context, call, content, revision, long),
  );
}

function buildLargeWriteResponse(
  context: EtcdContext,
  call: ServerCall,
  content: CommandContent,
  revision: Revision,
  long: OperationResult,
): Promise<Buffer | LongMessage> {
  // Pin the oldest revision that the response needs: a transaction may have read at past revisions.
  const named = (): Revision =>
    content.kind === "operation" ? oldestRevisionOf(content.operation) : Infinity;
  const oldest = versionCount(long) > 0 ? Math.min(revision - 1, named()) : revision;
  return buildPinnedResponse(
    context,
    call,
    oldest,
    responseInSteps(context.headers.field(revision), long, context.machine.store.newPace()),
  ).then(
    (response) => ("pieces" in response ? { ...response, pieces: chunksAfterWrite(response) } : response),
    failAfterWrite,
  );
}

function* chunksAfterWrite({ pieces }: LongMessage): Generator<Uint8Array> {
  try {
    yield* pieces;
  } catch (error) {
    failAfterWrite(error);
  }
}

/** Rethrows DATA_LOSS as UNAVAILABLE. The write has been applied, and clients would read DATA_LOSS as "not applied". */
function failAfterWrite(error: unknown): never {
  if (!(error instanceof GrpcError) || error.status !== STATUS.dataLoss) throw error;
  const trailers = [new HeaderField(DATA_LOSS_TRAILER, "1")];
  throw new GrpcError(
    STATUS.unavailable,
    `the write has taken effect, but ${error.message}`,
    trailers,
    "answerLost" satisfies Reason,
  );
}

/** Builds a response, and pins `revision` against compaction until all its values have been read. */
async function buildPinnedResponse(
  { queue, machine, clock }: EtcdContext,
  call: ServerCall,
  revision: Revision,
  steps: Generator<number | DamagedValue | void, Buffer | LongMessage, void>,
  isRepeatable = false,
): Promise<Buffer | LongMessage> {
  const pin = new ClientPin(machine, clock, revision);
  try {
    const response = await inTurns(queue, call, steps, pin);
    if ("pieces" in response)
      return { ...guardedByPin(response, pin), isRepeatable, release: () => pin.release() };
    pin.release();
    return response;
  } catch (error) {
    pin.release();
    throw error;
  }
}

/** Serves a range or a read-only transaction at the revision `repeated`, or at the current revision if that is 0. */
function read(
  context: EtcdContext,
  call: ServerCall,
  operation: RangeOperation | TxnOperation,
  repeated: Revision = 0,
): Promise<Buffer | LongMessage> {
  const { store } = context.machine;
  const refusal = revisionRefusal(store, repeated);
  if (refusal !== null) throw etcdError(REFUSALS[refusal]);
  const revision = repeated > 0 ? repeated : store.revision;
  const run = { store, revision, pace: store.newPace() };
  function* steps(): Generator<number | DamagedValue | void, Buffer | LongMessage, void> {
    const all: TxnOperation =
      operation.kind === "range"
        ? { kind: "transaction", compare: [], success: [operation], failure: [] }
        : operation;
    const outcome = yield* runTransaction(
      { ...run, maxResultKeys: all === operation ? MAX_RESULT_KEYS : Infinity },
      all,
    );
    if (outcome.kind === "refused") throw etcdError(REFUSALS[outcome.why]);
    const result = all === operation ? outcome.result : (outcome.result.results[0] ?? outcome.result);
    return yield* responseInSteps(context.headers.field(revision), result, run.pace);
  }
  const oldest = Math.max(store.compactedRevision, Math.min(revision, oldestRevisionOf(operation)));
  return buildPinnedResponse(context, call, oldest, steps(), true);
}

/** Returns the log command for a put. A put without options uses a compact form that applies twice as fast. */
function commandOf(operation: PutOperation): CommandContent {
  const { key, value, lease, wantsFormer } = operation;
  const isPlain = value !== null && lease === NO_LEASE && !wantsFormer;
  if (!isPlain) return { kind: "operation", operation };
  return typeof value === "string" ? { kind: "put", key, value } : new ZeroCopyPut(key, value, null, null);
}

/** Validates and serves a Txn call. A read-only transaction bypasses the Raft log. */
function transaction(
  context: EtcdContext,
  operation: TxnOperation,
  call: ServerCall,
  request: Buffer,
): Promise<Buffer | LongMessage> {
  checkChanges(operation, context.requestLimits);
  if (hasLowerLimits(context) && !isReadOnly(operation))
    checkChanges(decodeWithinLimits(request, (cursor) => decodeTransaction(cursor)));
  return comparesRanges(operation)
    ? admitTransaction(context, call, operation).then(() =>
        serveTransaction(context, call, request, operation),
      )
    : serveTransaction(context, call, request, operation);
}

/** Checks the caller's permissions, which must happen before the transaction's limits are checked. */
async function admitTransaction(
  context: EtcdContext,
  call: ServerCall,
  operation: TxnOperation,
): Promise<void> {
  // A limit error reveals how many keys a range has, from which an unauthorised caller could infer their names.
  const needs = (): Iterable<RequiredPermission> => permissionsOfOperation(operation, context.machine.store);
  try {
    context.rights.check(call, needs);
  } catch {
    // Catch up and check again: this member may not have applied the permission's grant yet.
    await context.access.ready(call, needs);
  }
}

/** Proposes an operation, after reading the values without which it could not be applied (ordered-values.ts). */
function prefetchAndWrite(
  context: EtcdContext,
  call: ServerCall,
  operation: OperationCommand["operation"],
): Promise<Buffer | LongMessage> {
  const { machine, access, queue } = context;
  const propose = (): Promise<Buffer | LongMessage> =>
    applyWrite(context, call, { kind: "operation", operation });
  if (!ordersValues(operation) && !keepsDamagedValue(machine, operation)) return propose();
  return access
    .ready(call, () => permissionsOfOperation(operation, machine.store))
    .then(() => inSteps(queue, call, readOrdered(machine, operation)))
    .then(propose);
}

function serveTransaction(
  context: EtcdContext,
  call: ServerCall,
  request: Buffer,
  operation: TxnOperation,
): Promise<Buffer | LongMessage> {
  const { machine, access } = context;
  checkOverlap(operation, maxScansOf(context.requestLimits));
  checkComparisons(machine, operation);
  const needs = (): Iterable<RequiredPermission> => permissionsOfOperation(operation, machine.store);
  if (!isReadOnly(operation)) return prefetchAndWrite(context, call, operation);
  const reader = readerOf(context, call, operation);
  const isReady = isSerializable(operation) ? access.local(reader, needs) : access.ready(reader, needs);
  return isReady.then(() => {
    if (!isSerializable(operation)) requireNotStandby(context);
    return read(context, call, operation, retryReadRevisionOf(request));
  });
}

/**
 * Returns the caller to authorise for a read-only transaction. As in etcd, one that names no key needs no login, so an
 * anonymous client is replaced by the server itself. A token, if sent, must still be valid.
 */
function readerOf({ rights, machine }: EtcdContext, call: ServerCall, operation: TxnOperation): StoreCaller {
  const isAnonymous = rights.isEnabled && tokenOf(call) === null && rights.userOf(call) === "";
  if (!isAnonymous || permissionsOfOperation(operation, machine.store).next().done !== true) return call;
  return { connection: null, header: () => null, remainingMs: call.remainingMs, record: call.record };
}

function isReadOnly(operation: KvOperation): boolean {
  if (operation.kind !== "transaction") return operation.kind === "range";
  return operation.success.every(isReadOnly) && operation.failure.every(isReadOnly);
}

function range(context: EtcdContext, operation: RangeOperation, call: ServerCall): ReturnType<Handler> {
  const { machine, access } = context;
  const needs = (): Iterable<RequiredPermission> => permissionsOfOperation(operation, machine.store);
  const respond = (): ReturnType<Handler> | null => answerRange(context, call, operation);
  return operation.serializable
    ? access.local(call, needs).then(respond)
    : access.whenReady(call, needs, respond);
}

function answerRange(
  context: EtcdContext,
  call: ServerCall,
  operation: RangeOperation,
): ReturnType<Handler> | null {
  const { machine, headers } = context;
  if (!operation.serializable) requireNotStandby(context);
  // Fast path for a single key, the most common range. Reading and encoding it in steps would add 2 µs.
  const found = operation.revision === 0 ? readSingleKey(machine.store, operation, machine.revision) : null;
  if (found === null || !found.versions.haveValuesUpTo(MAX_EAGER_ENCODE_BYTES))
    return read(context, call, operation);
  try {
    // Reply synchronously. Through a promise, the response would wait for all other reads of the same ReadIndex batch.
    call.reply(headers.response(found.revision, (out) => writeResult(out, found)));
  } catch (error) {
    if (error instanceof DamagedValue) return read(context, call, operation);
    throw error;
  }
  machine.store.counts.ranges += 1;
  return null;
}

/** Returns whether a transaction may read stale state. As in etcd, that includes a transaction without operations. */
function isSerializable({ success, failure }: TxnOperation): boolean {
  return [...success, ...failure].every((operation) => operation.kind === "range" && operation.serializable);
}
