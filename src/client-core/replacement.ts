/** Tells a cluster that has replaced a client's own, as after a restore, from an unrelated one behind a wrong address. */

/** While some addresses do not answer, the client's cluster gets this long to return there. */
const PATIENCE_MS = 5000;

export class Replacement {
  readonly #addresses: readonly string[];
  /** The addresses at which the client's cluster, or one that it has replaced, was ever seen. */
  readonly memberAddresses = new Set<string>();
  /** When each address first answered for another cluster, since the last answer of the client's cluster. */
  readonly #foreignSinceMs = new Map<string, number>();

  constructor(addresses: readonly string[]) {
    this.#addresses = addresses;
  }

  recordOwn(address: string): void {
    this.memberAddresses.add(address);
    if (this.#foreignSinceMs.size > 0) this.#foreignSinceMs.clear();
  }

  /** A member without a leader names no cluster. It may be of the client's cluster, which then has only lost its majority. */
  recordFailure({ message }: Error): void {
    if (message.includes("no leader")) this.#foreignSinceMs.clear();
  }

  /** Returns whether the cluster at this address has replaced the client's cluster. */
  recordForeign(address: string, nowMs: number): boolean {
    const sinceMs = this.#foreignSinceMs.get(address) ?? nowMs;
    this.#foreignSinceMs.set(address, sinceMs);
    if (!this.memberAddresses.has(address)) return false;
    return nowMs - sinceMs >= PATIENCE_MS || this.#addresses.every((each) => this.#foreignSinceMs.has(each));
  }
}
