/**
 * Serves RangeStream by sending one Range request per chunk, all at the revision of the first response. The stream therefore
 * survives a leader change, and the frontend buffers only one chunk. As in etcd, a compaction beyond that revision ends
 * the stream. A range that is not sorted by key is read in one request.
 */
import { bytesTag, integerTag, MessageCursor } from "../base/protobuf/message-cursor.ts";
import { encodeMessage } from "../base/protobuf/message-writer.ts";
import {
  RESPONSE_HEADER_FIELD,
  KEY_VALUE_FIELDS,
  RANGE_REQUEST_FIELDS,
  RANGE_RESPONSE_FIELDS,
  RANGE_STREAM_RESPONSE_FIELDS,
} from "../engine/kv/txn/etcd-fields.ts";
import { frameMessage } from "../net/grpc/message.ts";
import type { GrpcMethodImplementation, ServerCall } from "../net/grpc/server/server-call.ts";
import { GrpcError, STATUS } from "../net/grpc/status.ts";
import { createStreamingMethod, type ServerStream } from "../net/grpc/server/streaming-method.ts";
import { revisionInResponseHeader } from "../api/etcd/header.ts";
import {
  RANGE_CHUNK_BYTES,
  FIRST_CHUNK_KEYS,
  MAX_CHUNK_KEYS,
  requireStreamable,
} from "../api/etcd/kv/range-stream.ts";
import { decodeRange } from "../engine/kv/txn/transaction-codec.ts";
import { decodeWithinLimits } from "../net/requests/request-cursor.ts";

/** Sends a RangeRequest. */
type RangeRequestSender = (request: Buffer, call: ServerCall) => Promise<Buffer>;

export function pagedRangeMethod(read: RangeRequestSender): GrpcMethodImplementation {
  return createStreamingMethod(async (stream) => {
    for await (const request of stream) return sendPages(read, stream, request);
    throw new GrpcError(STATUS.internal, "no request message");
  });
}

async function sendPages(read: RangeRequestSender, stream: ServerStream, request: Buffer): Promise<void> {
  const operation = requireStreamable(decodeWithinLimits(request, decodeRange));
  if (operation.sortBy !== "key") return readWholeRangeThenSendChunks(read, stream, request);
  let left = operation.limit > 0 ? operation.limit : Infinity;
  let [start, revision, maxKeys] = ["", operation.revision, FIRST_CHUNK_KEYS];
  let first: Page | null = null;
  for (;;) {
    // A call has only one reservation for responses, and finishing a chunk releases it. So wait until the previous
    // chunk has been sent. A reservation made any earlier would be released along with that chunk.
    await stream.waitUntilDrained();
    await stream.call.memory.waitForResponseMemory(RANGE_CHUNK_BYTES);
    // These fields are appended to the request. They override it, because protobuf uses a field's last occurrence.
    const changed = encodeMessage([
      [RANGE_REQUEST_FIELDS.key, start],
      [RANGE_REQUEST_FIELDS.limit, Math.min(maxKeys, left)],
      [RANGE_REQUEST_FIELDS.revision, revision],
    ]);
    const response = await read(Buffer.concat([request, changed]), stream.call);
    const page = parseRangePage(response);
    first ??= page;
    if (revision <= 0) revision = revisionInResponseHeader(response);
    left -= page.keyCount;
    const isLast = !page.more || left === 0;
    sendChunk(stream, page.encodedKeyValues, isLast ? { ...first, more: page.more } : null);
    if (isLast) return;
    start = `${page.lastKey}\0`;
    const fitting = Math.floor((page.keyCount * RANGE_CHUNK_BYTES) / response.length);
    maxKeys = Math.max(1, Math.min(2 * maxKeys, fitting, MAX_CHUNK_KEYS));
    // Keep only a copy of the header, so that the first response can be garbage collected.
    first = { ...first, header: Buffer.from(first.header), encodedKeyValues: [] };
  }
}

async function readWholeRangeThenSendChunks(
  read: RangeRequestSender,
  stream: ServerStream,
  request: Buffer,
): Promise<void> {
  await stream.call.memory.waitForResponseMemory(RANGE_CHUNK_BYTES);
  const page = parseRangePage(await read(request, stream.call));
  const fields: Buffer[] = [];
  let [bytes, maxKeys] = [0, FIRST_CHUNK_KEYS];
  for (const field of page.encodedKeyValues) {
    if (fields.length === maxKeys || (bytes > 0 && bytes + field.length > RANGE_CHUNK_BYTES)) {
      sendChunk(stream, fields.splice(0), null);
      [bytes, maxKeys] = [0, Math.min(2 * maxKeys, MAX_CHUNK_KEYS)];
      await stream.waitUntilDrained();
    }
    fields.push(field);
    bytes += field.length;
  }
  sendChunk(stream, fields, page);
}

/** Sends one chunk. For the final chunk, `last` supplies the header, `more` and `count`. */
function sendChunk({ call }: ServerStream, fields: readonly Buffer[], last: Page | null): void {
  const end = encodeMessage([
    [RANGE_RESPONSE_FIELDS.more, Number(last?.more ?? false)],
    [RANGE_RESPONSE_FIELDS.count, last?.totalKeysInRange ?? 0],
  ]);
  const chunk = Buffer.concat(last === null ? fields : [last.header, ...fields, end]);
  call.send(frameMessage(encodeMessage([[RANGE_STREAM_RESPONSE_FIELDS.range_response, chunk]])));
}

/** A partly decoded RangeResponse. `header` and `encodedKeyValues` stay encoded, including their protobuf tags. */
interface Page {
  readonly header: Buffer;
  readonly encodedKeyValues: readonly Buffer[];
  readonly keyCount: number;
  readonly lastKey: string;
  readonly more: boolean;
  readonly totalKeysInRange: number;
}

function parseRangePage(response: Buffer): Page {
  const cursor = new MessageCursor(response);
  const fields: Buffer[] = [];
  let header: Buffer = Buffer.alloc(0);
  let last: MessageCursor | null = null;
  let [more, count] = [false, 0];
  for (let at = 0, tag = cursor.nextTag(); tag !== null; at = cursor.offset, tag = cursor.nextTag()) {
    if (tag === integerTag(RANGE_RESPONSE_FIELDS.more)) more = cursor.readInteger() !== 0;
    else if (tag === integerTag(RANGE_RESPONSE_FIELDS.count)) count = cursor.readInteger();
    else if (tag === bytesTag(RANGE_RESPONSE_FIELDS.kvs)) {
      last = cursor.readMessage();
      fields.push(response.subarray(at, cursor.offset));
    } else {
      cursor.skip(tag & 7);
      if (tag === bytesTag(RESPONSE_HEADER_FIELD)) header = response.subarray(at, cursor.offset);
    }
  }
  const lastKey = last?.seekToTag(bytesTag(KEY_VALUE_FIELDS.key)) === true ? last.readByteString() : "";
  return {
    header,
    encodedKeyValues: fields,
    keyCount: fields.length,
    lastKey,
    more,
    totalKeysInRange: count,
  };
}
