import { part } from "../../../base/part.ts";
import { FLAG, FRAME, FRAME_HEADER_BYTES } from "./frame.ts";

/** Room for the answers to a few small calls. Larger buffers take measurably longer to allocate. */
const MIN_CAPACITY_BYTES = 256;

/** A small write after a large one must not take as much memory. */
const MAX_EXPECTED_BYTES = 4096;

/** An idle connection keeps no buffer. */
const EMPTY = Buffer.alloc(0);

/** Large writes reuse a few buffers of this size. New ones would miss the CPU's cache, and keep the garbage collector busy. */
const SHARED_BYTES = 384 * 1024;
const MAX_SHARED = 4;
const shared: Buffer[] = [];

/** Gathers the frames that a connection sends in one write. */
export class FrameWriter {
  #bytes: Buffer = EMPTY;
  #isShared = false;
  #length = 0;
  /** The size of the last write. A buffer that begins with it seldom has to grow, which would copy all frames. */
  #expectedBytes = MIN_CAPACITY_BYTES;

  /** Bytes that wait for `take`. */
  get length(): number {
    return this.#length;
  }

  /** Returns everything written since the last call. */
  take(): Buffer {
    return this.#isShared ? this.lend((bytes) => Buffer.from(bytes)) : this.#take();
  }

  #take(): Buffer {
    const taken = part(this.#bytes, 0, this.#length);
    this.#expectedBytes = Math.min(Math.max(MIN_CAPACITY_BYTES, this.#length), MAX_EXPECTED_BYTES);
    this.#bytes = EMPTY;
    this.#isShared = false;
    this.#length = 0;
    return taken;
  }

  /** Passes everything written since the last call to `write`, which must not keep the bytes. */
  lend<R>(write: (bytes: Buffer) => R): R {
    const bytes = this.#bytes;
    const isShared = this.#isShared;
    const isLarge = isShared || this.#length > MAX_EXPECTED_BYTES;
    const result = write(this.#take());
    if (isLarge && shared.length < MAX_SHARED)
      shared.push(isShared ? bytes : Buffer.allocUnsafeSlow(SHARED_BYTES));
    return result;
  }

  /** Makes room for what follows, so that it is not copied again whenever the buffer grows. */
  reserve(byteLength: number): void {
    this.#length = this.#grow(byteLength);
  }

  raw(bytes: Uint8Array): void {
    const at = this.#grow(bytes.length);
    this.#bytes.set(bytes, at);
  }

  frame(type: number, flags: number, streamId: number, payload: Uint8Array): void {
    const at = this.#header(type, flags, streamId, payload.length);
    this.#bytes.set(payload, at);
  }

  /** Writes a HEADERS frame, and CONTINUATION frames for what exceeds `maxFrameBytes`. */
  headers(streamId: number, block: Uint8Array, endStream: boolean, maxFrameBytes: number): void {
    const endFlag = endStream ? FLAG.endStream : 0;
    if (block.length <= maxFrameBytes) {
      this.frame(FRAME.headers, endFlag | FLAG.endHeaders, streamId, block);
      return;
    }
    this.frame(FRAME.headers, endFlag, streamId, block.subarray(0, maxFrameBytes));
    for (let at = maxFrameBytes; at < block.length; at += maxFrameBytes) {
      const part = block.subarray(at, at + maxFrameBytes);
      const flags = at + part.length === block.length ? FLAG.endHeaders : 0;
      this.frame(FRAME.continuation, flags, streamId, part);
    }
  }

  resetStream(streamId: number, code: number): void {
    this.#integer(FRAME.resetStream, streamId, code);
  }

  windowUpdate(streamId: number, increment: number): void {
    this.#integer(FRAME.windowUpdate, streamId, increment);
  }

  goAway(lastStreamId: number, code: number, reason: string): void {
    const text = Buffer.from(reason);
    const at = this.#header(FRAME.goAway, 0, 0, 8 + text.length);
    this.#bytes.writeUInt32BE(lastStreamId, at);
    this.#bytes.writeUInt32BE(code, at + 4);
    this.#bytes.set(text, at + 8);
  }

  /** Each setting is an identifier and its value (RFC 9113 §6.5.1). */
  settings(settings: readonly (readonly [id: number, value: number])[]): void {
    let at = this.#header(FRAME.settings, 0, 0, 6 * settings.length);
    for (const [id, value] of settings) {
      this.#bytes.writeUInt16BE(id, at);
      this.#bytes.writeUInt32BE(value, at + 2);
      at += 6;
    }
  }

  #integer(type: number, streamId: number, value: number): void {
    const at = this.#header(type, 0, streamId, 4);
    this.#bytes.writeUInt32BE(value, at);
  }

  /** Returns where the payload begins. */
  #header(type: number, flags: number, streamId: number, payloadBytes: number): number {
    const at = this.#grow(FRAME_HEADER_BYTES + payloadBytes);
    const bytes = this.#bytes;
    bytes.writeUInt32BE(payloadBytes * 256 + type, at);
    bytes[at + 4] = flags;
    bytes.writeUInt32BE(streamId, at + 5);
    return at + FRAME_HEADER_BYTES;
  }

  /** Returns where `byteLength` more bytes begin. */
  #grow(byteLength: number): number {
    const at = this.#length;
    this.#length += byteLength;
    if (this.#length > this.#bytes.length) {
      const fits = this.#length > MAX_EXPECTED_BYTES && this.#length <= SHARED_BYTES;
      const spare = fits ? shared.pop() : undefined;
      const larger =
        spare ?? Buffer.allocUnsafe(Math.max(this.#expectedBytes, this.#length, 2 * this.#bytes.length));
      this.#bytes.copy(larger, 0, 0, at);
      this.#bytes = larger;
      this.#isShared = spare !== undefined;
    }
    return at;
  }
}
