/**
 * Encodes a large result one chunk at a time, only as fast as the client reads. The output equals that of
 * kv/txn/result-codec.ts. Protobuf puts a message's length before its content, so all sizes are computed first.
 */
import { memoryShares } from "../../base/process/memory-shares.ts";
import { bytesTag } from "../../base/protobuf/message-cursor.ts";
import { encodeMessage, MessageWriter } from "../../base/protobuf/message-writer.ts";
import { retryAfterRepair } from "../../engine/kv/damaged-values.ts";
import {
  encodeResult,
  keyVersionListsIn,
  encodedResponseOpSize,
  encodedResultSize,
  keyValueFieldSize,
  writeResponseOp,
  writeKeyValueField,
} from "../../engine/kv/txn/result-codec.ts";
import type { Steps, WorkBudget } from "../../engine/kv/steps.ts";
import {
  ColdValueError,
  NonBlockingReads,
  readWithoutBlocking,
  VALUES_TO_FETCH_AHEAD,
} from "../../engine/kv/cold-values.ts";
import type { VersionList } from "../../engine/kv/store/version-list.ts";
import { REQUEST_OP_FIELDS } from "../../engine/kv/txn/transaction-codec.ts";
import type { OperationResult } from "../../engine/kv/txn/transaction.ts";
import {
  DELETE_RANGE_RESPONSE_FIELDS,
  RESPONSE_HEADER_FIELD,
  PUT_RESPONSE_FIELDS,
  RANGE_RESPONSE_FIELDS,
  RESPONSE_HEADER_FIELDS,
  TXN_RESPONSE_FIELDS,
} from "../../engine/kv/txn/etcd-fields.ts";
import { PendingChunk } from "../../net/grpc/pending-chunk.ts";
import { CHUNK_NOT_READY_YET, type ChunkedMessage } from "../../net/grpc/server/server-call.ts";
import { borrowBuffer, handOverAsChunk } from "../../net/grpc/spare-buffers.ts";
import { EMPTY_CHUNK_WHILE_REPAIRING, emptyChunkIfRepairingElseThrow } from "./damaged-value.ts";

/** The maximum number of keys per chunk. Such a chunk takes well under a millisecond to encode. */
export const KEYS_PER_CHUNK = 1024;

/** A chunk of at least this size is sent without being merged with others, which saves a copy. */
export const MIN_CHUNK_BYTES_TO_SEND_ALONE = 8192;

/** Responses up to this size are encoded at once, because that is cheaper than waiting for flow control. */
export const MAX_EAGER_ENCODE_BYTES = 8192;

/** Up to this many values are encoded in one step, unless one of them is cold. */
const MAX_KEYS_WITHOUT_YIELD = 16;

/** The number of key versions whose encoded size is computed before yielding to other work. */
const KEYS_PER_STEP = 8192;

/**
 * Builds a response that starts with `header`. The caller must keep
 * the result's revision pinned until the last chunk has been sent.
 */
export function* buildResponseInSteps(
  header: Buffer,
  result: OperationResult,
  pace: WorkBudget,
): Steps<Buffer | ChunkedMessage> {
  const count = returnedKeyCount(result);
  const encoded = (): Buffer => Buffer.concat([header, encodeResult(result)]);
  // A response without key-value pairs is about as small as its request, so encode it at once.
  if (count === 0) return encoded();
  if (
    count <= MAX_KEYS_WITHOUT_YIELD &&
    encodedResultSize(result, MAX_EAGER_ENCODE_BYTES) <= MAX_EAGER_ENCODE_BYTES
  )
    return yield* readWithoutBlocking(encoded);
  const lists = keyVersionListsIn(result);
  for (const list of lists) yield* list.materialize();
  const body = yield* resultToChunkedMessage(result, pace);
  // Report known damage before sending anything. Some clients ignore an error status once they have received part of a
  // message.
  for (const list of lists) yield* retryAfterRepair(() => list.throwIfDamaged());
  const { byteLength, chunks } = concatMessages([singleChunkMessage(header), body]);
  if (body.byteLength > MAX_EAGER_ENCODE_BYTES) return { byteLength, chunks: coalesceChunks(chunks) };
  const parts: Uint8Array[] = [];
  for (const chunk of chunks) {
    if (chunk === EMPTY_CHUNK_WHILE_REPAIRING) return yield* readWithoutBlocking(encoded);
    if (chunk === CHUNK_NOT_READY_YET) yield;
    else if (chunk instanceof PendingChunk && chunk.source instanceof ColdValueError) yield chunk.source;
    else parts.push(chunk);
  }
  return Buffer.concat(parts);
}

export function returnedKeyCount(result: OperationResult): number {
  if (result.kind === "transaction")
    return result.results.reduce((sum, each) => sum + returnedKeyCount(each), 0);
  return (result.kind === "range" ? result.versions : result.previousVersions).length;
}

/** Nests `message` in an outer protobuf message, as field number `field`. */
export function wrapInProtobufField(field: number, message: ChunkedMessage): ChunkedMessage {
  return {
    ...message,
    ...concatMessages([singleChunkMessage(encodeTagAndLength(field, message.byteLength)), message]),
  };
}

export function singleChunkMessage(bytes: Buffer): ChunkedMessage {
  return { byteLength: bytes.length, chunks: [bytes] };
}

function* resultToChunkedMessage(result: OperationResult, pace: WorkBudget): Steps<ChunkedMessage> {
  if (result.kind === "range") {
    const rest = encodeResult({ ...result, versions: result.versions.slice(0, 0) });
    return concatMessages([
      yield* versionsToChunkedMessage(RANGE_RESPONSE_FIELDS.kvs, result.versions, pace),
      singleChunkMessage(rest),
    ]);
  }
  if (result.kind !== "transaction") {
    const rest = encodeResult({ ...result, previousVersions: result.previousVersions.slice(0, 0) });
    const field = result.kind === "put" ? PUT_RESPONSE_FIELDS.prev_kv : DELETE_RANGE_RESPONSE_FIELDS.prev_kvs;
    return concatMessages([
      singleChunkMessage(rest),
      yield* versionsToChunkedMessage(field, result.previousVersions, pace),
    ]);
  }
  const parts = [singleChunkMessage(encodeResult({ ...result, results: [] }))];
  const { results } = result;
  for (let at = 0; at < results.length; at++) {
    const { end, byteLength } = findResultsThatFitOneChunk(results, at);
    if (end > at) {
      const write: ItemEncoder = (out, position) =>
        writeResponseOp(out, results[position] as OperationResult, false);
      parts.push({
        byteLength,
        chunks: encodeChunks([{ startIndex: at, endIndex: end, bytes: byteLength }], write, pace),
      });
      at = end - 1;
      continue;
    }
    const each = results[at] as OperationResult;
    const header = encodeMessage([
      [RESPONSE_HEADER_FIELDS.revision, each.kind === "transaction" ? 0 : each.revision],
    ]);
    const response = concatMessages([
      wrapInProtobufField(RESPONSE_HEADER_FIELD, singleChunkMessage(header)),
      yield* resultToChunkedMessage(each, pace),
    ]);
    parts.push(
      wrapInProtobufField(
        TXN_RESPONSE_FIELDS.responses,
        wrapInProtobufField(REQUEST_OP_FIELDS[each.kind], response),
      ),
    );
  }
  return concatMessages(parts);
}

/**
 * Finds how many consecutive small results, beginning at `start`, fit in one chunk. Encoding one chunk per result would
 * be ten times slower.
 */
function findResultsThatFitOneChunk(
  results: readonly OperationResult[],
  start: number,
): { readonly end: number; readonly byteLength: number } {
  const { answerChunkBytes } = memoryShares.get();
  let [end, byteLength] = [start, 0];
  for (const limit = Math.min(results.length, start + KEYS_PER_CHUNK); end < limit; end++) {
    const result = results[end] as OperationResult;
    const bytes =
      returnedKeyCount(result) > MAX_KEYS_WITHOUT_YIELD
        ? Infinity
        : encodedResponseOpSize(result, MAX_EAGER_ENCODE_BYTES);
    if (bytes > MAX_EAGER_ENCODE_BYTES || byteLength > answerChunkBytes) break;
    byteLength += bytes;
  }
  return { end, byteLength };
}

function* versionsToChunkedMessage(
  field: number,
  versions: VersionList,
  pace: WorkBudget,
): Steps<ChunkedMessage> {
  const chunks: ChunkBounds[] = [];
  let byteLength = 0;
  while ((chunks.at(-1)?.endIndex ?? 0) < versions.length) {
    const start = chunks.at(-1)?.endIndex ?? 0;
    const chunk = nextChunkBounds(versions, start);
    chunks.push(chunk);
    byteLength += chunk.bytes;
    if (chunk.endIndex % KEYS_PER_STEP < chunk.endIndex - start && chunk.endIndex < versions.length) yield;
  }
  const write: ItemEncoder = (out, at) =>
    writeKeyValueField(out, field, versions.keyVersionViewAt(at), versions.includedFields);
  // A chunk is encoded backwards.
  const fetchAhead = (at: number): void => versions.fetchValuesAhead(at - VALUES_TO_FETCH_AHEAD, at);
  return {
    byteLength,
    chunks: encodeChunks(chunks, write, versions.includedFields === "all" ? pace : null, fetchAhead),
  };
}

/** Encodes the item at `position`: a key-value pair of a range, or the result of one operation of a transaction. */
type ItemEncoder = (out: MessageWriter, position: number) => void;

/** A slice of a list that is encoded as one chunk. `endIndex` is exclusive. */
interface ChunkBounds {
  readonly startIndex: number;
  readonly endIndex: number;
  readonly bytes: number;
}

function nextChunkBounds(versions: VersionList, start: number): ChunkBounds {
  const limit = Math.min(versions.length, start + KEYS_PER_CHUNK);
  const { answerChunkBytes } = memoryShares.get();
  let end = start;
  let bytes = 0;
  while (end < limit && bytes < answerChunkBytes)
    bytes += keyValueFieldSize(versions.keyVersionViewAt(end++), versions.includedFields);
  return { startIndex: start, endIndex: end, bytes };
}

/**
 * Encodes a list in chunks. The buffer of a large chunk is reused once the chunk is sent. Allocating new buffers would
 * cost a busy server a tenth of its time. `pace` decides when to yield to other work, and is null if the response omits
 * the keys' values. `fetchAhead` gets the position of a cold value.
 */
function* encodeChunks(
  chunks: readonly ChunkBounds[],
  write: ItemEncoder,
  pace: WorkBudget | null,
  fetchAhead?: (position: number) => void,
): Generator<Uint8Array> {
  const reads = new NonBlockingReads();
  const out = new MessageWriter(0);
  for (const { startIndex, endIndex, bytes } of chunks) {
    const isReused = bytes >= MIN_CHUNK_BYTES_TO_SEND_ALONE;
    const buffer = isReused ? borrowBuffer(bytes) : Buffer.allocUnsafe(bytes);
    out.setOutputBuffer(buffer, bytes);
    for (let left = endIndex; left > startIndex;) {
      const before = out.byteLength;
      try {
        reads.run(write, out, left - 1);
        left -= 1;
      } catch (error) {
        out.truncateTo(before);
        if (error instanceof ColdValueError && fetchAhead !== undefined)
          error.withFetchAhead(fetchAhead.bind(null, left - 1));
        yield error instanceof ColdValueError
          ? new PendingChunk(error)
          : emptyChunkIfRepairingElseThrow(error);
      }
      if (pace?.shouldYield() === true) yield CHUNK_NOT_READY_YET;
    }
    yield isReused ? handOverAsChunk(buffer, bytes) : buffer;
  }
}

function concatMessages(parts: readonly ChunkedMessage[]): ChunkedMessage {
  function* chunks(): Generator<Uint8Array> {
    for (const part of parts) yield* part.chunks;
  }
  return { byteLength: parts.reduce((sum, { byteLength }) => sum + byteLength, 0), chunks: chunks() };
}

/** Returns whether a chunk has no data, and only asks the sender to wait. */
export function isPause(chunk: Uint8Array): boolean {
  return (
    chunk === CHUNK_NOT_READY_YET || chunk === EMPTY_CHUNK_WHILE_REPAIRING || chunk instanceof PendingChunk
  );
}

/** Merges small chunks, so that each does not become its own HTTP/2 frame. */
function* coalesceChunks(chunks: Iterable<Uint8Array>): Generator<Uint8Array> {
  const { answerChunkBytes } = memoryShares.get();
  const small: Uint8Array[] = [];
  let bytes = 0;
  for (const chunk of chunks) {
    if (isPause(chunk)) {
      yield chunk;
      continue;
    }
    const isLarge = chunk.length >= MIN_CHUNK_BYTES_TO_SEND_ALONE;
    if (!isLarge) {
      small.push(chunk);
      bytes += chunk.length;
    }
    if (bytes > 0 && (isLarge || bytes >= answerChunkBytes)) {
      yield Buffer.concat(small.splice(0));
      bytes = 0;
    }
    if (isLarge) yield chunk;
  }
  if (bytes > 0) yield Buffer.concat(small);
}

const writer = new MessageWriter();

function encodeTagAndLength(field: number, byteLength: number): Buffer {
  writer.clear();
  writer.writeInteger(byteLength);
  writer.writeInteger(bytesTag(field));
  return writer.toBuffer(0);
}
