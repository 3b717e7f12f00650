import type { ByteString } from "../../base/byte-string.ts";
import { NO_LEASE, type LeaseId } from "./key-version.ts";

/** The longest TTL that a member grants, as in etcd. */
export const MAX_TTL_SECONDS = 9_000_000_000;

/**
 * A lease and the keys attached to it, which are deleted when it is revoked. It has no expiry time, because the state
 * machine has no clock. The leader detects expired leases, and revokes them through the log.
 */
export interface LeaseRecord {
  readonly id: LeaseId;
  readonly ttlSeconds: number;
  /**
   * The remaining TTL as last saved in the log, from 1 to `ttlSeconds`. A new leader resumes the countdown from this
   * value. Null means the full TTL.
   */
  readonly remainingSeconds: number | null;
  /** The log index of the grant, which distinguishes leases that reuse an id. 0 if granted before cluster version 2. */
  readonly grantIndex: number;
  readonly keys: ReadonlySet<ByteString>;
}

/** The remaining TTL of a lease, as a leader has saved it in the log. */
export type SavedTtl = Pick<LeaseRecord, "id" | "grantIndex" | "remainingSeconds">;

interface StoredLease extends LeaseRecord {
  remainingSeconds: number | null;
  grantIndex: number;
  readonly keys: Set<ByteString>;
}

export interface LeaseListener {
  onGranted(lease: LeaseRecord): void;
  onRemoved(lease: LeaseRecord): void;
}

export class Leases {
  /** Observes grants and removals while this server is the leader. It must not modify the leases. */
  listener: LeaseListener | null = null;
  readonly #leases = new Map<LeaseId, StoredLease>();

  get size(): number {
    return this.#leases.size;
  }

  has(id: LeaseId): boolean {
    return this.#leases.has(id);
  }

  get(id: LeaseId): LeaseRecord | null {
    return this.#leases.get(id) ?? null;
  }

  /** Returns all leases in the order in which they were granted. */
  all(): IterableIterator<LeaseRecord> {
    return this.#leases.values();
  }

  /** Adds a lease. Returns false if its id is already in use. */
  grant(id: LeaseId, ttlSeconds: number, grantIndex: number = 0): boolean {
    if (this.#leases.has(id)) return false;
    const lease = { id, ttlSeconds, remainingSeconds: null, grantIndex, keys: new Set<ByteString>() };
    this.#leases.set(id, lease);
    this.listener?.onGranted(lease);
    return true;
  }

  /** Saves the remaining TTL of a lease, if the lease exists. Any value outside 1 to `ttlSeconds` resets it to the full TTL. */
  setRemainingSeconds(id: LeaseId, seconds: number | null): void {
    const lease = this.#leases.get(id);
    if (lease === undefined) return;
    lease.remainingSeconds = seconds !== null && seconds > 0 && seconds <= lease.ttlSeconds ? seconds : null;
  }

  /**
   * Changes a lease's TTL on a standby, where leases do not expire. The lease object is copied, because a snapshot in
   * progress may still refer to it.
   */
  setTtl(id: LeaseId, ttlSeconds: number): void {
    const lease = this.#leases.get(id);
    if (lease !== undefined) this.#leases.set(id, { ...lease, ttlSeconds });
  }

  /** Restores a saved TTL from a snapshot. Returns false if the lease does not exist. */
  restoreSavedTtl({ id, grantIndex, remainingSeconds }: SavedTtl): boolean {
    const lease = this.#leases.get(id);
    if (lease === undefined) return false;
    lease.grantIndex = grantIndex;
    this.setRemainingSeconds(id, remainingSeconds);
    return true;
  }

  /** Removes a lease. The caller must delete its keys first. */
  remove(id: LeaseId): void {
    const lease = this.#leases.get(id);
    if (lease === undefined) return;
    this.#leases.delete(id);
    this.listener?.onRemoved(lease);
  }

  /** Records that a key has changed from one lease to another. Either can be NO_LEASE. */
  moveKeyBetweenLeases(key: ByteString, from: LeaseId, to: LeaseId): void {
    if (from === to) return;
    if (from !== NO_LEASE) this.#leases.get(from)?.keys.delete(key);
    if (to !== NO_LEASE) this.#leases.get(to)?.keys.add(key);
  }
}
