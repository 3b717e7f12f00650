import type { LeaseId } from "../kv/key-version.ts";
import type { Lease } from "../kv/leases.ts";
import type { KvStateMachine } from "../kv/state-machine.ts";
import type { Clock, Timer } from "../node/clock.ts";
import type { Node } from "../node/node.ts";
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
 * Only the leader knows when leases were renewed. A new leader gives every lease its whole time again, so that a change of
 * leaders never shortens one.
 */
export class LeaseClock {
  readonly #node: Pick<Node, "status" | "put">;
  readonly #machine: Pick<KvStateMachine, "store" | "clusterInfo">;
  readonly #clock: Clock;
  /** null while this server does not lead. */
  #times: LeaseTimes | null = null;
  /** The term for which `#times` holds. */
  #term = 0;
  /** How many revocations were proposed, and have no outcome yet. */
  #revoking = 0;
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
    this.#planCheck(CHECK_MS);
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
    const times = this.#presentTimes();
    times.begin(times.of(lease));
    return lease.ttlSeconds;
  }

  /** Returns how many whole seconds are left of the lease. Only for a server that leads, as `renew`. */
  remainingSeconds(id: LeaseId): number {
    const lease = this.#machine.store.leases.get(id);
    return lease === null ? 0 : Math.max(0, Math.floor(this.#remainingMs(lease) / 1000));
  }

  #planCheck(delayMs: number): void {
    this.#timer = this.#clock.setTimer(delayMs, () => {
      const isLeader = this.#node.status().role === "leader";
      if (!isLeader) this.#forgetTimes();
      const hasMore = isLeader && this.#presentTimes().discover(STEP_LEASES);
      if (isLeader && !this.#machine.clusterInfo.isCorrupt) this.#revokeEnded(this.#presentTimes());
      this.#planCheck(hasMore ? STEP_PAUSE_MS : CHECK_MS);
    });
  }

  #revokeEnded(times: LeaseTimes): void {
    while (this.#revoking < MAX_REVOKING) {
      const time = times.takeEnded();
      if (time === null) return;
      this.#revoking += 1;
      void this.#node
        .put({ kind: "revokeLease", lease: time.lease.id, request: null, routed: null })
        .finally(() => {
          this.#revoking -= 1;
          times.putBack(time);
        });
    }
  }

  #remainingMs(lease: Lease): number {
    return this.#presentTimes().of(lease).endsAtMs - this.#clock.nowMs();
  }

  #presentTimes(): LeaseTimes {
    const { currentTerm } = this.#node.status();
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
