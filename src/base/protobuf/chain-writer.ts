import { ByteChain } from "../byte-chain.ts";
import type { ByteRange } from "../byte-string.ts";
import { MessageWriter } from "./message-writer.ts";

/** Shorter fields are copied, because that is cheaper than keeping a reference to them. */
const MIN_ZERO_COPY_FIELD_BYTES = 1024;

interface ZeroCopyField {
  readonly range: ByteRange;
  /** The field's position: the number of bytes from the writer's own buffer that come after the field in the message. */
  readonly bufferedByteCountAfterField: number;
}

/** A MessageWriter that references long fields instead of copying them. Callers must not use `buffer`, `messageStartOffset` or `truncateTo`. */
export class ZeroCopyMessageWriter extends MessageWriter {
  /** The referenced fields, in reverse message order. */
  #zeroCopyFields: ZeroCopyField[] = [];
  #zeroCopyByteCount = 0;

  override get byteLength(): number {
    return this.#bufferedBytes + this.#zeroCopyByteCount;
  }

  /** The number of bytes in the writer's own buffer. It equals `super.byteLength`, but access through `super` is slower. */
  get #bufferedBytes(): number {
    return this.buffer.length - this.messageStartOffset;
  }

  override clear(): void {
    super.clear();
    if (this.#zeroCopyByteCount > 0) [this.#zeroCopyFields, this.#zeroCopyByteCount] = [[], 0];
  }

  override writeBytes(value: Uint8Array): void {
    if (value.length < MIN_ZERO_COPY_FIELD_BYTES || !Buffer.isBuffer(value)) super.writeBytes(value);
    else this.writeByteRange({ bytes: value, start: 0, length: value.length });
  }

  override writeByteRange(range: ByteRange): void {
    if (range.length < MIN_ZERO_COPY_FIELD_BYTES) return super.writeByteRange(range);
    this.#zeroCopyFields.push({ range, bufferedByteCountAfterField: this.#bufferedBytes });
    this.#zeroCopyByteCount += range.length;
  }

  /**
   * Returns a copy of the message. If the message has zero-copy fields, this call also clears the writer, so that their
   * buffers can be freed.
   */
  override toBuffer(freeBytes: number): Buffer {
    if (this.#zeroCopyByteCount === 0) return super.toBuffer(freeBytes);
    const chain = this.#interleaveZeroCopyFields(this.buffer, this.messageStartOffset);
    const copy = Buffer.allocUnsafe(freeBytes + chain.length);
    chain.copy(copy, freeBytes, 0, chain.length);
    return copy;
  }

  /** Returns the message without copying its long fields. */
  finishWithoutCopyingLongFields(): Buffer | ByteChain {
    const own = super.toBuffer(0);
    return this.#zeroCopyByteCount === 0 ? own : this.#interleaveZeroCopyFields(own, 0);
  }

  /**
   * Assembles the message by inserting the zero-copy fields between the buffered bytes, which start at `bytes[first]`.
   * Clears the writer.
   */
  #interleaveZeroCopyFields(bytes: Buffer, first: number): ByteChain {
    const ranges: ByteRange[] = [];
    let start = first;
    for (const { range, bufferedByteCountAfterField } of this.#zeroCopyFields.toReversed()) {
      const end = bytes.length - bufferedByteCountAfterField;
      ranges.push({ bytes, start, length: end - start }, range);
      start = end;
    }
    ranges.push({ bytes, start, length: bytes.length - start });
    this.clear();
    return new ByteChain(ranges);
  }
}
