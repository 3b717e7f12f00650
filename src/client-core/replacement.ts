/**
 * Decides whether a foreign cluster id means that the client's cluster was replaced, as by a restore, or that an
 * address is wrong.
 *
 * Example: the client has seen its cluster at A, B and C. If all three answer with another id, the cluster was
 * replaced. If only A does, and B and C are down, it counts as replaced after 5 s.
 */

/** How long the client waits for its own cluster at the unreachable addresses, before it accepts a replacement. */
const REPLACEMENT_WAIT_MS = 5000;

export class ReplacementDetector {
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

  /** Restarts the wait after a "no leader" error. That error has no cluster id, so it may come from the client's own cluster. */
  recordFailure({ message }: Error): void {
    if (message.includes("no leader")) this.#foreignSinceMs.clear();
  }

  /** Returns whether the cluster at this address has replaced the client's cluster. */
  recordForeign(address: string, nowMs: number): boolean {
    const sinceMs = this.#foreignSinceMs.get(address) ?? nowMs;
    this.#foreignSinceMs.set(address, sinceMs);
    if (!this.memberAddresses.has(address)) return false;
    return (
      nowMs - sinceMs >= REPLACEMENT_WAIT_MS ||
      this.#addresses.every((each) => this.#foreignSinceMs.has(each))
    );
  }
}
