import { hash } from "node:crypto";

/** 64 bits. */
type Digest = bigint;

/**
 * The digest of a set of named values, in any order: the XOR of a hash of each.
 *
 * Only tests and the simulator read it. It costs nothing until the first `read`, which hashes all values. After that,
 * every change costs one hash.
 */
export class RunningDigest {
  /** null before the first `read`. */
  #sum: Digest | null = null;

  /** Whether changes must be reported. */
  get isRead(): boolean {
    return this.#sum !== null;
  }

  /** Records that a value was added under `name`, or removed. */
  toggle(name: string, value: () => unknown): void {
    if (this.#sum !== null) this.#sum ^= elementDigest(name, value());
  }

  /** Returns the digest of `elements`, which must match the calls of `toggle`. */
  read(elements: Iterable<readonly [name: string, value: unknown]>): Digest {
    this.#sum ??= digestOf(elements);
    return this.#sum;
  }
}

export function digestOf(elements: Iterable<readonly [name: string, value: unknown]>): Digest {
  let sum = 0n;
  for (const [name, value] of elements) sum ^= elementDigest(name, value);
  return sum;
}

/** JSON escapes lone surrogates, which are all the same character in UTF-8. */
function elementDigest(name: string, value: unknown): Digest {
  return BigInt(`0x${hash("sha256", JSON.stringify([name, value]), "hex").slice(0, 16)}`);
}
