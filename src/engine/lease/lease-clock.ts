import { FIRST_VERSION } from "../kv/cluster-version.ts";
import type { LeaseId } from "../kv/key-version.ts";
import type { Lease } from "../kv/leases.ts";
import type { StateReader } from "../kv/state-reader.ts";
import type { Clock, Timer } from "../../base/clock.ts";
import type { Node } from "../node/node.ts";
import { SavedTtls } from "./saved-ttls.ts";
import { LeaseTimes, type LeaseTime } from "./lease-times.ts";
import { PendingRevocations } from "./pending-revocations.ts";

const CHECK_MS = 500;

/** A longer time between two checks does not count: the process was stalled, and renewals may be waiting in its sockets. */
const MAX_COUNTED_MS = 2 * CHECK_MS;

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
 * saved TTL has left it, so that a change of leaders never shortens one.
 */
export class LeaseClock {
  /** Only metrics read these. */
  readonly counts = { renewed: 0, expired: 0 };
  readonly #node: Pick<Node, "status" | "execute" | "entryAt">;
  readonly #machine: Pick<StateReader, "store" | "clusterInfo" | "appliedIndex">;
  readonly #clock: Clock;
  readonly #savedTtls: SavedTtls;
  readonly #revocations: PendingRevocations;
  /** When the last check ran, and how much of the time until then does not count. */
  #checkedMs = Infinity;
  #stalledMs = 0;
  /** null while this server does not lead. */
  #times: LeaseTimes | null = null;
  /** The term for which `#times` holds. */
  #term: number | null = null;
  /** How many revocations were proposed, and have no outcome yet. */
  #revoking = 0;
  #timer: Timer | null = null;

  constructor(
    node: Pick<Node, "status" | "execute" | "entryAt">,
    machine: Pick<StateReader, "store" | "clusterInfo" | "appliedIndex">,
    clock: Clock,
  ) {
    this.#node = node;
    this.#machine = machine;
    this.#clock = clock;
    this.#savedTtls = new SavedTtls(node);
    this.#revocations = new PendingRevocations(node);
  }

  start(): void {
    this.#planCheck(CHECK_MS);
  }

  stop(): void {
    this.#timer?.cancel();
  }

  /** Returns whether this leader can renew the leases without applying more entries: they exist, and nothing revokes them. */
  areSettled(ids: readonly LeaseId[]): boolean {
    const { store, appliedIndex } = this.#machine;
    if (this.#leadingTerm() === null) return false;
    const revoked = this.#revocations.after(appliedIndex);
    return ids.every((id) => store.leases.has(id) && !revoked.has(id));
  }

  /** Keeps leases from ending while their renewals wait for an answer. This promises nothing, so any leader may do it. */
  extend(ids: readonly LeaseId[]): void {
    const term = this.#leadingTerm();
    if (term === null) return;
    const times = this.#presentTimes(term);
    for (const id of ids) this.#beginAgain(id, times);
  }

  /**
   * Gives the lease its whole time again. Returns the time in seconds; 0 if the lease does not exist or has ended. Only a
   * server that has just confirmed its leadership may call this, and it must wait for `undoSavedTtl` before it answers.
   */
  renew(id: LeaseId): number {
    const seconds = this.#beginAgain(id, this.#presentTimes());
    this.counts.renewed += Number(seconds > 0);
    return seconds;
  }

  #beginAgain(id: LeaseId, times: LeaseTimes): number {
    const lease = this.#machine.store.leases.get(id);
    if (lease === null) return 0;
    const time = times.of(lease);
    if (time.endsAtMs <= this.#nowMs()) return 0;
    times.begin(time, lease.ttlSeconds);
    return lease.ttlSeconds;
  }

  /**
   * For a lease that was renewed in this turn. Resolves to whether every later leader will honour the renewal; null: that is so
   * already, because the lease has no saved TTL.
   */
  undoSavedTtl(id: LeaseId): Promise<boolean> | null {
    const term = this.#leadingTerm();
    if (term === null) return Promise.resolve(false);
    const lease = this.#machine.store.leases.get(id);
    const saving = lease === null ? null : this.#presentTimes(term).of(lease).saving;
    return saving === null ? null : this.#savedTtls.undo(saving);
  }

  /** Returns how many whole seconds are left of the lease. Only for a server that leads, as `renew`. */
  remainingSeconds(id: LeaseId): number {
    const lease = this.#machine.store.leases.get(id);
    return lease === null ? 0 : Math.max(0, Math.floor(this.#remainingMs(lease) / 1000));
  }

  #planCheck(delayMs: number): void {
    this.#checkedMs = this.#clock.nowMs();
    this.#timer = this.#clock.setTimer(delayMs, () => {
      this.#stalledMs = this.#clock.nowMs() - this.#nowMs();
      this.#checkedMs = this.#clock.nowMs();
      const isLeader = this.#leadingTerm() !== null;
      if (!isLeader) this.#forgetTimes();
      const hasMore = isLeader && this.#presentTimes().discover(STEP_LEASES);
      this.#revokeEnded();
      const savesTimes = isLeader && this.#machine.clusterInfo.version > FIRST_VERSION;
      const isSaving = savesTimes && this.#savedTtls.saveDue(this.#presentTimes());
      this.#planCheck(hasMore || isSaving ? STEP_PAUSE_MS : CHECK_MS);
    });
  }

  #revokeEnded(): void {
    if (this.#leadingTerm() === null || this.#machine.clusterInfo.isCorrupt) return;
    const times = this.#presentTimes();
    let revoked: ReadonlySet<LeaseId> | null = null;
    const skipped: LeaseTime[] = [];
    while (this.#revoking < MAX_REVOKING) {
      const time = times.takeEnded();
      if (time === null) break;
      // The command names only the id. Behind another revocation, it could end a newer lease with that id.
      revoked ??= this.#revocations.after(this.#machine.appliedIndex);
      if (revoked.has(time.lease.id)) {
        skipped.push(time);
        continue;
      }
      void this.#revoke(times, time);
    }
    for (const each of skipped) times.putBack(each);
  }

  async #revoke(times: LeaseTimes, time: LeaseTime): Promise<void> {
    const lease = time.lease.id;
    this.#revoking += 1;
    const outcome = await this.#node.execute({ kind: "revokeLease", lease, request: null, routed: null });
    this.#revoking -= 1;
    times.putBack(time);
    if (outcome.kind !== "done") return;
    this.counts.expired += Number(outcome.result.kind === "applied");
    // More leases may have ended than are revoked at a time. They do not wait for the next check.
    if (this.#revoking === MAX_REVOKING / 2) this.#revokeEnded();
  }

  /** Returns the time as leases count it. */
  #nowMs(): number {
    return Math.min(this.#clock.nowMs(), this.#checkedMs + MAX_COUNTED_MS) - this.#stalledMs;
  }

  #remainingMs(lease: Lease): number {
    return this.#presentTimes().of(lease).endsAtMs - this.#nowMs();
  }

  /** null also until this leader has applied its no-op: it may know a saved TTL, but not the entry that has undone it. */
  #leadingTerm(): number | null {
    // Leases get their whole time when the standby opens.
    if (this.#machine.clusterInfo.isStandby) return null;
    const { role, noopIndex, currentTerm } = this.#node.status();
    return role === "leader" && this.#machine.appliedIndex >= (noopIndex ?? 0) ? currentTerm : null;
  }

  #presentTimes(currentTerm: number | null = this.#leadingTerm()): LeaseTimes {
    const { leases } = this.#machine.store;
    if (currentTerm !== this.#term || leases !== this.#times?.leases) this.#forgetTimes();
    this.#term = currentTerm;
    return (this.#times ??= new LeaseTimes(leases, { nowMs: () => this.#nowMs() }));
  }

  #forgetTimes(): void {
    this.#times?.close();
    this.#times = null;
  }
}
