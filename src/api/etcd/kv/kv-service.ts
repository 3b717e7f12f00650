/** etcd's KV service. */
import { BYTES_PER_RESULT_KEY, maxResultKeysInMemory } from "../../../engine/kv/commands/admission.ts";
import { featureWaitsText, MIN_VERSION_FOR_DELETING_OWN_PUT } from "../../../engine/kv/cluster-version.ts";
import { DamagedValueError } from "../../../engine/kv/damaged-values.ts";
import type { Steps } from "../../../engine/kv/steps.ts";
import { readSingleKey, revisionRefusal } from "../../../engine/kv/txn/range-read.ts";
import { oldestRequestedRevision, runTransaction } from "../../../engine/kv/txn/transaction-run.ts";
import { ZeroCopyPut } from "../../../engine/kv/commands/command-codec.ts";
import type { CommandContent, EtcdWriteCommand } from "../../../engine/kv/commands/command.ts";
import { NO_LEASE, type Revision } from "../../../engine/kv/key-version.ts";
import { writeResponseFields } from "../../../engine/kv/txn/result-codec.ts";
import {
  unconditionalTxn,
  type KvOperation,
  type OperationResult,
  type PutOperation,
  type RangeOperation,
  type TxnOperation,
} from "../../../engine/kv/txn/transaction.ts";
import { ExpiringRevisionPin } from "../../../engine/watch/client-pin.ts";
import { messageDecoder } from "../../../net/wire/etcd-codec.ts";
import {
  etcdError,
  grpcErrorWithReason,
  ETCD_TEXT_BY_REFUSAL,
  type ErrorReason,
} from "../../../net/wire/etcd-errors.ts";
import type { ChunkedMessage, ServerCall } from "../../../net/grpc/server/server-call.ts";
import { GrpcError, STATUS, DATA_LOSS_TRAILER } from "../../../net/grpc/status.ts";
import { runPinnedSteps, runStepsOnQueue, failChunksOncePinExpires } from "../long-range.ts";
import { buildResponseInSteps, MAX_EAGER_ENCODE_BYTES, returnedKeyCount } from "../long-result.ts";
import { type EtcdContext, requireNotStandby } from "../context.ts";
import type { StoreCaller } from "../../calls/store-access.ts";
import { tokenOf } from "../../../auth/identity.ts";
import {
  dependsOnValueOrder,
  prefetchRequiredValues,
  hasIgnoreValuePutOnDamagedValue,
} from "./ordered-values.ts";
import { createRangeStreamMethod } from "./range-stream.ts";
import { sizeOfRead, slotForRead, type ReadSize } from "./read-size.ts";
import { revisionOfRetriedRead } from "./repeated-read.ts";
import {
  checkOpCountAndDuplicateKeys,
  throwIfTooManyScansCoverOneKey,
  hasConditionOnKeyRange,
  maxRangeScansCoveringOneKey,
} from "./transaction-check.ts";
import { type Handler, type ServedMethod, serveUnary } from "../../calls/pipeline.ts";
import { RPC } from "../../../net/methods.ts";
import { decodeWithinLimits } from "../../../net/requests/request-cursor.ts";
import {
  type RequiredPermission,
  permissionsNeededForOperation,
} from "../../../engine/kv/auth/required-permissions.ts";
import { int64ToNearestNumber } from "../../../base/protobuf/message-cursor.ts";
import { HeaderField } from "../../../net/grpc/http2/hpack/header-table.ts";

export function kvService(context: EtcdContext): readonly ServedMethod[] {
  const { Range, Put, DeleteRange, Txn } = RPC.KV;
  return [
    serveUnary(context, Range, (operation, call) => handleRange(context, operation, call)),
    createRangeStreamMethod(context),
    serveUnary(context, Put, (put, call) => {
      const content = put instanceof ZeroCopyPut ? put : toPutCommand(put);
      return content.kind === "operation"
        ? prefetchRequiredValuesThenWrite(context, call, content.operation)
        : commitWrite(context, call, content);
    }),
    serveUnary(context, DeleteRange, (operation, call) =>
      commitWrite(context, call, { kind: "operation", operation }),
    ),
    serveUnary(context, Txn, (operation, call, bytes) => handleTxn(context, operation, call, bytes)),
    createCompactionMethod(context),
  ];
}

/**
 * Creates the Compact method. Normally a compaction is routed like any other write, which gives it retry ids. But a
 * standby treats a compaction with retry ids as a client write, and refuses it. So a standby bypasses write routing,
 * and asks its leader to propose the compaction without retry ids.
 */
function createCompactionMethod(context: EtcdContext): ServedMethod {
  const { access, headerEncoder, machine, authorizer } = context;
  const compactAsLeader = async (request: Buffer): Promise<Buffer> => {
    const { revision } = decodeWithinLimits(request, messageDecoder("CompactionRequest"));
    await access.writeAsLeader({ kind: "compact", revision: int64ToNearestNumber(revision) });
    return Buffer.alloc(0);
  };
  const askLeader = access.registerHandlerToRunOnLeader(RPC.KV.Compact.path, compactAsLeader, {
    isChange: true,
  });
  return serveUnary(context, RPC.KV.Compact, async ({ revision }, call, bytes) => {
    const content = { kind: "compact", revision: int64ToNearestNumber(revision) } as const;
    if (!machine.clusterInfo.isStandby) return commitWrite(context, call, content);
    await askLeader(call, bytes, authorizer.lazyPermissionsNeededForCommand(content));
    return headerEncoder.encodeHeaderField(machine.revision);
  });
}

function commitWrite(
  context: EtcdContext,
  call: ServerCall,
  content: CommandContent,
): Promise<Buffer | ChunkedMessage> {
  return context.access.writeAndRespond(call, content, ({ revision, response }, long) =>
    long === undefined
      ? context.headerEncoder.prependHeaderToFields(revision, response)
      : buildLargeWriteResponse(context, call, content, revision, long),
  );
}

function buildLargeWriteResponse(
  context: EtcdContext,
  call: ServerCall,
  content: CommandContent,
  revision: Revision,
  long: OperationResult,
): Promise<Buffer | ChunkedMessage> {
  // Pin the oldest revision that the response needs: a transaction may have read at past revisions.
  const named = (): Revision =>
    content.kind === "operation" ? oldestRequestedRevision(content.operation) : Infinity;
  const keys = returnedKeyCount(long);
  const oldest = keys > 0 ? Math.min(revision - 1, named()) : revision;
  return buildPinnedResponse(
    context,
    call,
    oldest,
    { keys, sortBytes: 0 },
    buildResponseInSteps(
      context.headerEncoder.encodeHeaderField(revision),
      long,
      context.machine.store.newWorkBudget(),
    ),
  ).then(
    (response) =>
      "chunks" in response ? { ...response, chunks: mapDataLossToUnavailable(response) } : response,
    rethrowDataLossAsUnavailable,
  );
}

function* mapDataLossToUnavailable({ chunks }: ChunkedMessage): Generator<Uint8Array> {
  try {
    yield* chunks;
  } catch (error) {
    rethrowDataLossAsUnavailable(error);
  }
}

/** Rethrows DATA_LOSS as UNAVAILABLE. The write has been applied, and clients would read DATA_LOSS as "not applied". */
function rethrowDataLossAsUnavailable(error: unknown): never {
  if (!(error instanceof GrpcError) || error.status !== STATUS.dataLoss) throw error;
  const trailers = [new HeaderField(DATA_LOSS_TRAILER, "1")];
  throw new GrpcError(
    STATUS.unavailable,
    `the write has taken effect, but ${error.message}`,
    trailers,
    "answerLost" satisfies ErrorReason,
  );
}

/** Builds a response inside the gate, and pins `revision` against compaction until all its values have been read. */
async function buildPinnedResponse(
  { queue, machine, clock }: EtcdContext,
  call: ServerCall,
  revision: Revision,
  size: ReadSize,
  steps: Steps<Buffer | ChunkedMessage>,
  isRepeatable = false,
): Promise<Buffer | ChunkedMessage> {
  const pin = new ExpiringRevisionPin(machine, clock, revision);
  try {
    const slot = slotForRead(size);
    if (slot !== null) await call.memory.enterGate(slot);
    const response = await runPinnedSteps(queue, call, steps, pin);
    if (slot !== null)
      call.memory.keepInsideGate(Math.min(BYTES_PER_RESULT_KEY * size.keys, response.byteLength));
    if ("chunks" in response)
      return {
        ...failChunksOncePinExpires(response, pin),
        isSafeToRetry: isRepeatable,
        release: () => pin.release(),
      };
    pin.release();
    return response;
  } catch (error) {
    pin.release();
    throw error;
  }
}

/**
 * Serves a range or a read-only transaction. A retried read passes the revision of its first attempt as `repeated`. If
 * `repeated` is 0, the current revision is read.
 */
function executeRead(
  context: EtcdContext,
  call: ServerCall,
  operation: RangeOperation | TxnOperation,
  repeated: Revision = 0,
): Promise<Buffer | ChunkedMessage> {
  const { store } = context.machine;
  const refusal = revisionRefusal(store, repeated);
  if (refusal !== null) throw etcdError(ETCD_TEXT_BY_REFUSAL[refusal]);
  const revision = repeated > 0 ? repeated : store.revision;
  const size = sizeOfRead(store, operation, revision);
  // The size is an upper bound, so the keys of a smaller result need not be counted again.
  const mayBeTooLarge = operation.kind === "transaction" && size.keys >= maxResultKeysInMemory();
  const maxResultKeys = mayBeTooLarge ? maxResultKeysInMemory() : Infinity;
  const run = { store, readRevision: revision, workBudget: store.newWorkBudget(), maxResultKeys };
  function* steps(): Steps<Buffer | ChunkedMessage> {
    const all: TxnOperation = operation.kind === "range" ? unconditionalTxn([operation]) : operation;
    const outcome = yield* runTransaction(run, all);
    if (outcome.kind === "refused") throw etcdError(ETCD_TEXT_BY_REFUSAL[outcome.why]);
    const result = all === operation ? outcome.result : (outcome.result.results[0] ?? outcome.result);
    return yield* buildResponseInSteps(
      context.headerEncoder.encodeHeaderField(revision),
      result,
      run.workBudget,
    );
  }
  const oldest = Math.max(store.compactedRevision, Math.min(revision, oldestRequestedRevision(operation)));
  return buildPinnedResponse(context, call, oldest, size, steps(), true);
}

/** Returns the log command for a put. A put without options gets a compact form, which takes half the time to apply. */
function toPutCommand(operation: PutOperation): CommandContent {
  const { key, value, lease, wantsFormer } = operation;
  const isPlain = value !== null && lease === NO_LEASE && !wantsFormer;
  if (!isPlain) return { kind: "operation", operation };
  return typeof value === "string" ? { kind: "put", key, value } : new ZeroCopyPut(key, value, null, null);
}

/** Validates and serves a Txn call. A read-only transaction bypasses the Raft log. */
function handleTxn(
  context: EtcdContext,
  operation: TxnOperation,
  call: ServerCall,
  request: Buffer,
): Promise<Buffer | ChunkedMessage> {
  const { deletesOwnPut } = checkOpCountAndDuplicateKeys(operation, context.requestLimits);
  const execute = (): Promise<Buffer | ChunkedMessage> =>
    executeTransaction(context, call, request, operation);
  if (deletesOwnPut && !mayDeleteOwnPut(context))
    return requireVersionToDeleteOwnPut(context, call, operation).then(execute);
  return hasConditionOnKeyRange(operation)
    ? authorizeTransaction(context, call, operation).then(execute)
    : execute();
}

function mayDeleteOwnPut({ machine }: EtcdContext): boolean {
  return machine.clusterInfo.version >= MIN_VERSION_FOR_DELETING_OWN_PUT;
}

/**
 * Catches up, checks the caller's permissions, and rejects with GrpcError if the cluster version is still too low. The
 * refusal tells a client that no attempt has taken effect, so no other member may know a higher version.
 */
async function requireVersionToDeleteOwnPut(
  context: EtcdContext,
  call: ServerCall,
  operation: TxnOperation,
): Promise<void> {
  await context.access.prepareLinearizableRead(call, () =>
    permissionsNeededForOperation(operation, context.machine.store),
  );
  if (mayDeleteOwnPut(context)) return;
  const { status, message } = etcdError("duplicate key given in txn request");
  const { version } = context.machine.clusterInfo;
  const why = featureWaitsText("deleting a key after its put", MIN_VERSION_FOR_DELETING_OWN_PUT, version);
  throw grpcErrorWithReason("verdict", status, `${message}: ${why}`);
}

/** Checks the caller's permissions, which must happen before the transaction's limits are checked. */
async function authorizeTransaction(
  context: EtcdContext,
  call: ServerCall,
  operation: TxnOperation,
): Promise<void> {
  // If the limits were checked before the permissions, an unauthorised caller could get the error for an exceeded
  // limit. That error reveals how many keys a range has, which helps to guess key names.
  const needs = (): Iterable<RequiredPermission> =>
    permissionsNeededForOperation(operation, context.machine.store);
  try {
    context.authorizer.check(call, needs);
  } catch {
    // Catch up and check again: this member may not have applied the permission's grant yet.
    await context.access.prepareLinearizableRead(call, needs);
  }
}

/**
 * Proposes an operation. If applying it depends on stored values, first checks that those values are readable (see
 * ordered-values.ts).
 */
function prefetchRequiredValuesThenWrite(
  context: EtcdContext,
  call: ServerCall,
  operation: EtcdWriteCommand["operation"],
): Promise<Buffer | ChunkedMessage> {
  const { machine, access, queue } = context;
  const propose = (): Promise<Buffer | ChunkedMessage> =>
    commitWrite(context, call, { kind: "operation", operation });
  if (!dependsOnValueOrder(operation) && !hasIgnoreValuePutOnDamagedValue(machine, operation))
    return propose();
  return access
    .prepareLinearizableRead(call, () => permissionsNeededForOperation(operation, machine.store))
    .then(() => runStepsOnQueue(queue, call, prefetchRequiredValues(machine, operation)))
    .then(propose);
}

function executeTransaction(
  context: EtcdContext,
  call: ServerCall,
  request: Buffer,
  operation: TxnOperation,
): Promise<Buffer | ChunkedMessage> {
  const { machine, access } = context;
  throwIfTooManyScansCoverOneKey(operation, maxRangeScansCoveringOneKey(context.requestLimits));
  const needs = (): Iterable<RequiredPermission> => permissionsNeededForOperation(operation, machine.store);
  if (!isReadOnly(operation)) return prefetchRequiredValuesThenWrite(context, call, operation);
  const reader = callerToAuthorizeForReadOnlyTxn(context, call, operation);
  const isReady = isSerializable(operation)
    ? access.prepareSerializableRead(reader, needs)
    : access.prepareLinearizableRead(reader, needs);
  return isReady.then(
    () => {
      if (!isSerializable(operation)) requireNotStandby(context);
      return executeRead(context, call, operation, revisionOfRetriedRead(request));
    },
    (error: unknown) => {
      if (reader !== call || callerToAuthorizeForReadOnlyTxn(context, call, operation) === call) throw error;
      // While catching up, this member learned that authentication is enabled, and the anonymous client failed the
      // permission check. But this transaction has no keys, so it needs no login. Retry it as an internal call.
      return executeTransaction(context, call, request, operation);
    },
  );
}

/**
 * Returns the caller whose permissions are checked for a read-only transaction. This is normally `call`.
 *
 * As in etcd, a transaction without keys needs no login. But the permission check refuses anonymous clients, so for
 * them this returns an internal caller, which passes the check. A client that sends a token is checked as usual.
 */
function callerToAuthorizeForReadOnlyTxn(
  { authorizer, machine }: EtcdContext,
  call: ServerCall,
  operation: TxnOperation,
): StoreCaller {
  const isAnonymous = authorizer.isAuthEnabled && tokenOf(call) === null && authorizer.userOf(call) === "";
  if (!isAnonymous || permissionsNeededForOperation(operation, machine.store).next().done !== true)
    return call;
  return { connection: null, header: () => null, remainingMs: call.remainingMs, record: call.record };
}

function isReadOnly(operation: KvOperation): boolean {
  if (operation.kind !== "transaction") return operation.kind === "range";
  return operation.success.every(isReadOnly) && operation.failure.every(isReadOnly);
}

function handleRange(context: EtcdContext, operation: RangeOperation, call: ServerCall): ReturnType<Handler> {
  const { machine, access } = context;
  const needs = (): Iterable<RequiredPermission> => permissionsNeededForOperation(operation, machine.store);
  const respond = (): ReturnType<Handler> | null => answerRange(context, call, operation);
  return operation.serializable
    ? access.prepareSerializableRead(call, needs).then(respond)
    : access.runLinearizableRead(call, needs, respond);
}

function answerRange(
  context: EtcdContext,
  call: ServerCall,
  operation: RangeOperation,
): ReturnType<Handler> | null {
  const { machine, headerEncoder } = context;
  if (!operation.serializable) requireNotStandby(context);
  // Fast path for a single key, the most common range. Reading and encoding it in steps would add 2 µs.
  const found = operation.revision === 0 ? readSingleKey(machine.store, operation, machine.revision) : null;
  if (found === null || !found.versions.hasNoValueLongerThan(MAX_EAGER_ENCODE_BYTES))
    return executeRead(context, call, operation);
  try {
    // Reply synchronously. If the response were returned through a promise, it would be sent only after all other reads
    // of the same ReadIndex batch had run.
    call.reply(
      headerEncoder.encodeResponseWithWriter(found.revision, (out) => writeResponseFields(out, found)),
    );
  } catch (error) {
    if (error instanceof DamagedValueError) return executeRead(context, call, operation);
    throw error;
  }
  machine.store.operationCounts.rangeReads += 1;
  return null;
}

/** Returns whether a transaction may read stale state. As in etcd, that includes a transaction without operations. */
function isSerializable({ success, failure }: TxnOperation): boolean {
  return [...success, ...failure].every((operation) => operation.kind === "range" && operation.serializable);
}
