import { Random } from "../../../base/random.ts";

export interface WorkloadOptions {
  /** The share of operations that read, 0 to 1. */
  readonly reads: number;
  readonly keyPrefix: string;
  /** Operations use the keys <keyPrefix>0 to <keyPrefix><keys - 1>, each as often as any other. */
  readonly keys: number;
  readonly valueBytes: number;
}

export type BenchmarkOperation =
  | { readonly kind: "put"; readonly key: Buffer; readonly value: Buffer }
  | { readonly kind: "get"; readonly key: Buffer };

/** Each value is a slice of one shared random text. This is the number of offsets at which a slice can start. */
const DISTINCT_VALUE_COUNT = 65_536;
const VALUE_ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/** Generates the random operations of a benchmark. Every run gets the same operations. */
export class BenchWorkload {
  readonly #options: WorkloadOptions;
  readonly #random: Random;
  readonly #randomValuePool: Buffer;

  constructor(options: WorkloadOptions) {
    this.#options = options;
    this.#random = new Random(1);
    const length = options.valueBytes + DISTINCT_VALUE_COUNT;
    this.#randomValuePool = Buffer.from(
      Array.from({ length }, () => VALUE_ALPHABET.charCodeAt(this.#random.int(0, 63))),
    );
  }

  nextOperation(): BenchmarkOperation {
    const key = this.keyAt(this.#random.int(0, this.#options.keys - 1));
    return this.#random.chance(this.#options.reads)
      ? { kind: "get", key }
      : { kind: "put", key, value: this.randomValue() };
  }

  randomValue(): Buffer {
    const start = this.#random.int(0, DISTINCT_VALUE_COUNT - 1);
    return this.#randomValuePool.subarray(start, start + this.#options.valueBytes);
  }

  keyAt(index: number): Buffer {
    return Buffer.from(`${this.#options.keyPrefix}${index}`);
  }
}
