import type { ByteRange } from "./byte-string.ts";

/** Presents slices of several buffers as one sequence of bytes. The buffers must not change while the chain is in use. */
export class ByteChain {
  readonly length: number;
  readonly #ranges: readonly ByteRange[];
  /**
   * The range in which the previous `copy` call ended, and where that range starts in the chain. The next call usually
   * continues in the same range.
   */
  #currentRangeIndex = 0;
  #currentRangeStart = 0;

  constructor(links: readonly ByteRange[]) {
    this.#ranges = links;
    this.length = links.reduce((sum, { length }) => sum + length, 0);
  }

  /** Copies the bytes from `from` until `end` to `target[at..]`. */
  copy(target: Buffer, at: number, from: number, end: number): void {
    if (from < this.#currentRangeStart) [this.#currentRangeIndex, this.#currentRangeStart] = [0, 0];
    for (let next = from; next < end;) {
      const { bytes, start, length } = this.#ranges[this.#currentRangeIndex] as ByteRange;
      const shift = start - this.#currentRangeStart;
      const until = Math.min(end, this.#currentRangeStart + length);
      if (next < until) next += bytes.copy(target, at + next - from, next + shift, until + shift);
      if (next === end) return;
      this.#currentRangeIndex += 1;
      this.#currentRangeStart += length;
    }
  }
}
