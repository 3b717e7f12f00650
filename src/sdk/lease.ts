import type { LeaseGrantResponse } from "../../proto/etcd/rpc.ts";
import { integerOf, requireOptions } from "./arguments.ts";
import { linkedAbortController, leftMs, sleep, type TimeBudget } from "../client-core/budget.ts";
import type { FailoverConnection } from "../client-core/connection.ts";
import { KvError, hasCode } from "../client-core/errors.ts";
import { RPCS } from "../client-core/rpcs.ts";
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
const TRUSTED_TTL_FRACTION = 2 / 3;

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
    return await connection.write(RPCS.grant, { TTL: integerOf(ttl, "ttl") }, budget);
  } catch (error) {
    throw hasCode(error, "unknownOutcome") ? error.cause : error;
  }
}

export class HeldLease implements Lease {
  readonly id: bigint;
  readonly signal: AbortSignal;
  readonly #connection: FailoverConnection;
  readonly #ended: AbortController;
  readonly #disposed = new AbortController();
  readonly #lost = new AbortController();
  /** Why the last renewal has failed. */
  #failure: KvError | undefined;
  readonly #ttlMs: number;
  /** When the last successful renewal was sent. That is a safe bound, because the leader starts the TTL later, on receipt. */
  #renewedMs: number;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #disposing: Promise<void> | null = null;

  private constructor(connection: FailoverConnection, { ID, TTL }: LeaseGrantResponse, sentMs: number) {
    this.#connection = connection;
    this.#ended = linkedAbortController(connection.closed);
    this.signal = this.#ended.signal;
    [this.id, this.#ttlMs, this.#renewedMs] = [ID, Number(TTL) * 1000, sentMs];
    this.checkExpiry();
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
      // A grant that was delayed, as by a failover, leaves too little time to renew. That lease is left to expire, and
      // a new one is granted.
      if (performance.now() - sentMs < (Number(granted.TTL) * 1000 * TRUSTED_TTL_FRACTION) / 2)
        return new HeldLease(connection, granted, sentMs);
    }
  }

  /** The minimum time until the lease can expire at the cluster. */
  get remainingMs(): number {
    return leftMs({ deadline: this.#renewedMs + this.#ttlMs });
  }

  /** Aborted when the lease has been revoked, or when disposing of it has failed to revoke it. */
  get disposed(): AbortSignal {
    return this.#disposed.signal;
  }

  /** Aborted when the lease ends although the program has not ended it. */
  get lost(): AbortSignal {
    return this.#lost.signal;
  }

  toJSON(): { readonly id: string } {
    return { id: String(this.id) };
  }

  /** Lets the lease expire. */
  stopRenewing(): void {
    this.#end("is no longer renewed");
  }

  /**
   * Aborts `signal` if the last renewal is too old. Callers also check directly, because after a process pause they may
   * run before the timer.
   */
  checkExpiry(): void {
    clearTimeout(this.#timer);
    const trustedMs = leftMs({ deadline: this.#renewedMs + TRUSTED_TTL_FRACTION * this.#ttlMs });
    if (trustedMs === 0) this.#lose("could not be renewed in time");
    else if (!this.signal.aborted) this.#timer = setTimeout(() => this.checkExpiry(), trustedMs).unref();
  }

  async revoke(options: CallOptions = {}): Promise<void> {
    requireOptions(options);
    const budget = this.#connection.budgetOf(options);
    this.#end("was revoked");
    await this.#connection.write(RPCS.revoke, { ID: this.id }, budget).catch((error: unknown) => {
      if (options.signal?.aborted === true || !hasCode(error, "leaseExpired")) throw error;
    });
    this.#disposed.abort();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#end("was revoked");
    this.#disposing ??= this.#tryToRevoke();
    await this.#disposing;
    this.#disposing = null;
    this.#disposed.abort();
  }

  async #tryToRevoke(): Promise<void> {
    const budget = this.#connection.budgetOf({ timeoutMs: Math.min(2000, this.#ttlMs) });
    // Revoking is idempotent, because lease ids are never reused, so it is retried like a read. Without retries, a lock
    // could stay held until its lease expires.
    await this.#connection.read(RPCS.revoke, { ID: this.id }, budget).catch(() => {});
  }

  async #keepRenewing(): Promise<void> {
    const { signal } = this;
    for (let sentMs = this.#renewedMs; !signal.aborted; this.checkExpiry()) {
      await sleep(sentMs + this.#ttlMs / RENEWALS_PER_TTL - performance.now(), { signal });
      sentMs = performance.now();
      const budget = { deadline: sentMs + this.#ttlMs, signal };
      try {
        const { TTL } = await this.#connection.read(RPCS.renew, { ID: this.id }, budget);
        this.#failure = undefined;
        this.#renewedMs = TTL > 0n ? sentMs : -Infinity;
        if (TTL <= 0n) this.#lose("has expired, or was revoked");
      } catch (error) {
        this.#failure = error as KvError;
        if (hasCode(error, "clusterChanged")) this.#lose("cannot be renewed");
      }
    }
  }

  #lose(why: string): void {
    if (this.signal.aborted) return;
    const cause = this.#failure;
    this.#end(cause === undefined ? why : `${why}: ${cause.message}`, cause);
    this.#lost.abort(this.signal.reason);
  }

  #end(why: string, cause?: KvError): void {
    this.#ended.abort(new KvError("leaseExpired", `the lease ${this.id} ${why}`, cause && { cause }));
  }
}
