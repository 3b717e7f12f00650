/** A member's rate limits: selects those that apply to a call, and exchanges usage reports with the other members. */
import type { ByteString } from "../../base/byte-string.ts";
import { keysWithPrefix, type KeyRange } from "../../engine/kv/key-range.ts";
import { RATES, subjectId, type Limit, type Rate } from "../../engine/kv/limits.ts";
import { amountOf, type RequestCost, isWriteRate } from "./request-cost.ts";
import type { LimitTally } from "./limit-tally.ts";
import { RateReservation, type Charge } from "./rate-reservation.ts";
import { RateQueue, type QueueMember, type RateUse } from "./rate-queue.ts";

/** The minimum interval between usage reports to the other members. A member without rate-limited calls sends none. */
const REPORT_INTERVAL_MS = 50;

export interface RateUsageReport extends RateUse {
  /** Identifies the rate limit: its measure, such as "writesPerSecond", and its user or prefix. */
  readonly name: ByteString;
}

export interface RatesParts extends QueueMember {
  readonly tally: Pick<LimitTally, "reached" | "logQueueOverflow">;
  /** Sends this member's rate limit usage to the other members. Delivery is not guaranteed. */
  readonly tell: (uses: readonly RateUsageReport[]) => void;
}

interface ScopedQueue {
  readonly queue: RateQueue;
  /** The keys under the limit's prefix, or null for a per-user limit. */
  readonly range: KeyRange | null;
}

function nameOf(limit: Limit, rate: Rate): ByteString {
  return `${rate} ${subjectId(limit)}`;
}

export class Rates {
  /** Whether no rate limit is configured. */
  isEmpty = true;
  readonly #parts: RatesParts;
  #limits: readonly Limit[] = [];
  #byName = new Map<ByteString, ScopedQueue>();
  #isReportDue = false;
  #reportedAtMs = -Infinity;

  constructor(parts: RatesParts) {
    this.#parts = parts;
  }

  /** Updates the queues to match the limits that this member has applied. */
  setLimits(limits: readonly Limit[]): void {
    if (limits === this.#limits) return;
    const former = this.#byName;
    this.#limits = limits;
    this.#byName = new Map();
    for (const limit of limits) {
      const range = limit.scope === "prefix" ? keysWithPrefix(limit.name) : null;
      for (const rate of RATES.filter((each) => limit[each] !== undefined)) {
        const name = nameOf(limit, rate);
        const queue =
          former.get(name)?.queue ?? new RateQueue(limit, rate, this.#parts, () => this.#reportSoon());
        queue.change(limit);
        this.#byName.set(name, { queue, range });
      }
    }
    for (const [name, { queue }] of former) if (!this.#byName.has(name)) queue.change(null);
    this.isEmpty = this.#byName.size === 0;
  }

  /**
   * Returns a reservation for the rate limits that apply to a call, or null if none does. Calls `userOf` only for
   * per-user limits.
   */
  reservationOf(requestCost: RequestCost, userOf: () => ByteString): RateReservation | null {
    const charges: Charge[] = [];
    let user: ByteString | undefined;
    for (const { queue, range } of this.#byName.values()) {
      if (range === null && queue.limit.name !== (user ??= userOf())) continue;
      const amount = amountOf(requestCost, queue.rate, range);
      if (amount !== 0)
        charges.push({ queue, amount, priority: isWriteRate(queue.rate) ? requestCost.priority : 0 });
    }
    if (charges.length === 0) return null;
    // Queue at the tightest limit first, so that a flood waiting there does not drain limits shared with other clients.
    charges.sort((a, b) => b.queue.refillMsFor(b.amount) - a.queue.refillMsFor(a.amount));
    return new RateReservation(charges, this.#parts);
  }

  /** Returns this member's usage per second of a rate limit, or null if that limit does not exist. */
  useOf(limit: Limit, rate: Rate): number | null {
    return this.#byName.get(nameOf(limit, rate))?.queue.usagePerSecond ?? null;
  }

  /** Charges another member's reported usage to the local token buckets. */
  receiveReport(member: number, uses: readonly RateUsageReport[]): void {
    for (const use of uses) this.#byName.get(use.name)?.queue.receiveReport(member, use);
  }

  #reportSoon(): void {
    const { clock, tell } = this.#parts;
    if (this.#isReportDue) return;
    this.#isReportDue = true;
    clock.setTimer(Math.max(0, this.#reportedAtMs + REPORT_INTERVAL_MS - clock.nowMs()), () => {
      this.#isReportDue = false;
      const uses = [...this.#byName].flatMap(([name, { queue }]) => {
        const use = queue.report();
        return use === null ? [] : [{ ...use, name }];
      });
      if (uses.length === 0) return;
      this.#reportedAtMs = clock.nowMs();
      this.#reportSoon();
      tell(uses);
    });
  }
}
