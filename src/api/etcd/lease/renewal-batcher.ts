/**
 * Batches lease renewals, so that they share one network write to the leader or one heartbeat round. The delay is
 * harmless, because clients send most renewals in the background, long before the lease expires. Renewals from the same
 * stream are also merged into one request.
 *
 * A renewal is not delayed if the client is probably waiting for it. That applies to the first renewal on a stream, and
 * to a renewal that closely follows the previous response.
 *
 * Example: a batch is sent at 0 ms. Background renewals that arrive at 5, 10 and 20 ms are sent together at 25 ms.
 */
import type { LeaseId } from "../../../engine/kv/key-version.ts";
import { pause, type Clock } from "../../../base/clock.ts";

/** The minimum interval between two batches. */
const BATCH_INTERVAL_MS = 25;

/**
 * A client that sends a renewal this soon after the previous response probably renews its leases one at a time.
 * Batching would slow that client down, so the renewal is sent at once.
 */
const SKIP_BATCHING_AFTER_RESPONSE_MS = 100;

export interface LeaseRenewer {
  /** Resolves to the new TTL of each lease, in seconds. */
  renew(ids: readonly LeaseId[]): Promise<readonly number[]>;
  /**
   * Returns whether a lease may share a request with other leases without delaying or failing their renewal. For
   * example, it returns false for a lease that this member does not know, or that the caller may not renew.
   */
  mayBatchRenewal(id: LeaseId): boolean;
}

interface RenewalBatch {
  readonly ids: LeaseId[];
  readonly ttlSeconds: Promise<readonly number[]>;
}

export class RenewalBatcher {
  readonly #clock: Clock;
  #nextBatch: Promise<void> | null = null;
  #nextBatchAtMs = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /**
   * Returns the function that renews leases for one stream. After a renewal, that function calls `answer` with the
   * lease's new TTL, and resolves to the value that `answer` returns.
   */
  createRenewFunctionForStream({
    renew,
    mayBatchRenewal,
  }: LeaseRenewer): <R>(id: LeaseId, answer: (seconds: number) => R) => Promise<R> {
    const clock = this.#clock;
    let inFlight = 0;
    let hasOverlapped = false;
    let chainedUntilMs = Infinity;
    let shared: RenewalBatch | null = null;
    const gathered = (): RenewalBatch => {
      const ids: LeaseId[] = [];
      const times = this.#waitForBatch().then(() => {
        shared = null;
        return renew(ids);
      });
      return { ids, ttlSeconds: times };
    };
    return (id, answer) => {
      hasOverlapped ||= inFlight > 0;
      inFlight += 1;
      const isAwaited = !hasOverlapped && clock.nowMs() < chainedUntilMs;
      const leaderRequest = isAwaited ? null : mayBatchRenewal(id) ? (shared ??= gathered()) : gathered();
      const at = leaderRequest === null ? 0 : leaderRequest.ids.push(id) - 1;
      return (leaderRequest?.ttlSeconds ?? renew([id])).then((times) => {
        inFlight -= 1;
        if (!hasOverlapped) chainedUntilMs = clock.nowMs() + SKIP_BATCHING_AFTER_RESPONSE_MS;
        return answer(times[at] ?? 0);
      });
    };
  }

  #waitForBatch(): Promise<void> {
    const clock = this.#clock;
    return (this.#nextBatch ??= pause(clock, this.#nextBatchAtMs - clock.nowMs()).finally(() => {
      this.#nextBatchAtMs = clock.nowMs() + BATCH_INTERVAL_MS;
      this.#nextBatch = null;
    }));
  }
}
