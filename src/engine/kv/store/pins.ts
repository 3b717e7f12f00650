import { assert } from "../../../base/assert.ts";
import type { Revision } from "../key-version.ts";

/** Why a client must give up its pin: the store is near a limit, or has reached one and would refuse writes. */
export type Pressure = "near" | "reached";

/** Asks the holder of a pin to release it. */
export type GiveWay = (pressure: Pressure) => void;

interface Pin {
  readonly revision: Revision;
  readonly giveWay: GiveWay | null;
}

/** The readers that last longer than a turn. */
export class Pins {
  readonly #pins = new Set<Pin>();
  /** The oldest revision, and how many pins have it. With none, it must be looked for again. */
  #oldest: Revision = Infinity;
  #oldestCount = 0;
  #endsWithLast = false;

  /** How many pins are held now. */
  get size(): number {
    return this.#pins.size;
  }

  /** The oldest revision that a reader needs. Each turn may ask, and stalled clients may have thousands of pins. */
  get revision(): Revision {
    if (this.#oldestCount > 0) return this.#oldest;
    this.#oldest = Infinity;
    for (const { revision } of this.#pins) this.#count(revision);
    return this.#oldest;
  }

  /** Returns a function that releases the pin. It can be called twice. Without `giveWay`, the reader must end by itself soon. */
  add(revision: Revision, giveWay: GiveWay | null = null): () => void {
    assert(!this.#endsWithLast || this.size > 0, "a replaced store is pinned before its files are closed");
    const pin = { revision, giveWay };
    this.#pins.add(pin);
    if (this.#oldestCount > 0) this.#count(revision);
    return () => {
      if (this.#pins.delete(pin) && revision === this.#oldest && this.#oldestCount > 0)
        this.#oldestCount -= 1;
    };
  }

  /** Asks the clients that have pinned a revision before `revision` to give way. Returns how many pins were released. */
  press(revision: Revision, pressure: Pressure): number {
    const { size } = this;
    for (const pin of this.#pins) if (pin.revision < revision) pin.giveWay?.(pressure);
    return size - this.size;
  }

  /** Called when the store is replaced. Its files are closed when it has no pin. */
  endWithLast(): void {
    this.#endsWithLast = true;
  }

  #count(revision: Revision): void {
    if (revision < this.#oldest) [this.#oldest, this.#oldestCount] = [revision, 0];
    if (revision === this.#oldest) this.#oldestCount += 1;
  }
}
