import type { EtcdClient } from "./etcd-client.ts";

/** Renewals in the time that the lease has. */
const RENEWALS = 6;

/** A lease that is renewed until it is released. */
export class HeldLease implements AsyncDisposable {
  /** An int64 as text. */
  readonly id: string;
  readonly #client: EtcdClient;
  readonly #ttlMs: number;
  readonly #atRisk = new AbortController();
  readonly #lost = new AbortController();
  readonly #released = new AbortController();
  #timers: readonly NodeJS.Timeout[] = [];

  private constructor(client: EtcdClient, id: string, ttlMs: number) {
    this.#client = client;
    this.id = id;
    this.#ttlMs = ttlMs;
  }

  /** Rejects with RaftKvError. */
  static async grant(client: EtcdClient, ttlSeconds: number): Promise<HeldLease> {
    const sentAtMs = performance.now();
    const { ID, TTL } = await client.call("Lease/LeaseGrant", { TTL: ttlSeconds });
    const lease = new HeldLease(client, ID, Number(TTL) * 1000);
    lease.#renewed(sentAtMs);
    void lease.#renewUntilReleased();
    return lease;
  }

  /** Aborted when no renewal has succeeded for two thirds of the time, and when the lease is lost. */
  get atRisk(): AbortSignal {
    return this.#atRisk.signal;
  }

  /** Aborted before the cluster may end the lease, or when it has done so. */
  get lost(): AbortSignal {
    return this.#lost.signal;
  }

  /** Ends the lease, which deletes its keys. Without an answer, they are deleted when its time is over. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#released.abort();
    for (const timer of this.#timers) clearTimeout(timer);
    if (!this.lost.aborted) await this.#client.call("Lease/LeaseRevoke", { ID: this.id }).catch(() => {});
  }

  async #renewUntilReleased(): Promise<void> {
    while (!this.#released.signal.aborted && !this.lost.aborted) {
      await Bun.sleep(this.#ttlMs / RENEWALS);
      const sentAtMs = performance.now();
      // After an error, the next attempt may succeed in time.
      const seconds = await this.#client.renew(this.id, this.#released.signal).catch(() => null);
      if (seconds === 0) this.#lose();
      else if (seconds !== null) this.#renewed(sentAtMs);
    }
  }

  /** The leader counts the time from when it gets a renewal, which is later than `sentAtMs`. */
  #renewed(sentAtMs: number): void {
    for (const timer of this.#timers) clearTimeout(timer);
    if (this.#released.signal.aborted) return;
    const agoMs = performance.now() - sentAtMs;
    this.#timers = [
      setTimeout(() => this.#atRisk.abort(), (this.#ttlMs * 2) / 3 - agoMs),
      setTimeout(() => this.#lose(), this.#ttlMs - agoMs),
    ];
  }

  #lose(): void {
    this.#atRisk.abort();
    this.#lost.abort();
  }
}
