/**
 * Saves the remaining TTL of long leases in the log, like etcd's lease checkpoints, so that leader changes do not keep
 * them alive forever. A renewal is not logged, but it makes the saved TTL too short. The leader therefore commits an
 * entry that clears the saved TTL before it acknowledges the renewal. A save that is proposed but not yet committed
 * must be cleared too.
 *
 * Example: a 600 s lease is saved with 580 s left, then with 560 s. A new leader would resume from 560 s. A renewal
 * first clears that value, so that a new leader starts from 600 s.
 */
import type { SavedTtl } from "../kv/leases.ts";
import type { Node } from "../node/node.ts";
import type { TtlSaveSchedule, LeaseDeadlines } from "./lease-times.ts";

/** The maximum number of leases per log entry. A full entry has about 20 KB, and takes 1 to 2 ms to apply. */
const MAX_LEASES_PER_ENTRY = 1000;

interface BatchOfSavedTtlsToClear {
  readonly ttlsToClear: SavedTtl[];
  readonly didCommit: Promise<boolean>;
}

export class LeaseTtlSaver {
  readonly #node: Pick<Node, "execute">;
  /** The leases renewed in this turn whose saved TTLs must be cleared. One log entry clears them all. */
  #batchOfSavedTtlsToClear: BatchOfSavedTtlsToClear | null = null;
  /** How many lease TTLs `saveDueTtls` put into its last log entry, or 0 if that entry is no longer in flight. */
  #leaseCountInPendingProposal = 0;

  constructor(node: Pick<Node, "execute">) {
    this.#node = node;
  }

  /**
   * Proposes one log entry with the remaining TTLs that are due to be saved, unless the previous entry is still in
   * flight. Returns whether more TTLs may be due.
   */
  saveDueTtls(times: LeaseDeadlines): boolean {
    if (this.#leaseCountInPendingProposal === 0) {
      const due = times.takeTtlsToSave(MAX_LEASES_PER_ENTRY);
      this.#leaseCountInPendingProposal = due.length;
      if (due.length > 0) void this.#propose(due).finally(() => (this.#leaseCountInPendingProposal = 0));
    }
    return this.#leaseCountInPendingProposal === MAX_LEASES_PER_ENTRY;
  }

  /**
   * Proposes clearing a lease's saved TTL, and resolves to true if the entry commits. Returns null if there is nothing
   * to clear.
   */
  clearSavedTtl(time: TtlSaveSchedule): Promise<boolean> | null {
    const { ttlSavesProposed, lease } = time;
    if (time.ttlSavesUndoneByRenewal === ttlSavesProposed) return null;
    const { ttlsToClear, didCommit } = (this.#batchOfSavedTtlsToClear ??=
      this.#startBatchOfSavedTtlsToClear());
    ttlsToClear.push({ id: lease.id, grantIndex: lease.grantIndex, remainingSeconds: null });
    if (ttlsToClear.length === MAX_LEASES_PER_ENTRY) this.#batchOfSavedTtlsToClear = null;
    return didCommit.then((isDone) => {
      if (isDone) time.ttlSavesUndoneByRenewal = Math.max(time.ttlSavesUndoneByRenewal, ttlSavesProposed);
      return isDone;
    });
  }

  /**
   * Starts collecting renewed leases, so that one log entry can clear all their saved TTLs. The entry is proposed in a
   * microtask, so it is proposed in the same term in which the leases were renewed.
   */
  #startBatchOfSavedTtlsToClear(): BatchOfSavedTtlsToClear {
    const savedTtls: SavedTtl[] = [];
    const isCommitted = Promise.resolve().then(() => {
      if (this.#batchOfSavedTtlsToClear?.ttlsToClear === savedTtls) this.#batchOfSavedTtlsToClear = null;
      return this.#propose(savedTtls);
    });
    return { ttlsToClear: savedTtls, didCommit: isCommitted };
  }

  async #propose(savedTtls: readonly SavedTtl[]): Promise<boolean> {
    const outcome = await this.#node.execute({ kind: "leaseTimes", savedTtls, request: null, routed: null });
    return outcome.kind === "done";
  }
}
