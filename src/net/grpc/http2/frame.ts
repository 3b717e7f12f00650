/**
 * HTTP/2 frames (RFC 9113 §4.1 and §6):
 *
 *   byte 0        3      4       5           9
 *        | length | type | flags | stream id | payload, `length` bytes |
 */

export const FRAME_HEADER_BYTES = 9;

/** The frame payload size that every endpoint must accept. RaftKV never advertises a larger one. */
export const DEFAULT_MAX_FRAME_BYTES = 16_384;

export const FRAME_TYPE = {
  data: 0,
  headers: 1,
  priority: 2,
  resetStream: 3,
  settings: 4,
  pushPromise: 5,
  ping: 6,
  goAway: 7,
  windowUpdate: 8,
  continuation: 9,
} as const;

/** `endStream` is for DATA and HEADERS, `ack` for SETTINGS and PING. */
export const FLAG = { endStream: 0x1, ack: 0x1, endHeaders: 0x4, padded: 0x8, priority: 0x20 } as const;

/** HTTP/2 error codes (RFC 9113 §7). */
export const ERROR_CODE = {
  none: 0,
  protocol: 1,
  internal: 2,
  flowControl: 3,
  settingsTimeout: 4,
  streamClosed: 5,
  frameSize: 6,
  refusedStream: 7,
  cancel: 8,
  compression: 9,
  connect: 10,
  enhanceYourCalm: 11,
  inadequateSecurity: 12,
  http11Required: 13,
} as const;

/** The peer broke a rule that concerns the whole connection: the connection is closed with this code. */
export class ConnectionError extends Error {
  override readonly name = "ConnectionError";
  readonly code: number;

  constructor(code: number, message: string) {
    super(message);
    this.code = code;
  }
}

/** The peer broke a rule that concerns one stream: the stream is reset with this code. */
export class StreamError extends Error {
  override readonly name = "StreamError";
  readonly code: number;

  constructor(code: number, message: string) {
    super(message);
    this.code = code;
  }
}

/** A received frame. Its payload is `bytes[start..end)`, where `bytes` is usually the socket's read buffer. */
export class Frame {
  readonly type: number;
  readonly flags: number;
  /** The stream id, or 0 for a frame that concerns the whole connection. */
  readonly streamId: number;
  readonly bytes: Buffer;
  readonly payloadStart: number;
  readonly payloadEnd: number;

  constructor(type: number, flags: number, streamId: number, bytes: Buffer, start: number, end: number) {
    this.type = type;
    this.flags = flags;
    this.streamId = streamId;
    this.bytes = bytes;
    this.payloadStart = start;
    this.payloadEnd = end;
  }

  get payloadLength(): number {
    return this.payloadEnd - this.payloadStart;
  }

  /** A view of the payload. Hot paths use `start` and `end` instead, because a view costs as much as parsing the frame. */
  get payload(): Buffer {
    return this.bytes.subarray(this.payloadStart, this.payloadEnd);
  }

  /** Returns the same frame with another payload. */
  withPayload(bytes: Buffer, start = 0, end = bytes.length): Frame {
    return new Frame(this.type, this.flags, this.streamId, bytes, start, end);
  }
}

export function hasFlag({ flags }: Frame, flag: number): boolean {
  return (flags & flag) !== 0;
}

/** The frame types that require a non-zero stream id. */
const STREAM_FRAME_TYPES: ReadonlySet<number> = new Set([
  FRAME_TYPE.data,
  FRAME_TYPE.headers,
  FRAME_TYPE.priority,
  FRAME_TYPE.resetStream,
  FRAME_TYPE.continuation,
]);
const CONNECTION_FRAME_TYPES: ReadonlySet<number> = new Set([
  FRAME_TYPE.settings,
  FRAME_TYPE.ping,
  FRAME_TYPE.goAway,
]);

const PRIORITY_FIELDS_SIZE_BYTES = 5;

/** The payload size of each fixed-size frame type. */
const FIXED_PAYLOAD_SIZES: ReadonlyMap<number, number> = new Map([
  [FRAME_TYPE.priority, PRIORITY_FIELDS_SIZE_BYTES],
  [FRAME_TYPE.resetStream, 4],
  [FRAME_TYPE.ping, 8],
  [FRAME_TYPE.windowUpdate, 4],
]);

/** Throws ConnectionError if a frame of this type cannot have this stream id or payload size (RFC 9113 §6). */
export function checkFrame({ type, streamId, payloadLength }: Frame): void {
  if (streamId === 0 ? STREAM_FRAME_TYPES.has(type) : CONNECTION_FRAME_TYPES.has(type)) {
    throw new ConnectionError(ERROR_CODE.protocol, `frame type ${type} on stream ${streamId}`);
  }
  if (payloadLength !== (FIXED_PAYLOAD_SIZES.get(type) ?? payloadLength)) {
    throw new ConnectionError(ERROR_CODE.frameSize, `frame type ${type} with ${payloadLength} bytes`);
  }
}

/**
 * Returns a DATA or HEADERS frame without its padding.
 * Layout: pad length (1 byte), content, padding.
 */
export function withoutFramePadding(frame: Frame): Frame {
  if (!hasFlag(frame, FLAG.padded)) return frame;
  const { bytes, payloadStart, payloadEnd, payloadLength } = frame;
  const padding = payloadLength === 0 ? 0 : (bytes[payloadStart] ?? 0);
  if (padding >= payloadLength) throw new ConnectionError(ERROR_CODE.protocol, "more padding than payload");
  return frame.withPayload(bytes, payloadStart + 1, payloadEnd - padding);
}

/** Strips the padding and the priority fields from a HEADERS frame, so that its payload is only the header block. */
export function withoutPriority(frame: Frame): Frame {
  const content = withoutFramePadding(frame);
  if (!hasFlag(frame, FLAG.priority)) return content;
  checkPriority(content);
  return content.withPayload(
    content.bytes,
    content.payloadStart + PRIORITY_FIELDS_SIZE_BYTES,
    content.payloadEnd,
  );
}

/**
 * Checks a priority, which is otherwise ignored: RFC 9113 §5.3 deprecates priorities.
 * Layout: the stream that this one depends on (4 bytes, of which the first bit is a flag), weight (1 byte).
 */
export function checkPriority({ streamId, bytes, payloadStart, payloadLength }: Frame): void {
  if (payloadLength < PRIORITY_FIELDS_SIZE_BYTES)
    throw new ConnectionError(ERROR_CODE.frameSize, "HEADERS with half a priority");
  if ((bytes.readUInt32BE(payloadStart) & 0x7fff_ffff) === streamId) {
    throw new ConnectionError(ERROR_CODE.protocol, "a stream that depends on itself");
  }
}
