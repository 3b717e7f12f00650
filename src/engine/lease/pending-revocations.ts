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
  /** The term and log range for which `#revokedLeaseIds` is cached. */
  #term = -1;
  #appliedIndex: LogIndex = 0;
  #lastLogIndex: LogIndex = 0;
  #revokedLeaseIds = new Set<LeaseId>();

  constructor(node: Pick<Node, "status" | "entryAt">) {
    this.#node = node;
  }

  leasesRevokedAfter(appliedIndex: LogIndex): ReadonlySet<LeaseId> {
    const { currentTerm, lastLogIndex } = this.#node.status();
    if (
      currentTerm === this.#term &&
      appliedIndex === this.#appliedIndex &&
      lastLogIndex === this.#lastLogIndex
    )
      return this.#revokedLeaseIds;
    this.#term = currentTerm;
    this.#appliedIndex = appliedIndex;
    this.#lastLogIndex = lastLogIndex;
    this.#revokedLeaseIds = new Set();
    for (let index = appliedIndex + 1; index <= lastLogIndex; index++) {
      const { payload } = this.#node.entryAt(index);
      const id = payload.kind === "command" ? revokedLeaseOf(payload.command) : null;
      if (id !== null) this.#revokedLeaseIds.add(id);
    }
    return this.#revokedLeaseIds;
  }
}
