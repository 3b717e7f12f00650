import { FIRST_VERSION } from "../kv/cluster-version.ts";
import type { LeaseId } from "../kv/key-version.ts";
import type { Lease } from "../kv/leases.ts";
import type { KvStateMachine } from "../kv/state-machine.ts";
import type { Clock, Timer } from "../node/clock.ts";
import type { Node } from "../node/node.ts";
import { LeaseCheckpoints } from "./lease-checkpoints.ts";
import { LeaseTimes } from "./lease-times.ts";

const CHECK_MS = 500;

/** How many leases a new leader looks at in one turn, and how long it pauses then. */
const STEP_LEASES = 2048;
const STEP_PAUSE_MS = 1;

/** How many leases are revoked at a time. The queue of a leader has 4,096 places, which clients need, too. */
const MAX_REVOKING = 1000;

/**
 * Ends leases that were not renewed. A lease whose time is over cannot be renewed any more, and the leader proposes to revoke
 * it until it is gone.
 *
 * Only the leader knows when leases were renewed. A new leader gives every lease its whole time again, or what the last
 * checkpoint has left it, so that a change of leaders never shortens one.
 */
export class LeaseClock {
  /** Only metrics read these. */
  readonly counts = { renewed: 0, expired: 0 };
  readonly #node: Pick<Node, "status" | "put">;
  readonly #machine: Pick<KvStateMachine, "store" | "clusterInfo" | "appliedIndex">;
  readonly #clock: Clock;
  readonly #checkpoints: LeaseCheckpoints;
  /** null while this server does not lead. */
  #times: LeaseTimes | null = null;
  /** The term for which `#times` holds. */
  #term: number | null = null;
  /** How many revocations were proposed, and have no outcome yet. */
  #revoking = 0;
  #timer: Timer | null = null;

  constructor(
    node: Pick<Node, "status" | "put">,
    machine: Pick<KvStateMachine, "store" | "clusterInfo" | "appliedIndex">,
    clock: Clock,
  ) {
    this.#node = node;
    this.#machine = machine;
    this.#clock = clock;
    this.#checkpoints = new LeaseCheckpoints(node);
  }

  start(): void {
    this.#planCheck(CHECK_MS);
  }

  stop(): void {
    this.#timer?.cancel();
  }

  /**
   * Gives the lease its whole time again. Returns the time in seconds; 0 if the lease does not exist or has ended. Only a
   * server that has just confirmed its leadership may call this, and it must wait for `undoCheckpoint` before it answers.
   */
  renew(id: LeaseId): number {
    const lease = this.#machine.store.leases.get(id);
    if (lease === null || this.#remainingMs(lease) <= 0) return 0;
    const times = this.#presentTimes();
    times.begin(times.of(lease), lease.ttlSeconds);
    this.counts.renewed += 1;
    return lease.ttlSeconds;
  }

  /**
   * For a lease that was renewed in this turn. Resolves to whether every later leader will honour the renewal; null: that is so
   * already, because the lease has no checkpoint.
   */
  undoCheckpoint(id: LeaseId): Promise<boolean> | null {
    if (this.#leadingTerm() === null) return Promise.resolve(false);
    const lease = this.#machine.store.leases.get(id);
    const checkpoint = lease === null ? null : this.#presentTimes().of(lease).checkpoint;
    return checkpoint === null ? null : this.#checkpoints.undo(checkpoint);
  }

  /** Returns how many whole seconds are left of the lease. Only for a server that leads, as `renew`. */
  remainingSeconds(id: LeaseId): number {
    const lease = this.#machine.store.leases.get(id);
    return lease === null ? 0 : Math.max(0, Math.floor(this.#remainingMs(lease) / 1000));
  }

  #planCheck(delayMs: number): void {
    this.#timer = this.#clock.setTimer(delayMs, () => {
      const isLeader = this.#leadingTerm() !== null;
      if (!isLeader) this.#forgetTimes();
      const hasMore = isLeader && this.#presentTimes().discover(STEP_LEASES);
      if (isLeader && !this.#machine.clusterInfo.isCorrupt) this.#revokeEnded(this.#presentTimes());
      const savesTimes = isLeader && this.#machine.clusterInfo.version > FIRST_VERSION;
      const isSaving = savesTimes && this.#checkpoints.saveDue(this.#presentTimes());
      this.#planCheck(hasMore || isSaving ? STEP_PAUSE_MS : CHECK_MS);
    });
  }

  #revokeEnded(times: LeaseTimes): void {
    while (this.#revoking < MAX_REVOKING) {
      const time = times.takeEnded();
      if (time === null) return;
      this.#revoking += 1;
      void this.#node
        .put({ kind: "revokeLease", lease: time.lease.id, request: null, routed: null })
        .then(
          (outcome) =>
            (this.counts.expired += Number(outcome.kind === "done" && outcome.result.kind === "applied")),
        )
        .finally(() => {
          this.#revoking -= 1;
          times.putBack(time);
        });
    }
  }

  #remainingMs(lease: Lease): number {
    return this.#presentTimes().of(lease).endsAtMs - this.#clock.nowMs();
  }

  /** null also until this leader has applied its no-op: it may know a checkpoint, but not the entry that has undone it. */
  #leadingTerm(): number | null {
    const { role, noopIndex, currentTerm } = this.#node.status();
    return role === "leader" && this.#machine.appliedIndex >= (noopIndex ?? 0) ? currentTerm : null;
  }

  #presentTimes(): LeaseTimes {
    const currentTerm = this.#leadingTerm();
    const { leases } = this.#machine.store;
    if (currentTerm !== this.#term || leases !== this.#times?.leases) this.#forgetTimes();
    this.#term = currentTerm;
    return (this.#times ??= new LeaseTimes(leases, this.#clock));
  }

  #forgetTimes(): void {
    this.#times?.close();
    this.#times = null;
  }
}
