/**
 * Encodes large results in chunks, as the client reads them. The output equals that of kv/txn/result-codec.ts. Protobuf
 * puts a message's length before its content, so all sizes are computed first.
 */
import { bytesTag } from "../../base/protobuf/message-cursor.ts";
import { encodeMessage, MessageWriter } from "../../base/protobuf/message-writer.ts";
import { retryAfterRepair, type DamagedValue } from "../../engine/kv/damaged-values.ts";
import {
  encodeResult,
  listsOf,
  responseOpBytes,
  resultBytes,
  versionBytes,
  writeResponseOp,
  writeVersion,
} from "../../engine/kv/txn/result-codec.ts";
import type { Pace } from "../../engine/kv/steps.ts";
import type { VersionList } from "../../engine/kv/store/version-list.ts";
import { OPERATION } from "../../engine/kv/txn/transaction-codec.ts";
import type { OperationResult } from "../../engine/kv/txn/transaction.ts";
import {
  DELETE_RANGE_RESPONSE,
  HEADER,
  PUT_RESPONSE,
  RANGE_RESPONSE,
  RESPONSE_HEADER,
  TXN_RESPONSE,
} from "../../engine/kv/txn/etcd-fields.ts";
import { PAUSE, type LongMessage } from "../../net/grpc/server/server-call.ts";
import { borrowBuffer, returnBuffer } from "../../net/grpc/spare-buffers.ts";
import { REPAIR_PAUSE, waitOrThrow } from "./damaged-value.ts";

/** The maximum number of keys per chunk. Such a chunk takes well under a millisecond to encode. */
export const KEYS_PER_CHUNK = 1024;
const CHUNK_BYTES = 256 * 1024;

/** A chunk of at least this size is sent without being merged with others, which saves a copy. */
const LARGE_CHUNK_BYTES = 8192;

/** Responses up to this size are encoded at once, because that is cheaper than waiting for flow control. */
export const MAX_EAGER_ENCODE_BYTES = 8192;

/** Up to this many values are read without yielding, however slow the disk is. */
const MAX_KEYS_WITHOUT_YIELD = 16;

/** The number of key versions whose encoded size is computed before yielding to other work. */
const KEYS_PER_STEP = 8192;

/** Builds a response that starts with `header`; run it with `inTurns`. Keep the versions pinned until the last chunk is read. */
export function* responseInSteps(
  header: Buffer,
  result: OperationResult,
  pace: Pace,
): Generator<number | DamagedValue | void, Buffer | LongMessage, void> {
  const count = versionCount(result);
  const encoded = (): Buffer => Buffer.concat([header, encodeResult(result)]);
  // A response without key-value pairs is about as small as its request, so encode it at once.
  if (count === 0) return encoded();
  if (
    count <= MAX_KEYS_WITHOUT_YIELD &&
    resultBytes(result, MAX_EAGER_ENCODE_BYTES) <= MAX_EAGER_ENCODE_BYTES
  )
    return yield* retryAfterRepair(encoded);
  const lists = listsOf(result);
  for (const list of lists) yield* list.find();
  const body = yield* measure(result, pace);
  // Fail on known corruption before sending anything, because some clients ignore a status that arrives mid-message.
  for (const list of lists) yield* retryAfterRepair(() => list.throwIfDamaged());
  const { byteLength, pieces } = concatMessages([singleChunkMessage(header), body]);
  if (body.byteLength > MAX_EAGER_ENCODE_BYTES) return { byteLength, pieces: coalesceChunks(pieces) };
  const parts: Uint8Array[] = [];
  for (const chunk of pieces) {
    if (chunk === REPAIR_PAUSE) return yield* retryAfterRepair(encoded);
    if (chunk === PAUSE) yield count;
    else parts.push(chunk);
  }
  return Buffer.concat(parts);
}

export function versionCount(result: OperationResult): number {
  if (result.kind === "transaction") return result.results.reduce((sum, each) => sum + versionCount(each), 0);
  return (result.kind === "range" ? result.versions : result.former).length;
}

/** Returns a message that has `message` as its only field. */
export function asField(field: number, message: LongMessage): LongMessage {
  return {
    ...message,
    ...concatMessages([singleChunkMessage(startOfField(field, message.byteLength)), message]),
  };
}

export function singleChunkMessage(bytes: Buffer): LongMessage {
  return { byteLength: bytes.length, pieces: [bytes] };
}

function* measure(result: OperationResult, pace: Pace): Generator<number, LongMessage, void> {
  if (result.kind === "range") {
    const rest = encodeResult({ ...result, versions: result.versions.slice(0, 0) });
    return concatMessages([
      yield* measureList(RANGE_RESPONSE.kvs, result.versions, pace),
      singleChunkMessage(rest),
    ]);
  }
  if (result.kind !== "transaction") {
    const rest = encodeResult({ ...result, former: result.former.slice(0, 0) });
    const field = result.kind === "put" ? PUT_RESPONSE.prev_kv : DELETE_RANGE_RESPONSE.prev_kvs;
    return concatMessages([singleChunkMessage(rest), yield* measureList(field, result.former, pace)]);
  }
  const parts = [singleChunkMessage(encodeResult({ ...result, results: [] }))];
  const { results } = result;
  for (let at = 0; at < results.length; at++) {
    const { end, byteLength } = shortResults(results, at);
    if (end > at) {
      const write: WriteItem = (out, position) =>
        writeResponseOp(out, results[position] as OperationResult, false);
      parts.push({ byteLength, pieces: encodeChunks([{ start: at, end, bytes: byteLength }], write, pace) });
      at = end - 1;
      continue;
    }
    const each = results[at] as OperationResult;
    const header = encodeMessage([
      [RESPONSE_HEADER.revision, each.kind === "transaction" ? 0 : each.revision],
    ]);
    const response = concatMessages([
      asField(HEADER, singleChunkMessage(header)),
      yield* measure(each, pace),
    ]);
    parts.push(asField(TXN_RESPONSE.responses, asField(OPERATION[each.kind], response)));
  }
  return concatMessages(parts);
}

/** Finds the run of small results from `start` that fit in one chunk. A chunk per result would be ten times slower. */
function shortResults(
  results: readonly OperationResult[],
  start: number,
): { readonly end: number; readonly byteLength: number } {
  let [end, byteLength] = [start, 0];
  for (const limit = Math.min(results.length, start + KEYS_PER_CHUNK); end < limit; end++) {
    const result = results[end] as OperationResult;
    const bytes =
      versionCount(result) > MAX_KEYS_WITHOUT_YIELD
        ? Infinity
        : responseOpBytes(result, MAX_EAGER_ENCODE_BYTES);
    if (bytes > MAX_EAGER_ENCODE_BYTES || byteLength > CHUNK_BYTES) break;
    byteLength += bytes;
  }
  return { end, byteLength };
}

function* measureList(
  field: number,
  versions: VersionList,
  pace: Pace,
): Generator<number, LongMessage, void> {
  const pieces: ListChunk[] = [];
  let byteLength = 0;
  while ((pieces.at(-1)?.end ?? 0) < versions.length) {
    const start = pieces.at(-1)?.end ?? 0;
    const chunk = chunkFrom(versions, start);
    pieces.push(chunk);
    byteLength += chunk.bytes;
    if (chunk.end % KEYS_PER_STEP < chunk.end - start && chunk.end < versions.length) yield versions.length;
  }
  const write: WriteItem = (out, at) => writeVersion(out, field, versions.view(at), versions.shown);
  return { byteLength, pieces: encodeChunks(pieces, write, versions.shown === "all" ? pace : null) };
}

/** Encodes the item at `position`: a key-value pair of a range, or the result of one operation of a transaction. */
type WriteItem = (out: MessageWriter, position: number) => void;

/** A slice of a list that is encoded as one chunk. `end` is exclusive. */
interface ListChunk {
  readonly start: number;
  readonly end: number;
  readonly bytes: number;
}

function chunkFrom(versions: VersionList, start: number): ListChunk {
  const limit = Math.min(versions.length, start + KEYS_PER_CHUNK);
  let end = start;
  let bytes = 0;
  while (end < limit && bytes < CHUNK_BYTES) bytes += versionBytes(versions.view(end++), versions.shown);
  return { start, end, bytes };
}

/**
 * Encodes a list in chunks. A large chunk's buffer is reused when the next chunk is requested, because allocating would
 * take a tenth of a busy server's time. `pace` is null if no values are read.
 */
function* encodeChunks(
  pieces: readonly ListChunk[],
  write: WriteItem,
  pace: Pace | null,
): Generator<Uint8Array> {
  const out = new MessageWriter(0);
  for (const { start, end, bytes } of pieces) {
    const isReused = bytes >= LARGE_CHUNK_BYTES;
    const buffer = isReused ? borrowBuffer(bytes) : Buffer.allocUnsafe(bytes);
    out.moveTo(buffer, bytes);
    for (let left = end; left > start;) {
      const before = out.byteLength;
      try {
        write(out, left - 1);
        left -= 1;
      } catch (error) {
        out.cutTo(before);
        yield waitOrThrow(error);
      }
      if (pace?.isOverdue() === true) yield PAUSE;
    }
    yield buffer.subarray(0, bytes);
    if (isReused) returnBuffer(buffer);
  }
}

function concatMessages(parts: readonly LongMessage[]): LongMessage {
  function* pieces(): Generator<Uint8Array> {
    for (const part of parts) yield* part.pieces;
  }
  return { byteLength: parts.reduce((sum, { byteLength }) => sum + byteLength, 0), pieces: pieces() };
}

/** Merges small chunks, so that each does not become its own HTTP/2 frame. */
function* coalesceChunks(pieces: Iterable<Uint8Array>): Generator<Uint8Array> {
  const small: Uint8Array[] = [];
  let bytes = 0;
  for (const chunk of pieces) {
    if (chunk === PAUSE || chunk === REPAIR_PAUSE) {
      yield chunk;
      continue;
    }
    const isLarge = chunk.length >= LARGE_CHUNK_BYTES;
    if (!isLarge) {
      small.push(chunk);
      bytes += chunk.length;
    }
    if (bytes > 0 && (isLarge || bytes >= CHUNK_BYTES)) {
      yield Buffer.concat(small.splice(0));
      bytes = 0;
    }
    if (isLarge) yield chunk;
  }
  if (bytes > 0) yield Buffer.concat(small);
}

const writer = new MessageWriter();

function startOfField(field: number, byteLength: number): Buffer {
  writer.clear();
  writer.integer(byteLength);
  writer.integer(bytesTag(field));
  return writer.toBuffer(0);
}
