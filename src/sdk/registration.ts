/** Implements `register`, which keeps a key in the store for as long as this process runs and can reach the cluster. */
import { backoffMs, type Backoff } from "../base/backoff.ts";
import { linkedAbortController, onAbort, sleep, type TimeBudget } from "../client-core/budget.ts";
import type { FailoverConnection } from "../client-core/connection.ts";
import { KvError, hasCode } from "../client-core/errors.ts";
import type { HeldLease } from "./lease.ts";
import { nextChange } from "./locks.ts";
import { RPCS, responseRevision } from "../client-core/rpcs.ts";
import type { Registration } from "./types.ts";
import { warn } from "./warning.ts";

const RETRY: Backoff = { firstMs: 50, maxMs: 2000 };

interface Registrant {
  readonly connection: FailoverConnection;
  readonly key: Buffer;
  readonly value: Buffer;
  readonly newLease: (budget: TimeBudget, connection: FailoverConnection) => Promise<HeldLease>;
}

export class HeldRegistration implements Registration {
  readonly #registrant: Registrant;
  readonly #ended: AbortController;
  /** The leases of this registration to which the key may still be attached, by id. */
  readonly #leases = new Map<bigint, HeldLease>();
  #lease: HeldLease;
  /** The lease that the key had when it was last read. */
  #keyLeaseId: bigint | undefined;
  #connection: FailoverConnection;
  /**
   * Whether to overwrite the key even if it has a foreign lease. A restored backup can hold the key of a process that
   * is long gone.
   */
  #overwritesForeignKey = false;
  /** The last warning since the key was last registered, so that retries do not repeat it. */
  #warning: string | undefined;

  private constructor(registrant: Registrant, lease: HeldLease) {
    this.#registrant = registrant;
    this.#connection = registrant.connection;
    this.#ended = linkedAbortController(registrant.connection.closed);
    this.#lease = lease;
    this.#keyLeaseId = lease.id;
    this.#leases.set(lease.id, lease);
    void this.#keepRegistered().catch((error: KvError) => {
      if (error.code !== "closed") this.#warn(`has ended: ${error.message}`);
      return this.#end(error);
    });
  }

  /** Replaces the key if it exists: a restarted process must not wait for the lease of its predecessor. Rejects with KvError. */
  static async register(registrant: Registrant, budget: TimeBudget): Promise<HeldRegistration> {
    const { connection, key, value, newLease } = registrant;
    for (;;) {
      const lease = await newLease(budget, connection);
      // The transaction also reads the key, so that it fails at once if the user lacks the read permission that the
      // later watch needs.
      const success = [
        { request_range: { key, count_only: true } },
        { request_put: { key, value, lease: lease.id } },
      ];
      try {
        await connection.write(RPCS.txn, { success }, budget);
        return new HeldRegistration(registrant, lease);
      } catch (error) {
        await lease[Symbol.asyncDispose]();
        if (!hasCode(error, "leaseExpired")) throw error;
      }
    }
  }

  get isRegistered(): boolean {
    this.#lease.checkExpiry();
    return this.#keyLeaseId === this.#lease.id && !this.#lease.signal.aborted && !this.signal.aborted;
  }

  get signal(): AbortSignal {
    return this.#ended.signal;
  }

  get error(): KvError | undefined {
    return hasCode(this.signal.reason, "closed") ? undefined : this.signal.reason;
  }

  readonly close = (): Promise<void> => this.#end(new KvError("closed", "the registration is closed"));

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Ends the registration. It revokes the leases instead of deleting the key, which another process may own by now. */
  async #end(reason: KvError): Promise<void> {
    this.#ended.abort(reason);
    await Promise.all(Array.from(this.#leases.values(), (lease) => lease[Symbol.asyncDispose]()));
  }

  /** Puts the key again whenever it is lost. Rejects when the registration is closed, or after a permanent error. */
  async #keepRegistered(): Promise<never> {
    const { signal } = this;
    for (let failures = 0; ;) {
      signal.throwIfAborted();
      const { replaced } = this.#connection;
      const attempt = linkedAbortController(signal, replaced);
      const forget = onAbort(replaced, () => this.#lease.stopRenewing());
      try {
        if (this.#lease.signal.aborted) {
          const budget = this.#connection.budgetOf({ signal: attempt.signal });
          this.#lease = await this.#registrant.newLease(budget, this.#connection);
        }
        this.#leases.set(this.#lease.id, this.#lease);
        attempt.signal.throwIfAborted();
        await this.#putOrWatch(this.#lease);
        failures = 0;
      } catch (error) {
        if (replaced.aborted || hasCode(error, "clusterChanged")) this.#startOver();
        else if (hasCode(error, "leaseExpired")) this.#lease.stopRenewing();
        else if (hasCode(error, "noSpace")) this.#warn("waits until the cluster has space");
        else if (!hasCode(error, "unavailable", "overloaded", "unknownOutcome")) throw error;
        await sleep(backoffMs(RETRY, ++failures) * (0.5 + Math.random()), { signal });
      } finally {
        forget();
        attempt.abort();
      }
    }
  }

  #startOver(): void {
    this.#warn("starts over, because a restored or different cluster has answered");
    this.#lease.stopRenewing();
    this.#connection = this.#connection.latest;
    // Overwrite the key in the new cluster, unless another process had already taken the key over in the old one.
    this.#overwritesForeignKey ||= this.#keyLeaseId === undefined || this.#leases.has(this.#keyLeaseId);
  }

  #warn(what: string): void {
    if (what === this.#warning || this.signal.aborted) return;
    this.#warning = what;
    warn(`the registration of ${JSON.stringify(this.#registrant.key.toString())} ${what}`);
  }

  /**
   * Puts the key if it is missing or has a stale lease, or else waits for its next change. The key of another process
   * is left alone, or the two would overwrite each other forever.
   */
  async #putOrWatch(lease: HeldLease): Promise<void> {
    const connection = this.#connection;
    const { key, value } = this.#registrant;
    const budget = connection.budgetOf({ signal: lease.signal });
    const response = await connection.read(RPCS.range, { key }, budget);
    const [stored] = response.kvs;
    this.#keyLeaseId = stored?.lease;
    for (const id of this.#leases.keys())
      if (id !== lease.id && id !== this.#keyLeaseId) this.#leases.delete(id);
    if (
      stored === undefined ||
      (stored.lease !== lease.id && (this.#overwritesForeignKey || this.#leases.has(stored.lease)))
    ) {
      const isUnchanged = { key, target: "MOD", mod_revision: stored?.mod_revision ?? 0 } as const;
      const put = { request_put: { key, value, lease: lease.id } };
      await connection.write(RPCS.txn, { compare: [isUnchanged], success: [put] }, budget);
    } else {
      this.#overwritesForeignKey = false;
      this.#warning = undefined;
      await nextChange(connection, { key }, responseRevision(response), lease.signal);
    }
  }
}
