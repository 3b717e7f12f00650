/**
 * Saves the remaining TTL of long leases in the log, like etcd's lease checkpoints, so that leader changes do not keep
 * them alive forever. For example, a 600 s lease is saved with 580 s left, then with 560 s. A new leader resumes from
 * 560 s.
 *
 * A renewal gives the lease 600 s again, but is not logged. A new leader would still resume from 560 s, and expire the
 * lease early. The leader therefore commits an entry that clears the saved TTL before it acknowledges the renewal. A
 * save that is proposed but not yet committed must be cleared too.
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
  /** The saved TTLs that this turn's renewals have made outdated. One log entry clears them all. */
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
   * Starts collecting renewed leases, so that one log entry can clear all their outdated TTLs. The entry is proposed in
   * a microtask, which runs before a message or timer can end the term in which the leases were renewed.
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
