import { ByteChain } from "../../../base/byte-chain.ts";
import { sliceOrCopy } from "../../../base/slice-or-copy.ts";
import type { ByteStream } from "../tcp-socket.ts";
import { FLAG, FRAME_TYPE, FRAME_HEADER_BYTES } from "./frame.ts";

/** The smallest write buffer, enough for a few small responses. Larger buffers take measurably longer to allocate. */
const MIN_WRITE_BUFFER_BYTES = 256;

/** The shared buffer of idle connections, so that they hold no memory. */
const EMPTY_BUFFER = Buffer.alloc(0);

/** A pool of reusable write buffers. Fresh ones would miss the CPU cache and add garbage collection work. */
interface BufferPool {
  readonly bytesPerBuffer: number;
  readonly maxCount: number;
  readonly buffers: Buffer[];
}

const SMALL_BUFFER_POOL: BufferPool = { bytesPerBuffer: 16 * 1024, maxCount: 32, buffers: [] };
const LARGE_BUFFER_POOL: BufferPool = { bytesPerBuffer: 384 * 1024, maxCount: 4, buffers: [] };

function poolFor(byteLength: number): BufferPool {
  return byteLength <= SMALL_BUFFER_POOL.bytesPerBuffer ? SMALL_BUFFER_POOL : LARGE_BUFFER_POOL;
}

/** Gathers the frames that a connection sends in one write. */
export class FrameWriter {
  #bytes: Buffer = EMPTY_BUFFER;
  /** The pool that `#bytes` came from, or null if it was allocated directly. */
  #pool: BufferPool | null = null;
  #length = 0;

  /** The number of buffered bytes. */
  get length(): number {
    return this.#length;
  }

  /** Returns the buffered frames, and empties the buffer. */
  take(): Buffer {
    const [bytes, length] = [this.#bytes, this.#length];
    const taken =
      this.#pool === null ? sliceOrCopy(bytes, 0, length) : Buffer.copyBytesFrom(bytes, 0, length);
    this.#length = 0;
    this.#replaceBuffer(EMPTY_BUFFER, null);
    return taken;
  }

  /**
   * Writes the buffered frames to the socket, and empties the buffer. Returns false if the socket had to queue some of
   * the bytes.
   */
  writeTo(socket: ByteStream): boolean {
    if (socket.writeFromReusableBuffer === undefined) return socket.write(this.take());
    const [bytes, length, pool] = [this.#bytes, this.#length, this.#pool];
    this.#bytes = EMPTY_BUFFER;
    this.#pool = null;
    this.#length = 0;
    const isSent = socket.writeFromReusableBuffer(bytes, length);
    const { buffers, maxCount, bytesPerBuffer } = pool ?? poolFor(length);
    if (buffers.length < maxCount)
      buffers.push(pool === null ? Buffer.allocUnsafeSlow(bytesPerBuffer) : bytes);
    return isSent;
  }

  /** Reserves capacity for `byteLength` more bytes, to avoid repeated copies as the buffer grows. */
  reserve(byteLength: number): void {
    this.#length = this.#extendAndReturnOffset(byteLength);
  }

  appendBytes(bytes: Uint8Array): void {
    const at = this.#extendAndReturnOffset(bytes.length);
    this.#bytes.set(bytes, at);
  }

  appendFrame(type: number, flags: number, streamId: number, payload: Uint8Array): void {
    this.#copyIntoBuffer(payload, this.#startFrameAndGetPayloadOffset(type, flags, streamId, payload.length));
  }

  /** Writes a DATA frame whose payload has two parts. */
  appendData(streamId: number, head: Uint8Array, rest: Uint8Array | ByteChain): void {
    const at = this.#startFrameAndGetPayloadOffset(FRAME_TYPE.data, 0, streamId, head.length + rest.length);
    this.#copyIntoBuffer(head, at);
    if (rest instanceof ByteChain) rest.copy(this.#bytes, at + head.length, 0, rest.length);
    else this.#copyIntoBuffer(rest, at + head.length);
  }

  /** Writes a DATA frame with `content[start..end)`. */
  appendDataSlice(
    flags: number,
    streamId: number,
    content: Uint8Array | ByteChain,
    start: number,
    end: number,
  ): void {
    const at = this.#startFrameAndGetPayloadOffset(FRAME_TYPE.data, flags, streamId, end - start);
    if (content instanceof ByteChain) content.copy(this.#bytes, at, start, end);
    else this.#copyIntoBuffer(end - start === content.length ? content : content.subarray(start, end), at);
  }

  /** Writes a HEADERS frame, and CONTINUATION frames for what exceeds `maxFrameBytes`. */
  appendHeaders(streamId: number, block: Uint8Array, endStream: boolean, maxFrameBytes: number): void {
    const endFlag = endStream ? FLAG.endStream : 0;
    if (block.length <= maxFrameBytes) {
      this.appendFrame(FRAME_TYPE.headers, endFlag | FLAG.endHeaders, streamId, block);
      return;
    }
    this.appendFrame(FRAME_TYPE.headers, endFlag, streamId, block.subarray(0, maxFrameBytes));
    for (let at = maxFrameBytes; at < block.length; at += maxFrameBytes) {
      const part = block.subarray(at, at + maxFrameBytes);
      const flags = at + part.length === block.length ? FLAG.endHeaders : 0;
      this.appendFrame(FRAME_TYPE.continuation, flags, streamId, part);
    }
  }

  appendResetStream(streamId: number, code: number): void {
    this.#writeUint32Frame(FRAME_TYPE.resetStream, streamId, code);
  }

  appendWindowUpdate(streamId: number, increment: number): void {
    this.#writeUint32Frame(FRAME_TYPE.windowUpdate, streamId, increment);
  }

  appendGoAway(lastStreamId: number, code: number, reason: string): void {
    const text = Buffer.from(reason);
    const at = this.#startFrameAndGetPayloadOffset(FRAME_TYPE.goAway, 0, 0, 8 + text.length);
    this.#bytes.writeUInt32BE(lastStreamId, at);
    this.#bytes.writeUInt32BE(code, at + 4);
    this.#bytes.set(text, at + 8);
  }

  /** Each setting is an identifier and its value (RFC 9113 §6.5.1). */
  appendSettings(settings: readonly (readonly [id: number, value: number])[]): void {
    let at = this.#startFrameAndGetPayloadOffset(FRAME_TYPE.settings, 0, 0, 6 * settings.length);
    for (const [id, value] of settings) {
      this.#bytes.writeUInt16BE(id, at);
      this.#bytes.writeUInt32BE(value, at + 2);
      at += 6;
    }
  }

  #copyIntoBuffer(source: Uint8Array, at: number): void {
    const bytes = this.#bytes;
    // Most HPACK header blocks are one or two bytes long. For so few bytes, a loop is faster than `set`.
    if (source.length > 16) bytes.set(source, at);
    else for (let n = 0; n < source.length; n++) bytes[at + n] = source[n] as number;
  }

  #writeUint32Frame(type: number, streamId: number, value: number): void {
    const at = this.#startFrameAndGetPayloadOffset(type, 0, streamId, 4);
    this.#bytes.writeUInt32BE(value, at);
  }

  /** Appends a frame header and space for the payload. Returns the payload's offset. */
  #startFrameAndGetPayloadOffset(
    type: number,
    flags: number,
    streamId: number,
    payloadBytes: number,
  ): number {
    const at = this.#extendAndReturnOffset(FRAME_HEADER_BYTES + payloadBytes);
    const bytes = this.#bytes;
    bytes.writeUInt32BE(payloadBytes * 256 + type, at);
    bytes[at + 4] = flags;
    bytes.writeUInt32BE(streamId, at + 5);
    return at + FRAME_HEADER_BYTES;
  }

  /** Extends the buffer by `byteLength` bytes, and returns their offset. */
  #extendAndReturnOffset(byteLength: number): number {
    const at = this.#length;
    this.#length += byteLength;
    if (this.#length > this.#bytes.length) this.#reallocate(at);
    return at;
  }

  #reallocate(usedBytes: number): void {
    const pool = poolFor(this.#length);
    const spare = this.#length <= pool.bytesPerBuffer ? pool.buffers.pop() : undefined;
    const larger =
      spare ?? Buffer.allocUnsafe(Math.max(MIN_WRITE_BUFFER_BYTES, this.#length, 2 * this.#bytes.length));
    if (usedBytes > 0) this.#bytes.copy(larger, 0, 0, usedBytes);
    this.#replaceBuffer(larger, spare === undefined ? null : pool);
  }

  #replaceBuffer(bytes: Buffer, pool: BufferPool | null): void {
    const former = this.#pool;
    if (former !== null && former.buffers.length < former.maxCount) former.buffers.push(this.#bytes);
    this.#bytes = bytes;
    this.#pool = pool;
  }
}
