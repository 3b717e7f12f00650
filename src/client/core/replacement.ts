/**
 * Decides whether a foreign cluster id means that the client's cluster was replaced, as by a restore, or that an
 * address is wrong.
 *
 * Example: the client has seen its cluster at A, B and C. If all three answer with another id, the cluster was
 * replaced. If only A does, and B and C are down, it counts as replaced after 5 s.
 */
import { hasErrorName } from "./classify.ts";

/**
 * When one address reports another cluster and the rest are unreachable, the client waits this long before it treats
 * its cluster as replaced.
 */
const ASSUME_REPLACED_AFTER_MS = 5000;

export class ClusterReplacementDetector {
  readonly #addresses: readonly string[];
  /** The addresses that have ever answered for the client's own cluster. They are kept when that cluster is replaced. */
  readonly knownMemberAddresses = new Set<string>();
  /** For each address, when it first answered with another cluster's id. Cleared whenever the client's own cluster answers. */
  readonly #otherClusterFirstSeenAtMsByAddress = new Map<string, number>();

  constructor(addresses: readonly string[]) {
    this.#addresses = addresses;
  }

  recordOwnClusterAnswer(address: string): void {
    this.knownMemberAddresses.add(address);
    if (this.#otherClusterFirstSeenAtMsByAddress.size > 0) this.#otherClusterFirstSeenAtMsByAddress.clear();
  }

  /**
   * If `error` is "no leader", discards the evidence that the client's cluster has been replaced. That error carries no
   * cluster id, so it may mean that the client's own cluster is still there.
   */
  resetIfErrorMeansNoLeader(error: Error): void {
    if (hasErrorName(error, "noLeader", "leaderUnknown")) this.#otherClusterFirstSeenAtMsByAddress.clear();
  }

  /** Records that `address` replied with a different cluster id. Returns whether the client's cluster now counts as replaced. */
  recordOtherClusterAndCheckReplaced(address: string, nowMs: number): boolean {
    const sinceMs = this.#otherClusterFirstSeenAtMsByAddress.get(address) ?? nowMs;
    this.#otherClusterFirstSeenAtMsByAddress.set(address, sinceMs);
    if (!this.knownMemberAddresses.has(address)) return false;
    return (
      nowMs - sinceMs >= ASSUME_REPLACED_AFTER_MS ||
      this.#addresses.every((each) => this.#otherClusterFirstSeenAtMsByAddress.has(each))
    );
  }
}
