import { ByteChain } from "../byte-chain.ts";
import type { ByteRange } from "../byte-string.ts";
import { MessageWriter } from "./message-writer.ts";

/** Copying fewer bytes twice costs less than keeping track of them. */
const MIN_LINKED_BYTES = 1024;

interface Link {
  readonly range: ByteRange;
  /** How many bytes of the writer's own buffer follow it. */
  readonly followingBytes: number;
}

/** Leaves long fields where they are until the message is complete. So `buffer`, `start` and `cutTo` must not be used. */
export class ChainWriter extends MessageWriter {
  /** The last field first. */
  #links: Link[] = [];
  #linkedBytes = 0;

  override get byteLength(): number {
    return this.#ownBytes + this.#linkedBytes;
  }

  /** Not `super.byteLength`, for which the compiled code calls the runtime. */
  get #ownBytes(): number {
    return this.buffer.length - this.start;
  }

  override clear(): void {
    super.clear();
    if (this.#linkedBytes > 0) [this.#links, this.#linkedBytes] = [[], 0];
  }

  override bytes(value: Uint8Array): void {
    if (value.length < MIN_LINKED_BYTES || !Buffer.isBuffer(value)) super.bytes(value);
    else this.range({ bytes: value, start: 0, length: value.length });
  }

  override range(range: ByteRange): void {
    if (range.length < MIN_LINKED_BYTES) return super.range(range);
    this.#links.push({ range, followingBytes: this.#ownBytes });
    this.#linkedBytes += range.length;
  }

  /** Also clears the writer, so that it keeps no large buffer alive. */
  override toBuffer(freeBytes: number): Buffer {
    if (this.#linkedBytes === 0) return super.toBuffer(freeBytes);
    const chain = this.#chainWith(this.buffer, this.start);
    const copy = Buffer.allocUnsafe(freeBytes + chain.length);
    chain.copy(copy, freeBytes, 0, chain.length);
    return copy;
  }

  /** As `toBuffer`, but long fields are not copied at all. */
  toChain(): Buffer | ByteChain {
    const own = super.toBuffer(0);
    return this.#linkedBytes === 0 ? own : this.#chainWith(own, 0);
  }

  /** `bytes` has the content of the writer's own buffer, from `first` to its end. */
  #chainWith(bytes: Buffer, first: number): ByteChain {
    const ranges: ByteRange[] = [];
    let start = first;
    for (const { range, followingBytes } of this.#links.toReversed()) {
      const end = bytes.length - followingBytes;
      ranges.push({ bytes, start, length: end - start }, range);
      start = end;
    }
    ranges.push({ bytes, start, length: bytes.length - start });
    this.clear();
    return new ByteChain(ranges);
  }
}
