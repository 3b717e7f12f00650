/** Takes one call through the queue of each rate limit that applies to it, in order. */
import type { Clock } from "../../base/clock.ts";
import type { LimitTally } from "./limit-tally.ts";
import type { RateQueue, Waiter } from "./rate-queue.ts";

export interface Charge extends Pick<Waiter, "amount" | "priority"> {
  readonly queue: RateQueue;
}

interface QueuedCharge extends Waiter, Charge {
  spent: number;
}

interface ReservationParts {
  readonly clock: Clock;
  readonly tally: Pick<LimitTally, "reached" | "logQueueOverflow">;
}

export class RateReservation {
  readonly #remainingCharges: Charge[];
  readonly #parts: ReservationParts;
  readonly #paidCharges: QueuedCharge[] = [];
  /** The dry-run limits that would have delayed the call, and still need its response size for their statistics. */
  readonly #dryRunQueues: RateQueue[] = [];
  #queuedCharge: QueuedCharge | null = null;
  #answerBytes = 0;
  #isFinished = false;

  constructor(charges: Charge[], parts: ReservationParts) {
    this.#remainingCharges = charges;
    this.#parts = parts;
  }

  /** The queue in which the call is waiting, or null. */
  get queue(): RateQueue | null {
    return this.#queuedCharge?.queue ?? null;
  }

  /** The number of calls of the same priority in the queue where this call waits. */
  get queueLength(): number {
    return this.#queuedCharge?.queue.queueLengthFor(this.#queuedCharge) ?? 0;
  }

  /**
   * Charges the call to each of its rate limits. Returns true if it may run now. Otherwise it is queued, and `onPassed`
   * runs once it is admitted.
   */
  enter(onPassed: () => void): boolean {
    for (
      let charge = this.#remainingCharges.shift();
      charge !== undefined;
      charge = this.#remainingCharges.shift()
    ) {
      const { queue, amount, priority } = charge;
      const place: QueuedCharge = {
        queue,
        amount,
        priority,
        sinceMs: this.#parts.clock.nowMs(),
        spent: 0,
        passed: (spent) => {
          place.spent = spent;
          this.#paidCharges.push(place);
          this.#queuedCharge = null;
          if (this.enter(onPassed)) onPassed();
        },
      };
      if (!queue.wouldDelay(place)) {
        place.spent = queue.take(place);
        this.#paidCharges.push(place);
        continue;
      }
      this.#parts.tally.reached(queue.limit, queue.rate);
      if (queue.limit.isDryRun) {
        if (amount === null) this.#dryRunQueues.push(queue);
        else queue.recordUsage(amount);
        continue;
      }
      this.#queuedCharge = place;
      queue.add(place);
      return false;
    }
    return true;
  }

  /** Logs that the call is refused because its rate limit's queue is full. */
  logQueueOverflow(): void {
    const { queue } = this;
    if (queue !== null) this.#parts.tally.logQueueOverflow(queue.limit, queue.rate);
  }

  /** Removes a call that will not be served from its queue, and refunds its charges. */
  leave(): void {
    this.#queuedCharge?.queue.remove(this.#queuedCharge);
    this.#queuedCharge = null;
    for (const place of this.#paidCharges.splice(0)) {
      place.queue.spend(-place.spent);
      place.queue.recordResponseSize(place, 0);
    }
  }

  /** Charges for response bytes. A negative count refunds bytes that the client never read. */
  chargeResponseBytes(bytes: number): void {
    this.#answerBytes += bytes;
    for (const queue of this.#dryRunQueues) queue.recordUsage(bytes);
    for (const place of this.#paidCharges) {
      if (place.amount !== null || (this.#answerBytes <= place.spent && !this.#isFinished)) continue;
      place.queue.spend(this.#answerBytes - place.spent);
      place.spent = this.#answerBytes;
    }
  }

  /** Replaces the estimated response size with the actual one, once the call has ended. */
  finish(): void {
    this.#isFinished = true;
    this.chargeResponseBytes(0);
    for (const place of this.#paidCharges)
      if (place.amount === null) place.queue.recordResponseSize(place, this.#answerBytes);
  }
}
