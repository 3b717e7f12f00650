import { revokedLeaseOf } from "../kv/commands/command-codec.ts";
import type { LeaseId } from "../kv/key-version.ts";
import type { Node } from "../node/node.ts";
import type { LogIndex } from "../raft/entry.ts";

/**
 * Finds the leases that unapplied entries in the leader's log will revoke. Any other existing lease is certain to still
 * exist once the whole log is applied.
 */
export class PendingRevocations {
  readonly #node: Pick<Node, "status" | "entryAt">;
  /** The term and log range for which `#leasesPendingRevocation` is cached. */
  #termWhenCached = -1;
  #appliedIndexWhenCached: LogIndex = 0;
  #lastLogIndexWhenCached: LogIndex = 0;
  #leasesPendingRevocation = new Set<LeaseId>();

  constructor(node: Pick<Node, "status" | "entryAt">) {
    this.#node = node;
  }

  leasesRevokedByEntriesAfter(appliedIndex: LogIndex): ReadonlySet<LeaseId> {
    const { currentTerm, lastLogIndex } = this.#node.status();
    if (
      currentTerm === this.#termWhenCached &&
      appliedIndex === this.#appliedIndexWhenCached &&
      lastLogIndex === this.#lastLogIndexWhenCached
    )
      return this.#leasesPendingRevocation;
    this.#termWhenCached = currentTerm;
    this.#appliedIndexWhenCached = appliedIndex;
    this.#lastLogIndexWhenCached = lastLogIndex;
    this.#leasesPendingRevocation = new Set();
    for (let index = appliedIndex + 1; index <= lastLogIndex; index++) {
      const { payload } = this.#node.entryAt(index);
      const id = payload.kind === "command" ? revokedLeaseOf(payload.command) : null;
      if (id !== null) this.#leasesPendingRevocation.add(id);
    }
    return this.#leasesPendingRevocation;
  }
}
