/** A member's rate limits: selects those that apply to a call, and exchanges usage reports with the other members. */
import type { ByteString } from "../../base/byte-string.ts";
import { prefixKeyRange, type KeyRange } from "../../engine/kv/key-range.ts";
import {
  RATE_LIMIT_KINDS,
  limitSubjectId,
  type UsageLimit,
  type RateLimitKind,
} from "../../engine/kv/limits.ts";
import { RangeIndex } from "../../engine/watch/range-index.ts";
import { tokensForRequest, type RequestCost, isWriteRate } from "./request-cost.ts";
import type { LimitViolationTracker } from "./limit-tally.ts";
import { RateReservation, type RateLimitCharge } from "./rate-reservation.ts";
import { TokenBucketQueue, type MemberIdAndClock, type RateLimitUsage } from "./rate-queue.ts";

/** The minimum interval between usage reports to the other members. A member without rate-limited calls sends none. */
const MIN_USAGE_BROADCAST_INTERVAL_MS = 50;

export interface RateUsageReport extends RateLimitUsage {
  /** Identifies the rate limit: its measure, such as "writesPerSecond", and its user or prefix. */
  readonly name: ByteString;
}

export interface MemberRateLimiterOptions extends MemberIdAndClock {
  readonly limitViolationTracker: Pick<LimitViolationTracker, "recordViolation" | "warnThatQueueIsFull">;
  /** Sends this member's rate limit usage to the other members. Delivery is not guaranteed. */
  readonly broadcastUsage: (uses: readonly RateUsageReport[]) => void;
}

interface TokenBucketQueueWithKeyRange {
  readonly queue: TokenBucketQueue;
  /** The keys under the limit's prefix, or null for a per-user limit. */
  readonly range: KeyRange | null;
}

function rateLimitId(limit: UsageLimit, rate: RateLimitKind): ByteString {
  return `${rate} ${limitSubjectId(limit)}`;
}

export class MemberRateLimiter {
  /** Whether no rate limit is configured. */
  hasNoLimits = true;
  readonly #options: MemberRateLimiterOptions;
  #limits: readonly UsageLimit[] = [];
  #queuesByLimitId = new Map<ByteString, TokenBucketQueueWithKeyRange>();
  #queuesByPrefix = new RangeIndex<readonly TokenBucketQueueWithKeyRange[]>();
  readonly #queuesByUser = new Map<ByteString, readonly TokenBucketQueueWithKeyRange[]>();
  #isUsageReportScheduled = false;
  #lastUsageBroadcastAtMs = -Infinity;

  constructor(parts: MemberRateLimiterOptions) {
    this.#options = parts;
  }

  /** Updates the queues to match `limits`, which come from this member's state machine. */
  setLimits(limits: readonly UsageLimit[]): void {
    if (limits === this.#limits) return;
    const former = this.#queuesByLimitId;
    this.#limits = limits;
    this.#queuesByLimitId = new Map();
    this.#queuesByPrefix = new RangeIndex();
    this.#queuesByUser.clear();
    for (const limit of limits) {
      const queues: TokenBucketQueueWithKeyRange[] = [];
      const range = limit.scope === "prefix" ? prefixKeyRange(limit.name) : null;
      for (const rate of RATE_LIMIT_KINDS.filter((each) => limit[each] !== undefined)) {
        const name = rateLimitId(limit, rate);
        const queue =
          former.get(name)?.queue ??
          new TokenBucketQueue(limit, rate, this.#options, () => this.#scheduleUsageReport());
        queue.updateLimit(limit);
        this.#queuesByLimitId.set(name, { queue, range });
        queues.push({ queue, range });
      }
      if (queues.length === 0) continue;
      if (range === null) this.#queuesByUser.set(limit.name, queues);
      else this.#queuesByPrefix.add(range, queues);
    }
    for (const [name, { queue }] of former) if (!this.#queuesByLimitId.has(name)) queue.updateLimit(null);
    this.hasNoLimits = this.#queuesByLimitId.size === 0;
  }

  /**
   * Returns a reservation for the rate limits that apply to a call, or null if none does. Calls `userOf` only for
   * per-user limits.
   */
  createReservation(requestCost: RequestCost, userOf: () => ByteString): RateReservation | null {
    const charges: RateLimitCharge[] = [];
    for (const { queue, range } of this.#queuesThatMayApply(requestCost, userOf)) {
      const amount = tokensForRequest(requestCost, queue.limitKind, range);
      if (amount !== 0)
        charges.push({
          queue,
          tokenCost: amount,
          priority: isWriteRate(queue.limitKind) ? requestCost.priority : 0,
        });
    }
    if (charges.length === 0) return null;
    // Wait for the tightest limit first. A flood of calls is then held back before it takes tokens from looser limits,
    // which other clients may share.
    charges.sort((a, b) => b.queue.msNeededToRefill(b.tokenCost) - a.queue.msNeededToRefill(a.tokenCost));
    return new RateReservation(charges, this.#options);
  }

  /** Returns the queues of the prefixes that a call touches, and then those of its user. */
  #queuesThatMayApply(
    { accessesByTxnBranch }: RequestCost,
    userOf: () => ByteString,
  ): Iterable<TokenBucketQueueWithKeyRange> {
    const found = new Set<TokenBucketQueueWithKeyRange>();
    const add = (queues: readonly TokenBucketQueueWithKeyRange[]): void => {
      for (const queue of queues) found.add(queue);
    };
    for (const branch of accessesByTxnBranch)
      for (const { range } of branch) if (range !== null) this.#queuesByPrefix.forEachOverlapping(range, add);
    if (this.#queuesByUser.size > 0) add(this.#queuesByUser.get(userOf()) ?? []);
    return found;
  }

  /** Returns how many tokens per second this member's calls spend under a rate limit, or null if that limit does not exist. */
  usagePerSecond(limit: UsageLimit, rate: RateLimitKind): number | null {
    return this.#queuesByLimitId.get(rateLimitId(limit, rate))?.queue.usagePerSecond ?? null;
  }

  /** Charges another member's reported usage to the local token buckets. */
  receivePeerUsageReport(member: number, uses: readonly RateUsageReport[]): void {
    for (const use of uses) this.#queuesByLimitId.get(use.name)?.queue.receivePeerUsageReport(member, use);
  }

  #scheduleUsageReport(): void {
    const { clock, broadcastUsage } = this.#options;
    if (this.#isUsageReportScheduled) return;
    this.#isUsageReportScheduled = true;
    clock.setTimer(
      Math.max(0, this.#lastUsageBroadcastAtMs + MIN_USAGE_BROADCAST_INTERVAL_MS - clock.nowMs()),
      () => {
        this.#isUsageReportScheduled = false;
        const uses = [...this.#queuesByLimitId].flatMap(([name, { queue }]) => {
          const use = queue.takeUsageReport();
          return use === null ? [] : [{ ...use, name }];
        });
        if (uses.length === 0) return;
        this.#lastUsageBroadcastAtMs = clock.nowMs();
        this.#scheduleUsageReport();
        broadcastUsage(uses);
      },
    );
  }
}
