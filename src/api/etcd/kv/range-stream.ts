/**
 * etcd's RangeStream call, which returns the keys of a range at one revision, in chunks. Only the last chunk has the
 * header, `more` and `count`.
 */
import { BYTES_PER_RESULT_KEY } from "../../../engine/kv/commands/admission.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import type { KeyRange } from "../../../engine/kv/key-range.ts";
import { readRange, revisionRefusal } from "../../../engine/kv/txn/range-read.ts";
import type { WorkBudget, Steps } from "../../../engine/kv/steps.ts";
import type { StoreReader, VersionId } from "../../../engine/kv/store/store-reader.ts";
import { VersionList } from "../../../engine/kv/store/version-list.ts";
import type { RangeOperation, RangeResult } from "../../../engine/kv/txn/transaction.ts";
import { ExpiringRevisionPin } from "../../../engine/watch/client-pin.ts";
import { RANGE_STREAM_RESPONSE_FIELDS } from "../../../engine/kv/txn/etcd-fields.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";
import type { ServerStream } from "../../../net/grpc/server/streaming-method.ts";
import { etcdError, ETCD_TEXT_BY_REFUSAL } from "../../../net/wire/etcd-errors.ts";
import { runStepsOnQueue, failChunksOncePinExpires } from "../long-range.ts";
import { wrapInProtobufField, buildResponseInSteps, singleChunkMessage } from "../long-result.ts";
import { type EtcdContext, requireNotStandby } from "../context.ts";
import { RPC } from "../../../net/methods.ts";
import { type ServedMethod, serveStream } from "../../calls/pipeline.ts";
import {
  type RequiredPermission,
  permissionsNeededForOperation,
} from "../../../engine/kv/auth/required-permissions.ts";
import { sizeOfRead, slotForRead } from "./read-size.ts";
import { revisionOfRepeatedStream, STREAM_REVISION_HEADER } from "./repeated-read.ts";
import { isFromFrontend } from "../locks/queue.ts";

/** As in etcd, the first chunk has ten keys, and the number doubles with each further chunk. */
const FIRST_CHUNK_KEYS = 10;
const MAX_CHUNK_KEYS = 2048;
/** The maximum size of the keys and values in a chunk. A single larger key-value pair gets a chunk of its own. */
const RANGE_CHUNK_BYTES = 1024 * 1024;

/** Throws GrpcError if the request uses an option that RangeStream does not support. */
function requireStreamable(operation: RangeOperation): RangeOperation {
  const { order, sortBy, minModRevision, maxModRevision, minCreateRevision, maxCreateRevision } = operation;
  if (order === "descending" || (order === "ascending" && sortBy !== "key"))
    throw new GrpcError(STATUS.unimplemented, "RangeStream does not support custom sort orders");
  if ([minModRevision, maxModRevision, minCreateRevision, maxCreateRevision].some((bound) => bound !== 0))
    throw new GrpcError(STATUS.unimplemented, "RangeStream does not support revision filters");
  return operation;
}

export function createRangeStreamMethod(context: EtcdContext): ServedMethod {
  const { machine, access, clock, headerEncoder } = context;
  return serveStream(context, RPC.KV.RangeStream, async (request, stream) => {
    const { call } = stream;
    const operation = requireStreamable(request);
    const needs = (): Iterable<RequiredPermission> => permissionsNeededForOperation(operation, machine.store);
    await (operation.serializable
      ? access.prepareSerializableRead(call, needs)
      : access.prepareLinearizableRead(call, needs));
    if (!operation.serializable) requireNotStandby(context);
    const present = revisionOfRepeatedStream(call) ?? machine.revision;
    const revision = operation.revision > 0 ? operation.revision : present;
    const refusal = revisionRefusal(machine.store, revision);
    if (refusal !== null) throw etcdError(ETCD_TEXT_BY_REFUSAL[refusal]);
    if (isFromFrontend(call)) call.sendHeaders([[STREAM_REVISION_HEADER, `${present}`]]);
    const header = headerEncoder.encodeHeaderField(present);
    const pin = new ExpiringRevisionPin(machine, clock, revision);
    const send = operation.sortBy === "key" ? sendChunks : sendRangeSortedByNonKeyField;
    return send(context, stream, { ...operation, revision }, pin, header).finally(() => pin.release());
  });
}

async function sendChunks(
  { queue }: EtcdContext,
  stream: ServerStream,
  { range, revision, limit, keysOnly, countOnly }: RangeOperation,
  pin: ExpiringRevisionPin,
  header: Buffer,
): Promise<void> {
  const { store } = pin;
  const { call } = stream;
  const pace = store.newWorkBudget();
  const maxCount = countOnly ? 0 : limit > 0 ? limit : Infinity;
  let rest: KeyRange | null = range;
  let sent = 0;
  function* sendChunk(from: KeyRange, maxKeys: number): Steps<KeyRange | null> {
    const { ids, next } = yield* collectNextChunk(
      store,
      from,
      revision,
      Math.min(maxKeys, maxCount - sent),
      keysOnly,
      pace,
    );
    sent += ids.length;
    const isLast = next === null || sent === maxCount;
    const unsent = isLast && next !== null ? yield* store.countKeysAt(next, revision, pace) : 0;
    yield* sendChunkResponse(stream, isLast ? header : null, pin, {
      kind: "range",
      revision,
      versions: new VersionList(store, ids, keysOnly ? "keys" : "all"),
      more: unsent > 0 && !countOnly,
      count: isLast ? sent + unsent : 0,
    });
    return isLast ? null : next;
  }
  for (let maxKeys = FIRST_CHUNK_KEYS; rest !== null; maxKeys = Math.min(2 * maxKeys, MAX_CHUNK_KEYS)) {
    const slot = slotForRead({ keys: maxKeys, sortBytes: 0 });
    if (slot !== null) await call.memory.enterGate(slot);
    if (!queue.canRunNow) await queue.run(() => {}, call.connection);
    rest = await runStepsOnQueue(queue, call, sendChunk(rest, maxKeys), pin);
    await stream.waitUntilDrained();
    call.memory.leaveGate();
  }
}

/**
 * Reads and sorts the whole range before it sends the first chunk. Only a request with a `sort_target` other than KEY
 * and the `sort_order` NONE gets here. As in Range, that means ascending order.
 */
async function sendRangeSortedByNonKeyField(
  { queue }: EtcdContext,
  stream: ServerStream,
  operation: RangeOperation,
  pin: ExpiringRevisionPin,
  header: Buffer,
): Promise<void> {
  const { store } = pin;
  const slot = slotForRead(sizeOfRead(store, operation, operation.revision));
  if (slot !== null) await stream.call.memory.enterGate(slot);
  const reading = readRange(store, operation, store.revision, store.newWorkBudget());
  const result = await runStepsOnQueue(queue, stream.call, reading, pin);
  const { versions } = result;
  stream.call.memory.keepInsideGate(BYTES_PER_RESULT_KEY * versions.length);
  let end = 0;
  function* sendChunk(maxKeys: number): Steps<boolean> {
    const start = end;
    for (let bytes = 0; end < Math.min(versions.length, start + maxKeys); end++) {
      const { key, valueLength } = versions.at(end);
      bytes += key.length + (operation.keysOnly ? 0 : valueLength);
      if (end > start && bytes > RANGE_CHUNK_BYTES) break;
    }
    const isLast = end === versions.length;
    const chunk = { ...result, versions: versions.slice(start, end) };
    yield* sendChunkResponse(
      stream,
      isLast ? header : null,
      pin,
      isLast ? chunk : { ...chunk, more: false, count: 0 },
    );
    return isLast;
  }
  for (let maxKeys = FIRST_CHUNK_KEYS; ; maxKeys = Math.min(2 * maxKeys, MAX_CHUNK_KEYS)) {
    await queue.run(() => {}, stream.call.connection);
    const isLast = await runStepsOnQueue(queue, stream.call, sendChunk(maxKeys), pin);
    // A chunk's values are read from the store while the chunk is sent, so they need the pin. The caller releases the
    // pin when this function returns. So even the last chunk must be sent completely before the return.
    await stream.waitUntilDrained();
    if (isLast) return;
  }
}

function* sendChunkResponse(
  { call }: ServerStream,
  header: Buffer | null,
  pin: ExpiringRevisionPin,
  chunk: RangeResult,
): Steps<void> {
  const response = yield* buildResponseInSteps(header ?? Buffer.alloc(0), chunk, pin.store.newWorkBudget());
  call.sendChunked(
    failChunksOncePinExpires(
      wrapInProtobufField(
        RANGE_STREAM_RESPONSE_FIELDS.range_response,
        "chunks" in response ? response : singleChunkMessage(response),
      ),
      pin,
    ),
  );
}

/** Returns the key versions for one chunk, and in `next` the rest of the range (null if nothing remains). */
function* collectNextChunk(
  store: StoreReader,
  range: KeyRange,
  revision: Revision,
  maxKeys: number,
  keysOnly: boolean,
  pace: WorkBudget,
): Steps<{ readonly ids: readonly VersionId[]; readonly next: KeyRange | null }> {
  const ids: VersionId[] = [];
  let next: KeyRange | null = null;
  let bytes = 0;
  yield* store.visitKeysAt(range, revision, false, pace, (id) => {
    bytes += store.numericField(id, "keyLength") + (keysOnly ? 0 : store.numericField(id, "valueLength"));
    if (ids.length < maxKeys && (ids.length === 0 || bytes <= RANGE_CHUNK_BYTES)) return ids.push(id) > 0;
    next = { start: store.keyOf(id), end: range.end };
    return false;
  });
  return { ids, next };
}
