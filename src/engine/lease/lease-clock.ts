import type { LeaseId } from "../kv/key-version.ts";
import type { Lease } from "../kv/leases.ts";
import type { KvStateMachine } from "../kv/state-machine.ts";
import type { Clock, Timer } from "../node/clock.ts";
import type { Node } from "../node/node.ts";

const CHECK_MS = 500;

/** How many leases are revoked at a time. The queue of a leader has 4,096 places, which clients need, too. */
const MAX_REVOKING = 1000;

/**
 * Ends leases that were not renewed. A lease whose time is over cannot be renewed any more, and the leader proposes to revoke
 * it until it is gone.
 *
 * Only the leader knows when leases were renewed. A new leader gives every lease its whole time again, so that a change of
 * leaders never shortens one.
 */
export class LeaseClock {
  readonly #node: Pick<Node, "status" | "put">;
  readonly #machine: Pick<KvStateMachine, "store" | "clusterInfo">;
  readonly #clock: Clock;
  /** A lease that is granted again with the same id is another object. */
  #endsAtMs = new WeakMap<Lease, number>();
  /** The term for which `#endsAtMs` holds. */
  #term = 0;
  /** Leases whose revocation was proposed, and has no outcome yet. */
  readonly #revoking = new Set<LeaseId>();
  #timer: Timer | null = null;

  constructor(
    node: Pick<Node, "status" | "put">,
    machine: Pick<KvStateMachine, "store" | "clusterInfo">,
    clock: Clock,
  ) {
    this.#node = node;
    this.#machine = machine;
    this.#clock = clock;
  }

  start(): void {
    this.#timer = this.#clock.setTimer(CHECK_MS, () => {
      this.#revokeEnded();
      this.start();
    });
  }

  stop(): void {
    this.#timer?.cancel();
  }

  /**
   * Gives the lease its whole time again. Returns the time in seconds; 0 if the lease does not exist or has ended. Only a
   * server that has just confirmed its leadership may call this.
   */
  renew(id: LeaseId): number {
    const lease = this.#machine.store.leases.get(id);
    if (lease === null || this.#remainingMs(lease) <= 0) return 0;
    this.#begin(lease);
    return lease.ttlSeconds;
  }

  /** Returns how many whole seconds are left of the lease. Only for a server that leads, as `renew`. */
  remainingSeconds(id: LeaseId): number {
    const lease = this.#machine.store.leases.get(id);
    return lease === null ? 0 : Math.max(0, Math.floor(this.#remainingMs(lease) / 1000));
  }

  #revokeEnded(): void {
    if (this.#node.status().role !== "leader" || this.#machine.clusterInfo.isCorrupt) return;
    const nowMs = this.#clock.nowMs();
    this.#enterTerm();
    for (const lease of this.#machine.store.leases.all()) {
      const { id } = lease;
      if (this.#endOf(lease) > nowMs || this.#revoking.has(id)) continue;
      // The others follow later. Their times must begin all the same.
      if (this.#revoking.size >= MAX_REVOKING) continue;
      this.#revoking.add(id);
      void this.#node
        .put({ kind: "revokeLease", lease: id, request: null, routed: null })
        .finally(() => this.#revoking.delete(id));
    }
  }

  #remainingMs(lease: Lease): number {
    this.#enterTerm();
    return this.#endOf(lease) - this.#clock.nowMs();
  }

  #enterTerm(): void {
    const { currentTerm } = this.#node.status();
    if (currentTerm !== this.#term) this.#endsAtMs = new WeakMap();
    this.#term = currentTerm;
  }

  /** The time of a lease begins when the leader sees it for the first time. */
  #endOf(lease: Lease): number {
    return this.#endsAtMs.get(lease) ?? this.#begin(lease);
  }

  /** Returns when the lease ends. */
  #begin(lease: Lease): number {
    const endsAtMs = this.#clock.nowMs() + 1000 * lease.ttlSeconds;
    this.#endsAtMs.set(lease, endsAtMs);
    return endsAtMs;
  }
}
