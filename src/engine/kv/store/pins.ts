import type { Revision } from "../key-version.ts";

interface Pin {
  readonly revision: Revision;
  readonly number: number;
}

/** The readers that last longer than a turn. */
export class Pins {
  /** The oldest first. */
  readonly #pins = new Set<Pin>();
  #count = 0;

  /** How many pins were taken so far. */
  get count(): number {
    return this.#count;
  }

  /** How many pins are held now. */
  get size(): number {
    return this.#pins.size;
  }

  /** The oldest revision that a reader needs. */
  get revision(): Revision {
    let oldest = Infinity;
    for (const { revision } of this.#pins) oldest = Math.min(oldest, revision);
    return oldest;
  }

  /** Returns a function that releases the pin. It can be called twice. */
  add(revision: Revision): () => void {
    const pin = { revision, number: this.#count++ };
    this.#pins.add(pin);
    return () => void this.#pins.delete(pin);
  }

  /** Returns whether the first `count` pins were all released. */
  areReleased(count: number): boolean {
    for (const { number } of this.#pins) return number >= count;
    return true;
  }
}
