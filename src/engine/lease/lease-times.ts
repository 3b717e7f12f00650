import type { Lease, LeaseListener, Leases } from "../kv/leases.ts";
import type { Clock } from "../node/clock.ts";
import { Deadlines, type Deadline } from "./deadlines.ts";

export interface LeaseTime extends Deadline {
  readonly lease: Lease;
}

/** One map of a million leases would make a long turn whenever it grows. */
const MAPS = 64n;

/** When the leases end, as one leader counts it in one term. The time of a lease begins when the leader sees it for the first time. */
export class LeaseTimes implements LeaseListener {
  readonly leases: Leases;
  readonly #clock: Pick<Clock, "nowMs">;
  /** A lease that is granted again with the same id is another object. */
  readonly #times = Array.from({ length: Number(MAPS) }, () => new Map<Lease, LeaseTime>());
  readonly #deadlines = new Deadlines<LeaseTime>();
  readonly #unseen: Iterator<Lease>;

  constructor(leases: Leases, clock: Pick<Clock, "nowMs">) {
    this.leases = leases;
    this.#clock = clock;
    this.#unseen = leases.all();
    leases.listener = this;
  }

  close(): void {
    this.leases.listener = null;
  }

  /** Begins the times of up to `count` leases from before this term. Returns whether there may be more. */
  discover(count: number): boolean {
    for (let left = count; left > 0; left--) {
      const next = this.#unseen.next();
      if (next.done === true) return false;
      this.of(next.value);
    }
    return true;
  }

  of(lease: Lease): LeaseTime {
    let time = this.#mapOf(lease).get(lease);
    if (time === undefined) {
      time = { lease, endsAtMs: 0, position: -1 };
      this.#mapOf(lease).set(lease, time);
      this.begin(time);
    }
    return time;
  }

  /** Gives a lease its whole time. */
  begin(time: LeaseTime): void {
    time.endsAtMs = this.#clock.nowMs() + 1000 * time.lease.ttlSeconds;
    this.#deadlines.set(time);
  }

  /** Returns a lease whose time is over; null if there is none. It is not returned again before `putBack`. */
  takeEnded(): LeaseTime | null {
    const { earliest } = this.#deadlines;
    if (earliest === null || earliest.endsAtMs > this.#clock.nowMs()) return null;
    this.#deadlines.delete(earliest);
    return earliest;
  }

  /** Does nothing if the lease is gone. */
  putBack(time: LeaseTime): void {
    if (this.#mapOf(time.lease).has(time.lease)) this.#deadlines.set(time);
  }

  granted(lease: Lease): void {
    this.of(lease);
  }

  removed(lease: Lease): void {
    const time = this.#mapOf(lease).get(lease);
    if (time !== undefined) this.#deadlines.delete(time);
    this.#mapOf(lease).delete(lease);
  }

  #mapOf({ id }: Lease): Map<Lease, LeaseTime> {
    return this.#times[Number(id & (MAPS - 1n))] as Map<Lease, LeaseTime>;
  }
}
