/**
 * Serves RangeStream with one Range for each chunk, all at the revision of the first. So the stream outlives a leader, and the
 * frontend holds one chunk at a time. As in etcd, a compaction beyond that revision ends the stream.
 */
import { bytesTag, integerTag, MessageCursor } from "../base/message-cursor.ts";
import { encodeMessage } from "../base/message-writer.ts";
import { frameMessage } from "../net/grpc/message.ts";
import type { Method, ServerCall } from "../net/grpc/server-call.ts";
import { GrpcError, STATUS } from "../net/grpc/status.ts";
import { streaming, type ServerStream } from "../net/grpc/streaming-method.ts";
import { revisionOf } from "../api/etcd/header.ts";
import {
  CHUNK_BYTES,
  decodeStreamedRange,
  FIRST_CHUNK_KEYS,
  MAX_CHUNK_KEYS,
} from "../api/etcd/range-stream.ts";

/** Sends a RangeRequest. */
type ReadRange = (request: Buffer, call: ServerCall) => Promise<Buffer>;

/** Sets `sort_target` to KEY. `encodeMessage` would leave out the 0. */
const BY_KEY = Buffer.from([integerTag(6), 0]);

export function pagedRange(read: ReadRange): Method {
  return streaming(async (stream) => {
    for await (const request of stream) return sendPages(read, stream, request);
    throw new GrpcError(STATUS.internal, "no request message");
  });
}

async function sendPages(read: ReadRange, stream: ServerStream, request: Buffer): Promise<void> {
  const operation = decodeStreamedRange(request);
  let left = operation.limit > 0 ? operation.limit : Infinity;
  let [start, revision, maxKeys] = ["", operation.revision, FIRST_CHUNK_KEYS];
  let first: Page | null = null;
  for (;;) {
    await stream.call.roomForAnswer(CHUNK_BYTES);
    await stream.room();
    // Of a field that occurs twice, the last one counts.
    const changed = encodeMessage([
      [1, start],
      [3, Math.min(maxKeys, left)],
      [4, revision],
    ]);
    const response = await read(Buffer.concat([request, changed, BY_KEY]), stream.call);
    const page = pageOf(response);
    first ??= page;
    if (revision <= 0) revision = revisionOf(response);
    left -= page.keys;
    const isLast = !page.more || left === 0;
    const end = encodeMessage([
      [3, Number(page.more)],
      [4, first.count],
    ]);
    const chunk = Buffer.concat(isLast ? [first.header, ...page.fields, end] : page.fields);
    stream.call.send(frameMessage(encodeMessage([[1, chunk]])));
    if (isLast) return;
    start = `${page.lastKey}\0`;
    const fitting = Math.floor((page.keys * CHUNK_BYTES) / response.length);
    maxKeys = Math.max(1, Math.min(2 * maxKeys, fitting, MAX_CHUNK_KEYS));
    // A copy of the header only, so that the first response is not kept.
    first = { ...first, header: Buffer.from(first.header), fields: [] };
  }
}

/** A RangeResponse. `header` and `fields`, which are its keys, have their tags. */
interface Page {
  readonly header: Buffer;
  readonly fields: readonly Buffer[];
  readonly keys: number;
  readonly lastKey: string;
  readonly more: boolean;
  readonly count: number;
}

function pageOf(response: Buffer): Page {
  const cursor = new MessageCursor(response);
  const fields: Buffer[] = [];
  let header: Buffer = Buffer.alloc(0);
  let last: MessageCursor | null = null;
  let [more, count] = [false, 0];
  for (let at = 0, tag = cursor.nextTag(); tag !== null; at = cursor.at, tag = cursor.nextTag()) {
    if (tag === integerTag(3)) more = cursor.integer() !== 0;
    else if (tag === integerTag(4)) count = cursor.integer();
    else if (tag === bytesTag(2)) {
      last = cursor.message();
      fields.push(response.subarray(at, cursor.at));
    } else {
      cursor.skip(tag & 7);
      if (tag === bytesTag(1)) header = response.subarray(at, cursor.at);
    }
  }
  const lastKey = last?.find(bytesTag(1)) === true ? last.byteString() : "";
  return { header, fields, keys: fields.length, lastKey, more, count };
}
