/**
 * A seeded random number generator that gives the same sequence on every machine. It is xoshiro128** by Blackman and
 * Vigna, seeded by splitmix32.
 */
export class Random {
  readonly #state: Uint32Array;

  /** `seed` is a non-negative integer. Different values of `stream` give independent sequences for the same seed. */
  constructor(seed: number, stream = 0) {
    this.#state = new Uint32Array(4);
    let mixed =
      (seed >>> 0) ^ Math.imul(Math.floor(seed / 2 ** 32) + 1, 0x9e3779b9) ^ Math.imul(stream, 0x85ebca6b);
    for (let i = 0; i < 4; i += 1) {
      mixed = (mixed + 0x9e3779b9) >>> 0;
      let word = mixed;
      word = Math.imul(word ^ (word >>> 16), 0x21f0aaad);
      word = Math.imul(word ^ (word >>> 15), 0x735a2d97);
      this.#state[i] = (word ^ (word >>> 15)) >>> 0;
    }
  }

  /** Returns an integer from 0 to 2^32 - 1. */
  #nextUint32(): number {
    const state = this.#state;
    // Read the elements one by one, because destructuring a typed array is an order of magnitude slower.
    const a = state[0] ?? 0;
    const b = state[1] ?? 0;
    const c = state[2] ?? 0;
    const d = state[3] ?? 0;
    const product = Math.imul(b, 5);
    const result = Math.imul((product << 7) | (product >>> 25), 9) >>> 0;
    const nextC = c ^ a;
    const nextD = d ^ b;
    state[0] = a ^ nextD;
    state[1] = b ^ nextC;
    state[2] = nextC ^ (b << 9);
    state[3] = (nextD << 11) | (nextD >>> 21);
    return result;
  }

  /** Returns an integer from `min` to `max`. */
  int(min: number, max: number): number {
    return min + Math.floor((this.#nextUint32() / 2 ** 32) * (max - min + 1));
  }

  /**
   * Returns true with the given probability, from 0 to 1. A probability of 0 consumes no random number, so that a
   * disabled fault does not affect the rest of a simulation.
   */
  chance(probability: number): boolean {
    return probability > 0 && this.#nextUint32() / 2 ** 32 < probability;
  }

  /** Returns a random element of the list. */
  pick<T>(list: readonly [T, ...T[]]): T {
    return list[this.int(0, list.length - 1)] ?? list[0];
  }

  /** Returns a random subset in the original order. Each element is included with the given probability. */
  subset<T>(list: readonly T[], probability: number): readonly T[] {
    return list.filter(() => this.chance(probability));
  }

  shuffle<T>(list: readonly T[]): T[] {
    const shuffled = [...list];
    for (let i = shuffled.length - 1; i > 0; i -= 1) {
      const j = this.int(0, i);
      const [a, b] = [shuffled[i], shuffled[j]];
      if (a !== undefined && b !== undefined) [shuffled[i], shuffled[j]] = [b, a];
    }
    return shuffled;
  }

  /** Returns an integer that is mostly near `min` and sometimes up to `max`, as latencies are. */
  intSkewedToMin(min: number, max: number): number {
    const share = this.#nextUint32() / 2 ** 32;
    return min + Math.floor((max - min) * share ** 4);
  }
}
