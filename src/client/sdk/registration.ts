/** Implements `register`, which keeps a key in the store for as long as this process runs and can reach the cluster. */
import { backoffMs, type Backoff } from "../../base/backoff.ts";
import { linkedAbortController, subscribeToAbort, sleep, type TimeBudget } from "../core/budget.ts";
import type { FailoverConnection } from "../core/connection.ts";
import { KvError, hasCode } from "../core/errors.ts";
import type { HeldLease } from "./lease.ts";
import { waitForNextChange } from "./locks.ts";
import { RPCS, responseRevision } from "../core/rpcs.ts";
import type { Registration } from "./types.ts";
import { warn } from "./warning.ts";

const RETRY_BACKOFF: Backoff = { firstMs: 50, maxMs: 2000 };

interface RegistrationParams {
  readonly connection: FailoverConnection;
  readonly key: Buffer;
  readonly value: Buffer;
  readonly newLease: (budget: TimeBudget, connection: FailoverConnection) => Promise<HeldLease>;
}

export class KeptAliveRegistration implements Registration {
  readonly #params: RegistrationParams;
  readonly #lifetimeAbortController: AbortController;
  /** The leases of this registration to which the key may still be attached, by id. */
  readonly #ownLeasesById = new Map<bigint, HeldLease>();
  #currentLease: HeldLease;
  /** The lease that the key had when it was last read. */
  #lastSeenKeyLeaseId: bigint | undefined;
  #connection: FailoverConnection;
  /**
   * Whether to overwrite the key even if it is attached to another process's lease. This is set after a restore,
   * because the backup may hold the key of a process that is long gone.
   */
  #mayOverwriteKeyOfOtherProcess = false;
  /** The last warning since the key was last registered, so that retries do not repeat it. */
  #lastWarning: string | undefined;

  private constructor(registrant: RegistrationParams, lease: HeldLease) {
    this.#params = registrant;
    this.#connection = registrant.connection;
    this.#lifetimeAbortController = linkedAbortController(registrant.connection.closed);
    this.#currentLease = lease;
    this.#lastSeenKeyLeaseId = lease.id;
    this.#ownLeasesById.set(lease.id, lease);
    void this.#keepRegistered().catch((error: KvError) => {
      if (error.code !== "closed") this.#warn(`has ended: ${error.message}`);
      return this.#end(error);
    });
  }

  /**
   * Registers the key, or rejects with KvError. An existing key is overwritten, so that a restarted process need not
   * wait for its predecessor's lease to expire.
   */
  static async register(registrant: RegistrationParams, budget: TimeBudget): Promise<KeptAliveRegistration> {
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
        return new KeptAliveRegistration(registrant, lease);
      } catch (error) {
        await lease[Symbol.asyncDispose]();
        if (!hasCode(error, "leaseExpired")) throw error;
      }
    }
  }

  get isRegistered(): boolean {
    this.#currentLease.abortIfRenewalOverdue();
    return (
      this.#lastSeenKeyLeaseId === this.#currentLease.id &&
      !this.#currentLease.signal.aborted &&
      !this.signal.aborted
    );
  }

  get signal(): AbortSignal {
    return this.#lifetimeAbortController.signal;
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
    this.#lifetimeAbortController.abort(reason);
    await Promise.all(Array.from(this.#ownLeasesById.values(), (lease) => lease[Symbol.asyncDispose]()));
  }

  /** Puts the key again whenever it is lost. Rejects when the registration is closed, or after a permanent error. */
  async #keepRegistered(): Promise<never> {
    const { signal } = this;
    for (let failures = 0; ;) {
      signal.throwIfAborted();
      const { clusterReplacedSignal } = this.#connection;
      const attempt = linkedAbortController(signal, clusterReplacedSignal);
      const forget = subscribeToAbort(clusterReplacedSignal, () => this.#currentLease.stopRenewing());
      try {
        if (this.#currentLease.signal.aborted) {
          const budget = this.#connection.newTimeBudget({ signal: attempt.signal });
          this.#currentLease = await this.#params.newLease(budget, this.#connection);
        }
        this.#ownLeasesById.set(this.#currentLease.id, this.#currentLease);
        attempt.signal.throwIfAborted();
        await this.#putKeyOrAwaitChange(this.#currentLease);
        failures = 0;
      } catch (error) {
        if (clusterReplacedSignal.aborted || hasCode(error, "clusterChanged")) this.#switchToLatestCluster();
        else if (hasCode(error, "leaseExpired")) this.#currentLease.stopRenewing();
        else if (hasCode(error, "noSpace")) this.#warn("waits until the cluster has space");
        else if (!hasCode(error, "unavailable", "overloaded", "unknownOutcome")) throw error;
        await sleep(backoffMs(RETRY_BACKOFF, ++failures) * (0.5 + Math.random()), { signal });
      } finally {
        forget();
        attempt.abort();
      }
    }
  }

  #switchToLatestCluster(): void {
    this.#warn("starts over, because a restored or different cluster has answered");
    this.#currentLease.stopRenewing();
    this.#connection = this.#connection.latestClusterConnection;
    // If the key was missing or belonged to this registration in the old cluster, claim it in the new cluster too, even
    // if another process's lease holds it there.
    this.#mayOverwriteKeyOfOtherProcess ||=
      this.#lastSeenKeyLeaseId === undefined || this.#ownLeasesById.has(this.#lastSeenKeyLeaseId);
  }

  #warn(what: string): void {
    if (what === this.#lastWarning || this.signal.aborted) return;
    this.#lastWarning = what;
    warn(`the registration of ${JSON.stringify(this.#params.key.toString())} ${what}`);
  }

  /**
   * Puts the key in these cases:
   * - The key is missing.
   * - The key is attached to an earlier lease of this registration.
   * - Another process has registered the key, and `#mayOverwriteKeyOfOtherProcess` is set.
   *
   * In all other cases, waits for the key to change. If two processes always took the key back, they would overwrite
   * each other forever.
   */
  async #putKeyOrAwaitChange(lease: HeldLease): Promise<void> {
    const connection = this.#connection;
    const { key, value } = this.#params;
    const budget = connection.newTimeBudget({ signal: lease.signal });
    const response = await connection.read(RPCS.range, { key }, budget);
    const [stored] = response.kvs;
    this.#lastSeenKeyLeaseId = stored?.lease;
    for (const id of this.#ownLeasesById.keys())
      if (id !== lease.id && id !== this.#lastSeenKeyLeaseId) this.#ownLeasesById.delete(id);
    if (
      stored === undefined ||
      (stored.lease !== lease.id &&
        (this.#mayOverwriteKeyOfOtherProcess || this.#ownLeasesById.has(stored.lease)))
    ) {
      const isUnchanged = { key, target: "MOD", mod_revision: stored?.mod_revision ?? 0 } as const;
      const put = { request_put: { key, value, lease: lease.id } };
      await connection.write(RPCS.txn, { compare: [isUnchanged], success: [put] }, budget);
    } else {
      this.#mayOverwriteKeyOfOtherProcess = false;
      this.#lastWarning = undefined;
      await waitForNextChange(connection, { key }, responseRevision(response), lease.signal);
    }
  }
}
