import type { LeaseGrantResponse } from "../../../proto/etcd/rpc.ts";
import { callTimeoutMs } from "../../net/grpc/client/round-trips.ts";
import { parseIntegerArgument, rejectUnknownOptions } from "./arguments.ts";
import { linkedAbortController, timeLeftMs, sleep, type TimeBudget } from "../core/budget.ts";
import type { FailoverConnection } from "../core/connection.ts";
import { KvError, hasCode } from "../core/errors.ts";
import { RPCS } from "../core/rpcs.ts";
import type { CallOptions, Lease } from "./types.ts";

const DEFAULT_TTL_SECONDS = 15;
/** How often a lease is renewed per TTL. */
const RENEWALS_PER_TTL = 6;
/**
 * The client treats a lease as lost after this fraction of its TTL without a renewal. The remaining time lets the
 * holder stop its work, and allows for clock drift.
 * Example: a lease of 15 s is renewed every 2.5 s. After 10 s without a renewal its signal aborts, 5 s before it can
 * expire.
 */
const LEASE_LOST_AFTER_TTL_FRACTION = 2 / 3;

/**
 * Grants a lease. Rejects with KvError, but never with "unknownOutcome": if the response is lost, the lease has no keys
 * and expires harmlessly.
 */
export async function requestLease(
  connection: FailoverConnection,
  ttl: number,
  budget: TimeBudget,
): Promise<LeaseGrantResponse> {
  try {
    return await connection.write(RPCS.grant, { TTL: parseIntegerArgument(ttl, "ttl") }, budget);
  } catch (error) {
    throw hasCode(error, "unknownOutcome") ? error.cause : error;
  }
}

export class HeldLease implements Lease {
  readonly id: bigint;
  readonly signal: AbortSignal;
  readonly #connection: FailoverConnection;
  readonly #abortedWhenNoLongerHeld: AbortController;
  readonly #abortedWhenDisposed = new AbortController();
  readonly #abortedWhenLeaseIsLost = new AbortController();
  /** Why the last renewal has failed. */
  #lastRenewalError: KvError | undefined;
  readonly #ttlMs: number;
  /**
   * When the last successful renewal was sent. Counting the TTL from this time is safe, because the leader restarts the
   * TTL only later, when the renewal arrives.
   */
  #lastRenewalSentAtMs: number;
  #expiryTimer: ReturnType<typeof setTimeout> | undefined;
  #pendingRevoke: Promise<void> | null = null;

  private constructor(connection: FailoverConnection, { ID, TTL }: LeaseGrantResponse, sentMs: number) {
    this.#connection = connection;
    this.#abortedWhenNoLongerHeld = linkedAbortController(connection.closed);
    this.signal = this.#abortedWhenNoLongerHeld.signal;
    [this.id, this.#ttlMs, this.#lastRenewalSentAtMs] = [ID, Number(TTL) * 1000, sentMs];
    this.abortIfRenewalOverdue();
    void this.#keepRenewing();
  }

  static async grant(
    connection: FailoverConnection,
    ttl: number | undefined,
    budget: TimeBudget,
  ): Promise<HeldLease> {
    for (;;) {
      const sentMs = performance.now();
      const granted = await requestLease(connection, ttl ?? DEFAULT_TTL_SECONDS, budget);
      // If the grant was slow, for example during a failover, too little of the TTL is left for renewals. Let that
      // lease expire, and request a new one.
      if (performance.now() - sentMs < (Number(granted.TTL) * 1000 * LEASE_LOST_AFTER_TTL_FRACTION) / 2)
        return new HeldLease(connection, granted, sentMs);
    }
  }

  /** The cluster will not let the lease expire for at least this long. */
  get remainingMs(): number {
    return timeLeftMs({ deadline: this.#lastRenewalSentAtMs + this.#ttlMs });
  }

  /** Aborted when `revoke` succeeds. Also aborted when disposal finishes, even if it failed to revoke the lease. */
  get disposed(): AbortSignal {
    return this.#abortedWhenDisposed.signal;
  }

  /** Aborted when the lease ends unexpectedly, for example because it could not be renewed in time. */
  get lostSignal(): AbortSignal {
    return this.#abortedWhenLeaseIsLost.signal;
  }

  toJSON(): { readonly id: string } {
    return { id: String(this.id) };
  }

  /** Lets the lease expire. */
  stopRenewing(): void {
    this.#abortWithReason("is no longer renewed");
  }

  /**
   * Aborts `signal` if the last renewal is too old. A timer calls this method. Code that relies on the lease calls it
   * too, because the timer may be overdue after the process was paused.
   */
  abortIfRenewalOverdue(): void {
    clearTimeout(this.#expiryTimer);
    const trustedMs = timeLeftMs({
      deadline: this.#lastRenewalSentAtMs + LEASE_LOST_AFTER_TTL_FRACTION * this.#ttlMs,
    });
    if (trustedMs === 0) this.#markLost("could not be renewed in time");
    else if (!this.signal.aborted)
      this.#expiryTimer = setTimeout(() => this.abortIfRenewalOverdue(), trustedMs).unref();
  }

  async revoke(options: CallOptions = {}): Promise<void> {
    rejectUnknownOptions(options);
    const budget = this.#connection.newTimeBudget(options);
    this.#abortWithReason("was revoked");
    await this.#connection.write(RPCS.revoke, { ID: this.id }, budget).catch((error: unknown) => {
      if (options.signal?.aborted === true || !hasCode(error, "leaseExpired")) throw error;
    });
    this.#abortedWhenDisposed.abort();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#abortWithReason("was revoked");
    this.#pendingRevoke ??= this.#tryToRevoke();
    await this.#pendingRevoke;
    this.#pendingRevoke = null;
    this.#abortedWhenDisposed.abort();
  }

  async #tryToRevoke(): Promise<void> {
    const budget = this.#connection.newTimeBudget({
      timeoutMs: Math.min(callTimeoutMs(2000, this.#connection.roundTripMs), this.#ttlMs),
    });
    // Revoking is idempotent, because lease ids are never reused, so it is retried like a read. Without retries, a lock
    // could stay held until its lease expires.
    await this.#connection.read(RPCS.revoke, { ID: this.id }, budget).catch(() => {});
  }

  async #keepRenewing(): Promise<void> {
    const { signal } = this;
    for (let sentMs = this.#lastRenewalSentAtMs; !signal.aborted; this.abortIfRenewalOverdue()) {
      await sleep(sentMs + this.#ttlMs / RENEWALS_PER_TTL - performance.now(), { signal });
      sentMs = performance.now();
      const budget = { deadline: sentMs + this.#ttlMs, signal };
      try {
        const { TTL } = await this.#connection.read(RPCS.renew, { ID: this.id }, budget);
        this.#lastRenewalError = undefined;
        this.#lastRenewalSentAtMs = TTL > 0n ? sentMs : -Infinity;
        if (TTL <= 0n) this.#markLost("has expired, or was revoked");
      } catch (error) {
        this.#lastRenewalError = error as KvError;
        if (hasCode(error, "clusterChanged")) this.#markLost("cannot be renewed");
      }
    }
  }

  #markLost(why: string): void {
    if (this.signal.aborted) return;
    const cause = this.#lastRenewalError;
    this.#abortWithReason(cause === undefined ? why : `${why}: ${cause.message}`, cause);
    this.#abortedWhenLeaseIsLost.abort(this.signal.reason);
  }

  #abortWithReason(why: string, cause?: KvError): void {
    this.#abortedWhenNoLongerHeld.abort(
      new KvError("leaseExpired", `the lease ${this.id} ${why}`, cause && { cause }),
    );
  }
}
