import type { LeaseId } from "../kv/key-version.ts";
import type { LeaseRecord } from "../kv/leases.ts";
import type { StateReader } from "../kv/state-reader.ts";
import type { Clock, Timer } from "../../base/clock.ts";
import { LOAD_THRESHOLDS } from "../../base/load-thresholds.ts";
import type { Node } from "../node/node.ts";
import { LeaseTtlSaver } from "./saved-ttls.ts";
import { LeaseDeadlines, type LeaseDeadline } from "./lease-times.ts";
import { PendingRevocations } from "./pending-revocations.ts";

const EXPIRY_CHECK_INTERVAL_MS = 500;

/**
 * Leases age by at most this much between two expiry checks. A longer gap means that the process was paused. The pause
 * must not expire leases, because their keep-alives may still be unread in socket buffers.
 */
const MAX_TTL_DECREASE_PER_CHECK_MS = 2 * EXPIRY_CHECK_INTERVAL_MS;

const BACKLOGGED_EXPIRY_CHECK_INTERVAL_MS = 1;

/** The limit on in-flight revocations. It leaves most of the leader's 4,096 proposal slots to clients. */
const MAX_REVOCATIONS_IN_FLIGHT = 1000;

/**
 * Expires leases. An expired lease cannot be renewed, and the leader retries its revocation until it succeeds.
 *
 * Only the leader knows when leases were renewed. A new leader restarts each lease with its full TTL, or with its last
 * saved TTL, so a leader change never shortens a lease.
 */
export class LeaseExpiryManager {
  /** Counters for metrics. */
  readonly renewalAndExpiryCounts = { renewed: 0, expired: 0 };
  readonly #node: Pick<Node, "status" | "execute" | "entryAt">;
  readonly #machine: Pick<StateReader, "store" | "clusterInfo" | "appliedIndex">;
  readonly #clock: Clock;
  readonly #ttlSaver: LeaseTtlSaver;
  readonly #pendingRevocations: PendingRevocations;
  /** The time of the last expiry check. A long gap after it counts as a process stall, during which leases do not age. */
  #lastExpiryCheckAtMs = Infinity;
  #totalProcessStallMs = 0;
  /** The lease deadlines, or null while this server is not the leader. */
  #deadlines: LeaseDeadlines | null = null;
  /** The leader's term in which the lease deadlines were set. They are discarded when the term changes. */
  #termWhenDeadlinesWereSet: number | null = null;
  #revocationsInFlight = 0;
  #expiryCheckTimer: Timer | null = null;

  constructor(
    node: Pick<Node, "status" | "execute" | "entryAt">,
    machine: Pick<StateReader, "store" | "clusterInfo" | "appliedIndex">,
    clock: Clock,
  ) {
    this.#node = node;
    this.#machine = machine;
    this.#clock = clock;
    this.#ttlSaver = new LeaseTtlSaver(node);
    this.#pendingRevocations = new PendingRevocations(node);
  }

  start(): void {
    this.#scheduleCheck(EXPIRY_CHECK_INTERVAL_MS);
  }

  stop(): void {
    this.#expiryCheckTimer?.cancel();
  }

  /**
   * Returns true if this member is the leader, all the leases exist, and no unapplied log entry revokes any of them.
   * They can then be renewed without waiting for the log to be applied.
   */
  canRenewBeforeLogIsApplied(ids: readonly LeaseId[]): boolean {
    const { store, appliedIndex } = this.#machine;
    if (this.#termIfAllowedToExpireLeases() === null) return false;
    const revoked = this.#pendingRevocations.leasesRevokedByEntriesAfter(appliedIndex);
    return ids.every((id) => store.leases.has(id) && !revoked.has(id));
  }

  /**
   * Restarts the leases' TTLs, so that they do not expire while their keep-alive requests are queued. This needs no
   * leadership confirmation, because nothing is acknowledged to a client yet.
   */
  renewBeforeLeadershipCheck(ids: readonly LeaseId[]): void {
    const term = this.#termIfAllowedToExpireLeases();
    if (term === null) return;
    const times = this.#currentDeadlines(term);
    for (const id of ids) this.#resetTtl(id, times);
  }

  /**
   * Resets a lease to its full TTL, and returns that TTL in seconds. Returns 0 if the lease does not exist or has
   * expired. The caller must have just confirmed its leadership, and must await `clearSavedTtl` before it answers the
   * client.
   */
  renewAndGetTtlSeconds(id: LeaseId): number {
    const seconds = this.#resetTtl(id, this.#currentDeadlines());
    this.renewalAndExpiryCounts.renewed += Number(seconds > 0);
    return seconds;
  }

  #resetTtl(id: LeaseId, times: LeaseDeadlines): number {
    const lease = this.#machine.store.leases.get(id);
    if (lease === null) return 0;
    const time = times.deadlineOf(lease);
    if (time.dueAtMs <= this.#nowExcludingStallsMs()) return 0;
    times.setExpiry(time, lease.ttlSeconds);
    return lease.ttlSeconds;
  }

  /**
   * Must be called in the turn that renews a lease. The log may hold the lease's remaining TTL from before the renewal,
   * with which a later leader would expire the lease early. This clears that saved TTL. Returns null if there is
   * nothing to clear, or a promise of whether the change committed.
   */
  clearSavedTtl(id: LeaseId): Promise<boolean> | null {
    const term = this.#termIfAllowedToExpireLeases();
    if (term === null) return Promise.resolve(false);
    const lease = this.#machine.store.leases.get(id);
    const saving = lease === null ? null : this.#currentDeadlines(term).deadlineOf(lease).ttlSaveSchedule;
    return saving === null ? null : this.#ttlSaver.clearSavedTtl(saving);
  }

  /** Returns the remaining TTL in whole seconds. The caller must have confirmed its leadership. */
  remainingSeconds(id: LeaseId): number {
    const lease = this.#machine.store.leases.get(id);
    return lease === null ? 0 : Math.max(0, Math.floor(this.#remainingMs(lease) / 1000));
  }

  #scheduleCheck(delayMs: number): void {
    this.#lastExpiryCheckAtMs = this.#clock.nowMs();
    this.#expiryCheckTimer = this.#clock.setTimer(delayMs, () => {
      this.#totalProcessStallMs = this.#clock.nowMs() - this.#nowExcludingStallsMs();
      this.#lastExpiryCheckAtMs = this.#clock.nowMs();
      const isLeader = this.#termIfAllowedToExpireLeases() !== null;
      if (!isLeader) this.#discardDeadlines();
      const hasMore =
        isLeader && this.#currentDeadlines().startTimersOfExistingLeases(LOAD_THRESHOLDS.leaseTimersPerBatch);
      this.#revokeExpired();
      const isSaving = isLeader && this.#ttlSaver.saveDueTtls(this.#currentDeadlines());
      this.#scheduleCheck(
        hasMore || isSaving ? BACKLOGGED_EXPIRY_CHECK_INTERVAL_MS : EXPIRY_CHECK_INTERVAL_MS,
      );
    });
  }

  #revokeExpired(): void {
    if (this.#termIfAllowedToExpireLeases() === null || this.#machine.clusterInfo.isBlockedByCorruptAlarm)
      return;
    const times = this.#currentDeadlines();
    let revoked: ReadonlySet<LeaseId> | null = null;
    const skipped: LeaseDeadline[] = [];
    while (this.#revocationsInFlight < MAX_REVOCATIONS_IN_FLIGHT) {
      const time = times.takeExpired();
      if (time === null) break;
      // Skip a lease that an unapplied log entry already revokes. By the time that a second revocation is applied, a
      // new lease could have the same id, and would be revoked by mistake.
      revoked ??= this.#pendingRevocations.leasesRevokedByEntriesAfter(this.#machine.appliedIndex);
      if (revoked.has(time.lease.id)) {
        skipped.push(time);
        continue;
      }
      void this.#revoke(times, time);
    }
    for (const each of skipped) times.requeueToRetryRevocation(each);
  }

  async #revoke(times: LeaseDeadlines, time: LeaseDeadline): Promise<void> {
    const lease = time.lease.id;
    this.#revocationsInFlight += 1;
    const outcome = await this.#node.execute({ kind: "revokeLease", lease, request: null, routed: null });
    this.#revocationsInFlight -= 1;
    times.requeueToRetryRevocation(time);
    if (outcome.kind !== "done") return;
    this.renewalAndExpiryCounts.expired += Number(outcome.result.kind === "applied");
    // Propose more revocations once half of those in flight are done, so that a backlog of expired leases does not wait
    // for the next expiry check.
    if (this.#revocationsInFlight === MAX_REVOCATIONS_IN_FLIGHT / 2) this.#revokeExpired();
  }

  /** Returns the monotonic time, excluding process stalls. */
  #nowExcludingStallsMs(): number {
    return (
      Math.min(this.#clock.nowMs(), this.#lastExpiryCheckAtMs + MAX_TTL_DECREASE_PER_CHECK_MS) -
      this.#totalProcessStallMs
    );
  }

  #remainingMs(lease: LeaseRecord): number {
    return this.#currentDeadlines().deadlineOf(lease).dueAtMs - this.#nowExcludingStallsMs();
  }

  /**
   * Returns the current term if this member is the leader and has applied the term's no-op entry, and otherwise null.
   * Until the no-op is applied, the saved TTLs may be stale.
   */
  #termIfAllowedToExpireLeases(): number | null {
    // Leases do not expire on a standby. Their full TTL starts when the standby is promoted.
    if (this.#machine.clusterInfo.isStandby) return null;
    const { role, noopIndex, currentTerm } = this.#node.status();
    return role === "leader" && this.#machine.appliedIndex >= (noopIndex ?? 0) ? currentTerm : null;
  }

  #currentDeadlines(currentTerm: number | null = this.#termIfAllowedToExpireLeases()): LeaseDeadlines {
    const { leases } = this.#machine.store;
    if (currentTerm !== this.#termWhenDeadlinesWereSet || leases !== this.#deadlines?.leases)
      this.#discardDeadlines();
    this.#termWhenDeadlinesWereSet = currentTerm;
    return (this.#deadlines ??= new LeaseDeadlines(leases, { nowMs: () => this.#nowExcludingStallsMs() }));
  }

  #discardDeadlines(): void {
    this.#deadlines?.close();
    this.#deadlines = null;
  }
}
