/**
 * A leader writes to the log how much time long leases have left, so that they end although leaders change. A renewal is not in the
 * log. So it is acknowledged only when an entry is committed that undoes all checkpoints of its lease, also those still on their way.
 */
import type { LeaseCheckpoint } from "../kv/leases.ts";
import type { Node } from "../node/node.ts";
import type { CheckpointTime, LeaseTimes } from "./lease-times.ts";

/** Of one entry: some 20 KB, which are applied within a millisecond or two. */
const MAX_LEASES = 1000;

interface Undoing {
  readonly checkpoints: LeaseCheckpoint[];
  readonly isCommitted: Promise<boolean>;
}

export class LeaseCheckpoints {
  readonly #node: Pick<Node, "put">;
  /** The renewals of this turn, which share an entry. */
  #undoing: Undoing | null = null;
  /** How many checkpoints the entry has that is on its way. */
  #saving = 0;

  constructor(node: Pick<Node, "put">) {
    this.#node = node;
  }

  /** Proposes checkpoints that are due, one entry at a time. Returns whether more may be due. */
  saveDue(times: LeaseTimes): boolean {
    if (this.#saving === 0) {
      const due = times.takeCheckpoints(MAX_LEASES);
      this.#saving = due.length;
      if (due.length > 0) void this.#propose(due).finally(() => (this.#saving = 0));
    }
    return this.#saving === MAX_LEASES;
  }

  /** Resolves to whether the checkpoints of a lease are undone; null if it has none. */
  undo(time: CheckpointTime): Promise<boolean> | null {
    const { proposed, lease } = time;
    if (time.undone === proposed) return null;
    const { checkpoints, isCommitted } = (this.#undoing ??= this.#nextUndoing());
    checkpoints.push({ id: lease.id, grantIndex: lease.grantIndex, remainingSeconds: null });
    if (checkpoints.length === MAX_LEASES) this.#undoing = null;
    return isCommitted.then((isDone) => {
      if (isDone) time.undone = Math.max(time.undone, proposed);
      return isDone;
    });
  }

  /** The entry is proposed before this turn ends, so in the term of its renewals. */
  #nextUndoing(): Undoing {
    const checkpoints: LeaseCheckpoint[] = [];
    const isCommitted = Promise.resolve().then(() => {
      if (this.#undoing?.checkpoints === checkpoints) this.#undoing = null;
      return this.#propose(checkpoints);
    });
    return { checkpoints, isCommitted };
  }

  async #propose(checkpoints: readonly LeaseCheckpoint[]): Promise<boolean> {
    const outcome = await this.#node.put({ kind: "leaseTimes", checkpoints, request: null, routed: null });
    return outcome.kind === "done";
  }
}
