import type { ByteString } from "../../base/byte-string.ts";
import { NO_LEASE, type LeaseId } from "./key-version.ts";
import { RunningDigest } from "./running-digest.ts";

/**
 * A lease deletes its keys when it is revoked. The state machine knows no time: the leader revokes a lease that its client
 * has not renewed.
 */
export interface Lease {
  readonly id: LeaseId;
  readonly ttlSeconds: number;
  readonly keys: ReadonlySet<ByteString>;
}

export interface LeaseListener {
  granted(lease: Lease): void;
  removed(lease: Lease): void;
}

export class Leases {
  /** Set while this server leads. It changes nothing here. */
  listener: LeaseListener | null = null;
  readonly #leases = new Map<LeaseId, Lease & { readonly keys: Set<ByteString> }>();
  readonly #digest = new RunningDigest();

  get size(): number {
    return this.#leases.size;
  }

  has(id: LeaseId): boolean {
    return this.#leases.has(id);
  }

  get(id: LeaseId): Lease | null {
    return this.#leases.get(id) ?? null;
  }

  /** In the order in which they were granted. */
  all(): IterableIterator<Lease> {
    return this.#leases.values();
  }

  /** Returns false if the lease exists. */
  grant(id: LeaseId, ttlSeconds: number): boolean {
    if (this.#leases.has(id)) return false;
    this.#digest.toggle(`${id}`, () => ttlSeconds);
    const lease = { id, ttlSeconds, keys: new Set<ByteString>() };
    this.#leases.set(id, lease);
    this.listener?.granted(lease);
    return true;
  }

  /** Its keys must have been deleted before. */
  remove(id: LeaseId): void {
    const lease = this.#leases.get(id);
    if (lease === undefined) return;
    this.#digest.toggle(`${id}`, () => lease.ttlSeconds);
    this.#leases.delete(id);
    this.listener?.removed(lease);
  }

  /** Records that a key has changed from one lease to another. Either can be NO_LEASE. */
  move(key: ByteString, from: LeaseId, to: LeaseId): void {
    if (from === to) return;
    if (from !== NO_LEASE) this.#leases.get(from)?.keys.delete(key);
    if (to !== NO_LEASE) this.#leases.get(to)?.keys.add(key);
  }

  /** Of the ids and TTLs, for tests: see RunningDigest. */
  digest(): bigint {
    return this.#digest.read(this.#digested());
  }

  *#digested(): Generator<readonly [name: string, value: unknown], void, undefined> {
    for (const { id, ttlSeconds } of this.all()) yield [`${id}`, ttlSeconds];
  }
}
