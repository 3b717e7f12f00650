/** A key that exists for as long as its process runs and reaches the cluster. */
import { backoffMs, type Backoff } from "../base/backoff.ts";
import { following, sleep, type Budget } from "../calling/budget.ts";
import type { Connection } from "../calling/connection.ts";
import { KvError, hasCode } from "../calling/errors.ts";
import type { HeldLease } from "./lease.ts";
import { nextChange } from "./locks.ts";
import { RPCS, revisionOf } from "../calling/rpcs.ts";
import type { Registration } from "./types.ts";

const RETRY: Backoff = { firstMs: 50, maxMs: 2000 };

interface Registrant {
  readonly connection: Connection;
  readonly key: Buffer;
  readonly value: Buffer;
  readonly newLease: (budget: Budget) => Promise<HeldLease>;
}

export class HeldRegistration implements Registration {
  readonly #registrant: Registrant;
  readonly #ended: AbortController;
  /** The leases of this registration that may have the key. */
  readonly #leases = new Map<bigint, HeldLease>();
  #lease: HeldLease;
  /** The lease that the key had when it was last read. */
  #owner: bigint | undefined;

  private constructor(registrant: Registrant, lease: HeldLease) {
    this.#registrant = registrant;
    this.#ended = following(registrant.connection.closed);
    this.#lease = lease;
    this.#owner = lease.id;
    this.#leases.set(lease.id, lease);
    void this.#keepRegistered().catch((error: KvError) => this.#end(error));
  }

  /** Replaces the key if it exists: a restarted process must not wait for the lease of its predecessor. Rejects with KvError. */
  static async register(registrant: Registrant, budget: Budget): Promise<HeldRegistration> {
    const { connection, key, value, newLease } = registrant;
    for (;;) {
      const lease = await newLease(budget);
      // The read refuses a user that could not watch the key.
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
    this.#lease.checkTime();
    return this.#owner === this.#lease.id && !this.#lease.signal.aborted && !this.signal.aborted;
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

  /** Revokes instead of deleting, because the key may belong to a successor by now. */
  async #end(reason: KvError): Promise<void> {
    this.#ended.abort(reason);
    await Promise.all(Array.from(this.#leases.values(), (lease) => lease[Symbol.asyncDispose]()));
  }

  /** Rejects when the registration has ended, or with an error that waiting cannot cure. */
  async #keepRegistered(): Promise<never> {
    const { connection, newLease } = this.#registrant;
    const { signal } = this;
    for (let failures = 0; ;) {
      signal.throwIfAborted();
      try {
        if (this.#lease.signal.aborted) this.#lease = await newLease(connection.budgetOf({ signal }));
        this.#leases.set(this.#lease.id, this.#lease);
        signal.throwIfAborted();
        await this.#putOrWatch(this.#lease);
        failures = 0;
      } catch (error) {
        if (hasCode(error, "leaseExpired")) this.#lease.stopRenewing();
        else if (!hasCode(error, "unavailable", "overloaded", "unknownOutcome", "noSpace")) throw error;
        await sleep(backoffMs(RETRY, ++failures) * (0.5 + Math.random()), { signal });
      }
    }
  }

  /** Leaves the key of another process alone. Otherwise two processes would take it from each other without end. */
  async #putOrWatch(lease: HeldLease): Promise<void> {
    const { connection, key, value } = this.#registrant;
    const budget = connection.budgetOf({ signal: lease.signal });
    const response = await connection.read(RPCS.range, { key }, budget);
    const [stored] = response.kvs;
    this.#owner = stored?.lease;
    for (const id of this.#leases.keys()) if (id !== lease.id && id !== this.#owner) this.#leases.delete(id);
    if (stored === undefined || (stored.lease !== lease.id && this.#leases.has(stored.lease))) {
      const isUnchanged = { key, target: "MOD", mod_revision: stored?.mod_revision ?? 0 } as const;
      const put = { request_put: { key, value, lease: lease.id } };
      await connection.write(RPCS.txn, { compare: [isUnchanged], success: [put] }, budget);
    } else {
      await nextChange(connection, { key }, revisionOf(response), lease.signal);
    }
  }
}
