import { assert } from "../../../base/assert.ts";
import type { Revision } from "../key-version.ts";

/**
 * How urgently a reader must release its pin. "near": the store is close to a size limit. "reached": the store is at
 * the limit, and would refuse writes.
 */
export type StoreSizeLimitPressure = "near" | "reached";

/** Asks the holder of a pin to release it. */
export type PinEvictionHandler = (pressure: StoreSizeLimitPressure) => void;

interface Pin {
  readonly revision: Revision;
  readonly onEvict: PinEvictionHandler | null;
}

/** Tracks the revisions that long-running readers have pinned, so that compaction does not free their data. */
export class Pins {
  readonly #pins = new Set<Pin>();
  /** Caches the oldest pinned revision and its number of pins. A count of 0 means that the cache is stale. */
  #oldestRevision: Revision = Infinity;
  #pinsAtOldestRevision = 0;
  #isStoreReplaced = false;

  /** How many pins are held now. */
  get size(): number {
    return this.#pins.size;
  }

  /** The oldest pinned revision. It is cached, because it is read often and stalled clients may hold thousands of pins. */
  get oldestRevision(): Revision {
    if (this.#pinsAtOldestRevision > 0) return this.#oldestRevision;
    this.#oldestRevision = Infinity;
    for (const { revision } of this.#pins) this.#trackOldest(revision);
    return this.#oldestRevision;
  }

  /**
   * Pins a revision, and returns an idempotent release function. Without `onEvict` the store cannot ask for the pin
   * back, so the reader must finish soon.
   */
  add(revision: Revision, onEvict: PinEvictionHandler | null = null): () => void {
    assert(!this.#isStoreReplaced || this.size > 0, "a replaced store is pinned before its files are closed");
    const pin = { revision, onEvict };
    this.#pins.add(pin);
    if (this.#pinsAtOldestRevision > 0) this.#trackOldest(revision);
    return () => {
      if (this.#pins.delete(pin) && revision === this.#oldestRevision && this.#pinsAtOldestRevision > 0)
        this.#pinsAtOldestRevision -= 1;
    };
  }

  /** Asks the holders of pins older than `revision` to release them. Returns how many did. */
  evictBefore(revision: Revision, pressure: StoreSizeLimitPressure): number {
    const { size } = this;
    for (const pin of this.#pins) if (pin.revision < revision) pin.onEvict?.(pressure);
    return size - this.size;
  }

  /** Marks the store as replaced. Its files are closed when the last pin is released. */
  markStoreReplaced(): void {
    this.#isStoreReplaced = true;
  }

  #trackOldest(revision: Revision): void {
    if (revision < this.#oldestRevision) [this.#oldestRevision, this.#pinsAtOldestRevision] = [revision, 0];
    if (revision === this.#oldestRevision) this.#pinsAtOldestRevision += 1;
  }
}
