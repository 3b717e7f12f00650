/** Acquires a call's tokens from each rate limit that applies to the call, one limit after another. */
import type { Clock } from "../../base/clock.ts";
import type { LimitViolationTracker } from "./limit-tally.ts";
import type { TokenBucketQueue, TokenBucketWaiter } from "./rate-queue.ts";

export interface RateLimitCharge extends Pick<TokenBucketWaiter, "tokenCost" | "priority"> {
  readonly queue: TokenBucketQueue;
}

interface QueuedCharge extends TokenBucketWaiter, RateLimitCharge {
  spentTokens: number;
}

interface ReservationDependencies {
  readonly clock: Clock;
  readonly limitViolationTracker: Pick<LimitViolationTracker, "recordViolation" | "warnThatQueueIsFull">;
}

export class RateReservation {
  readonly #chargesStillToApply: RateLimitCharge[];
  readonly #dependencies: ReservationDependencies;
  readonly #appliedCharges: QueuedCharge[] = [];
  /**
   * The queues that would have delayed the call if their limits were not in dry-run mode. Each queue must still count
   * the response's size in its usage statistics.
   */
  readonly #queuesOfExceededDryRunLimits: TokenBucketQueue[] = [];
  #queuedCharge: QueuedCharge | null = null;
  #responseBytes = 0;
  #isFinished = false;
  #mayWait = true;

  constructor(charges: RateLimitCharge[], parts: ReservationDependencies) {
    this.#chargesStillToApply = charges;
    this.#dependencies = parts;
  }

  /** The queue in which the call is waiting, or null. */
  get currentWaitQueue(): TokenBucketQueue | null {
    return this.#queuedCharge?.queue ?? null;
  }

  /** The number of calls of the same priority in the queue where this call waits. */
  get currentWaitQueueLength(): number {
    return this.#queuedCharge?.queue.queueLengthFor(this.#queuedCharge) ?? 0;
  }

  /**
   * Charges the call to each of its rate limits. Returns true if it may run now. Otherwise it is queued, and `onPassed`
   * runs once it is admitted.
   */
  acquireOrEnqueue(onPassed: () => void): boolean {
    for (
      let charge = this.#chargesStillToApply.shift();
      charge !== undefined;
      charge = this.#chargesStillToApply.shift()
    ) {
      const { queue, tokenCost, priority } = charge;
      const queuedCharge: QueuedCharge = {
        queue,
        tokenCost,
        priority,
        enqueuedAtMs: this.#dependencies.clock.nowMs(),
        spentTokens: 0,
        onAdmitted: (spent) => {
          queuedCharge.spentTokens = spent;
          this.#appliedCharges.push(queuedCharge);
          this.#queuedCharge = null;
          if (this.acquireOrEnqueue(onPassed)) onPassed();
        },
      };
      if (!this.#mayWait || !queue.wouldDelay(queuedCharge)) {
        queuedCharge.spentTokens = queue.chargeCall(queuedCharge);
        this.#appliedCharges.push(queuedCharge);
        continue;
      }
      this.#dependencies.limitViolationTracker.recordViolation(queue.limit, queue.limitKind);
      if (queue.limit.isDryRun) {
        if (tokenCost === null) this.#queuesOfExceededDryRunLimits.push(queue);
        else queue.recordUsage(tokenCost);
        continue;
      }
      this.#queuedCharge = queuedCharge;
      queue.add(queuedCharge);
      return false;
    }
    return true;
  }

  /** Charges a call that has been served already. Later calls wait in its place. */
  chargeServedCall(responseBytes: number): void {
    this.#mayWait = false;
    this.acquireOrEnqueue(() => {});
    this.chargeResponseBytes(responseBytes);
    this.finish();
  }

  /** Logs that the call is refused because its rate limit's queue is full. */
  warnThatQueueIsFull(): void {
    const { currentWaitQueue } = this;
    if (currentWaitQueue !== null)
      this.#dependencies.limitViolationTracker.warnThatQueueIsFull(
        currentWaitQueue.limit,
        currentWaitQueue.limitKind,
      );
  }

  /** Takes the call out of its queue, and refunds its tokens. Use this when the call will not be served. */
  cancelAndRefund(): void {
    this.#queuedCharge?.queue.remove(this.#queuedCharge);
    this.#queuedCharge = null;
    for (const charge of this.#appliedCharges.splice(0)) {
      charge.queue.spendTokens(-charge.spentTokens);
      charge.queue.recordResponseSize(charge, 0);
    }
  }

  /** Charges for response bytes. A negative count refunds bytes that the client never read. */
  chargeResponseBytes(bytes: number): void {
    this.#responseBytes += bytes;
    for (const queue of this.#queuesOfExceededDryRunLimits) queue.recordUsage(bytes);
    for (const charge of this.#appliedCharges) {
      if (charge.tokenCost !== null || (this.#responseBytes <= charge.spentTokens && !this.#isFinished))
        continue;
      charge.queue.spendTokens(this.#responseBytes - charge.spentTokens);
      charge.spentTokens = this.#responseBytes;
    }
  }

  /** Replaces the estimated response size with the actual one, once the call has ended. */
  finish(): void {
    this.#isFinished = true;
    this.chargeResponseBytes(0);
    for (const charge of this.#appliedCharges)
      if (charge.tokenCost === null) charge.queue.recordResponseSize(charge, this.#responseBytes);
  }
}
