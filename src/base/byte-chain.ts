import type { ByteRange } from "./byte-string.ts";

/** Ranges of several buffers that count as one sequence of bytes. They must not change while the chain is in use. */
export class ByteChain {
  readonly length: number;
  readonly #links: readonly ByteRange[];
  /** The range in which the last copy ended, and its offset in the chain. The next copy usually starts there. */
  #link = 0;
  #offset = 0;

  constructor(links: readonly ByteRange[]) {
    this.#links = links;
    this.length = links.reduce((sum, { length }) => sum + length, 0);
  }

  /** Copies the bytes from `from` until `end` to `target[at..]`. */
  copy(target: Buffer, at: number, from: number, end: number): void {
    if (from < this.#offset) [this.#link, this.#offset] = [0, 0];
    for (let next = from; next < end;) {
      const { bytes, start, length } = this.#links[this.#link] as ByteRange;
      const shift = start - this.#offset;
      const until = Math.min(end, this.#offset + length);
      if (next < until) next += bytes.copy(target, at + next - from, next + shift, until + shift);
      if (next === end) return;
      this.#link += 1;
      this.#offset += length;
    }
  }
}
