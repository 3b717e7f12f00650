/**
 * A leader writes to the log how much time long leases have left, so that they end although leaders change. A renewal is not in the
 * log. So it is acknowledged only when an entry is committed that undoes all saved TTLs of its lease, also those still on their way.
 */
import type { SavedTtl } from "../kv/leases.ts";
import type { Node } from "../node/node.ts";
import type { SavingTime, LeaseTimes } from "./lease-times.ts";

/** Of one entry: some 20 KB, which are applied within a millisecond or two. */
const MAX_LEASES = 1000;

interface Undoing {
  readonly savedTtls: SavedTtl[];
  readonly isCommitted: Promise<boolean>;
}

export class SavedTtls {
  readonly #node: Pick<Node, "execute">;
  /** The renewals of this turn, which share an entry. */
  #undoing: Undoing | null = null;
  /** How many saved TTLs the entry has that is on its way. */
  #saving = 0;

  constructor(node: Pick<Node, "execute">) {
    this.#node = node;
  }

  /** Proposes saved TTLs that are due, one entry at a time. Returns whether more may be due. */
  saveDue(times: LeaseTimes): boolean {
    if (this.#saving === 0) {
      const due = times.takeDueTtls(MAX_LEASES);
      this.#saving = due.length;
      if (due.length > 0) void this.#propose(due).finally(() => (this.#saving = 0));
    }
    return this.#saving === MAX_LEASES;
  }

  /** Resolves to whether the saved TTLs of a lease are undone; null if it has none. */
  undo(time: SavingTime): Promise<boolean> | null {
    const { proposed, lease } = time;
    if (time.undone === proposed) return null;
    const { savedTtls, isCommitted } = (this.#undoing ??= this.#nextUndoing());
    savedTtls.push({ id: lease.id, grantIndex: lease.grantIndex, remainingSeconds: null });
    if (savedTtls.length === MAX_LEASES) this.#undoing = null;
    return isCommitted.then((isDone) => {
      if (isDone) time.undone = Math.max(time.undone, proposed);
      return isDone;
    });
  }

  /** The entry is proposed before this turn ends, so in the term of its renewals. */
  #nextUndoing(): Undoing {
    const savedTtls: SavedTtl[] = [];
    const isCommitted = Promise.resolve().then(() => {
      if (this.#undoing?.savedTtls === savedTtls) this.#undoing = null;
      return this.#propose(savedTtls);
    });
    return { savedTtls, isCommitted };
  }

  async #propose(savedTtls: readonly SavedTtl[]): Promise<boolean> {
    const outcome = await this.#node.execute({ kind: "leaseTimes", savedTtls, request: null, routed: null });
    return outcome.kind === "done";
  }
}
