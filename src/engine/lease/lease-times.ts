import { INT64_SCRATCH_HALVES, INT64_SCRATCH } from "../../base/protobuf/message-cursor.ts";
import type { LeaseRecord, SavedTtl, LeaseListener } from "../kv/leases.ts";
import type { LeaseReader } from "../kv/store/store-reader.ts";
import type { Clock } from "../../base/clock.ts";
import { DeadlineHeap, type DeadlineHeapItem } from "./deadlines.ts";

export interface LeaseDeadline extends DeadlineHeapItem {
  readonly lease: LeaseRecord;
  /** The schedule for saving the remaining TTL in the log. Null for leases shorter than LONG_LEASE_MIN_TTL_SECONDS. */
  readonly ttlSaveSchedule: TtlSaveSchedule | null;
}

/**
 * The leader periodically saves a lease's remaining TTL in the log, if the full TTL is at least
 * LONG_LEASE_MIN_TTL_SECONDS. This tracks when the next save is due, and whether a renewal must clear a saved TTL.
 */
export interface TtlSaveSchedule extends DeadlineHeapItem {
  readonly lease: LeaseRecord;
  /**
   * `ttlSavesProposed` counts the proposals to save this lease's remaining TTL. `ttlSavesUndoneByRenewal` counts how many of
   * those saves were since cleared by a committed entry, after a renewal. If the two differ, the log may still hold a
   * saved TTL.
   */
  ttlSavesProposed: number;
  ttlSavesUndoneByRenewal: number;
}

/**
 * The remaining TTL is saved in the log only for leases at least this long. A new leader restarts shorter leases with
 * their full TTL, which delays their expiry only a little.
 */
const LONG_LEASE_MIN_TTL_SECONDS = 120;

/**
 * A saved remaining TTL is rounded up to this minimum, so that after a leader change the client has time to reconnect
 * and renew.
 */
const SAVED_TTL_FLOOR_SECONDS = 5;

/** Returns the interval between saves of a lease's remaining TTL: 1/30 of the TTL, clamped to between 10 s and 5 minutes. */
function ttlSaveIntervalMs({ ttlSeconds }: LeaseRecord): number {
  return 1000 * Math.min(300, Math.max(10, ttlSeconds / 30));
}

/** Leases are sharded over this many maps, because resizing one map of a million leases blocks the event loop. */
const DEADLINE_SHARD_COUNT = 64;

/** The lease deadlines of one leader in one term. A lease's timer starts when the leader first sees the lease. */
export class LeaseDeadlines implements LeaseListener {
  readonly leases: LeaseReader;
  readonly #clock: Pick<Clock, "nowMs">;
  /** Deadlines are keyed by lease object, so a new lease that reuses an id gets a new deadline. */
  readonly #deadlineShards = Array.from(
    { length: DEADLINE_SHARD_COUNT },
    () => new Map<LeaseRecord, LeaseDeadline>(),
  );
  readonly #deadlines = new DeadlineHeap<LeaseDeadline>();
  readonly #ttlSaveSchedules = new DeadlineHeap<TtlSaveSchedule>();
  readonly #leasesAwaitingTimers: Iterator<LeaseRecord>;

  constructor(leases: LeaseReader, clock: Pick<Clock, "nowMs">) {
    this.leases = leases;
    this.#clock = clock;
    this.#leasesAwaitingTimers = leases.all();
    leases.listener = this;
  }

  close(): void {
    this.leases.listener = null;
  }

  /**
   * A new leader has no timers for the leases that already exist. Starts up to `count` of them, and returns whether
   * there may be more.
   */
  startTimersOfExistingLeases(count: number): boolean {
    for (let left = count; left > 0; left--) {
      const next = this.#leasesAwaitingTimers.next();
      if (next.done === true) return false;
      this.deadlineOf(next.value);
    }
    return true;
  }

  deadlineOf(lease: LeaseRecord): LeaseDeadline {
    let time = this.#shardOf(lease).get(lease);
    if (time === undefined) {
      const proposed = Number(lease.remainingSeconds !== null);
      const isLong = proposed > 0 || lease.ttlSeconds >= LONG_LEASE_MIN_TTL_SECONDS;
      const saving = isLong
        ? { lease, dueAtMs: 0, heapIndex: -1, ttlSavesProposed: proposed, ttlSavesUndoneByRenewal: 0 }
        : null;
      time = { lease, dueAtMs: 0, heapIndex: -1, ttlSaveSchedule: saving };
      this.#shardOf(lease).set(lease, time);
      this.setExpiry(time, lease.remainingSeconds ?? lease.ttlSeconds);
    }
    return time;
  }

  /** Sets a lease to expire `seconds` from now. */
  setExpiry(time: LeaseDeadline, seconds: number): void {
    const nowMs = this.#clock.nowMs();
    time.dueAtMs = nowMs + 1000 * seconds;
    this.#deadlines.addOrUpdate(time);
    if (time.ttlSaveSchedule !== null) this.#scheduleTtlSave(time.ttlSaveSchedule, nowMs);
  }

  /**
   * Returns the remaining TTLs of up to `count` leases that are due to be saved. The caller must propose them in this
   * turn, before a renewal can outdate them.
   */
  takeTtlsToSave(count: number): readonly SavedTtl[] {
    const nowMs = this.#clock.nowMs();
    const due: SavedTtl[] = [];
    while (due.length < count) {
      const next = this.#ttlSaveSchedules.earliest;
      if (next === null || next.dueAtMs > nowMs) break;
      const { id, grantIndex } = next.lease;
      const remainingSeconds = Math.max(
        SAVED_TTL_FLOOR_SECONDS,
        Math.ceil((this.deadlineOf(next.lease).dueAtMs - nowMs) / 1000),
      );
      due.push({ id, grantIndex, remainingSeconds });
      next.ttlSavesProposed += 1;
      this.#scheduleTtlSave(next, nowMs);
    }
    return due;
  }

  #scheduleTtlSave(saving: TtlSaveSchedule, nowMs: number): void {
    saving.dueAtMs = nowMs + ttlSaveIntervalMs(saving.lease);
    this.#ttlSaveSchedules.addOrUpdate(saving);
  }

  /**
   * Removes an expired lease from the queue and returns it, or returns null if none has expired. `requeueToRetryRevocation` puts
   * it back.
   */
  takeExpired(): LeaseDeadline | null {
    const { earliest } = this.#deadlines;
    if (earliest === null || earliest.dueAtMs > this.#clock.nowMs()) return null;
    this.#deadlines.delete(earliest);
    return earliest;
  }

  /** Requeues an expired lease for another revocation attempt, unless it is gone. */
  requeueToRetryRevocation(time: LeaseDeadline): void {
    if (this.#shardOf(time.lease).has(time.lease)) this.#deadlines.addOrUpdate(time);
  }

  onGranted(lease: LeaseRecord): void {
    this.deadlineOf(lease);
  }

  onRemoved(lease: LeaseRecord): void {
    const time = this.#shardOf(lease).get(lease);
    if (time === undefined) return;
    this.#deadlines.delete(time);
    if (time.ttlSaveSchedule !== null) this.#ttlSaveSchedules.delete(time.ttlSaveSchedule);
    this.#shardOf(lease).delete(lease);
  }

  #shardOf({ id }: LeaseRecord): Map<LeaseRecord, LeaseDeadline> {
    INT64_SCRATCH[0] = id;
    return this.#deadlineShards[(INT64_SCRATCH_HALVES[0] as number) & (DEADLINE_SHARD_COUNT - 1)] as Map<
      LeaseRecord,
      LeaseDeadline
    >;
  }
}
