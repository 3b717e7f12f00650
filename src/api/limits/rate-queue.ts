/**
 * A token bucket for one rate limit at one member, with the calls that wait for it.
 *
 * Each member's bucket tracks the usage of the whole cluster. It refills at the full rate, and is drained both by local
 * calls and by the usage that other members report. The limit therefore holds wherever calls arrive, and no part of the
 * rate is reserved for a member that is down.
 *
 * A call of any cost is admitted while the balance is positive. If the balance becomes negative, later calls wait.
 *
 * Example: at 100 writes per second, a full bucket holds 20 tokens. A transaction of 50 writes is admitted and leaves
 * -30, so the next write waits 300 ms.
 */
import { declarePendingWork } from "../../base/process/pending-work.ts";
import type { UsageLimit, RateLimitKind } from "../../engine/kv/limits.ts";
import type { Clock, Timer } from "../../base/clock.ts";

/** The token bucket holds at most the tokens that it gains in this time. */
const BURST_WINDOW_MS = 200;

/**
 * Across members, calls are admitted in order of arrival, with this tolerance. Members report their queues to each
 * other too rarely for a stricter order.
 */
const ARRIVAL_ORDER_TOLERANCE_MS = 150;
/**
 * A call is costly if refilling its tokens takes longer than this. Costly calls are admitted in strict order of arrival
 * across members, without ARRIVAL_ORDER_TOLERANCE_MS. With the tolerance, every member would admit a costly call at the
 * same time.
 */
const COSTLY_CALL_REFILL_THRESHOLD_MS = 100;

/**
 * After admitting a call of at least this size, the queue pauses even if tokens are left, because a burst of large
 * calls would stall other clients. The pause is half the refill time: 10 ms if the call's tokens take 20 ms to refill.
 */
const LARGE_CALL_THRESHOLD_BYTES = 256 * 1024;
const MAX_PAUSE_AFTER_LARGE_CALL_MS = 25;

/** How long another member's report of its waiting calls stays valid. */
const PEER_REPORT_TTL_MS = 300;

/**
 * The maximum number of admitted calls whose response size is not known yet. A call stops counting after
 * `MAX_WAIT_FOR_RESPONSE_SIZE_MS`, because its client may have stopped reading.
 */
const MAX_CALLS_AWAITING_RESPONSE_SIZE = 4;
const MAX_WAIT_FOR_RESPONSE_SIZE_MS = 1000;

/** Reported usage is averaged over this many whole seconds. */
const USAGE_WINDOW_SECONDS = 3;

/**
 * A call's priority in a rate limit's queue: 2 for a range deletion, 1 for a key deletion, 0 otherwise. Deletions clean
 * up after a flood of writes, so they may skip the queue, using up to half of the allowed rate.
 */
export type TokenBucketQueuePriority = 0 | 1 | 2;

export interface TokenBucketWaiter {
  /** The number of tokens that the call costs. Null if the cost is the size of its response, which is not known yet. */
  readonly tokenCost: number | null;
  readonly priority?: TokenBucketQueuePriority | undefined;
  readonly enqueuedAtMs: number;
  /** Called when the call is admitted, with the amount charged for it. */
  onAdmitted(spent: number): void;
}

/** A member's usage of one rate limit, which it sends periodically to the other members. */
export interface RateLimitUsage {
  /** The tokens spent since the member's last report. Negative if refunds exceeded spending. */
  readonly spent: number;
  /** How long the member's oldest queued call has waited. Absent if its queue is empty. */
  readonly waitedMs?: number | undefined;
}

export interface MemberIdAndClock {
  readonly memberId: number;
  readonly clock: Clock;
}

export class TokenBucketQueue {
  readonly limitKind: RateLimitKind;
  #limit: UsageLimit;
  readonly #memberId: number;
  readonly #clock: Clock;
  readonly #onUsageReportDue: () => void;
  #tokenBalance: number;
  #refilledAtMs: number;
  #admissionPausedUntilMs = 0;
  readonly #waiters = new Set<TokenBucketWaiter>();
  /** The entries of `#waiters`, indexed by priority. */
  readonly #waitersByPriority = [
    new Set<TokenBucketWaiter>(),
    new Set<TokenBucketWaiter>(),
    new Set<TokenBucketWaiter>(),
  ] as const;
  #nextDeletionMayOvertakeAtMs = -Infinity;
  /**
   * For each other member that has reported waiting calls: when its oldest call began to wait (`sinceMs`), and when the
   * report expires (`untilMs`).
   */
  readonly #longestWaitByMemberId = new Map<number, { readonly sinceMs: number; readonly untilMs: number }>();
  /**
   * The admitted calls whose response size is still unknown. The value is the time at which the call stops counting
   * towards MAX_CALLS_AWAITING_RESPONSE_SIZE.
   */
  readonly #responseSizeDeadlineByCall = new Map<TokenBucketWaiter, number>();
  #lastResponseBytes: number | null = null;
  /** The tokens used in each recent second. */
  readonly #usageBySecond = new Map<number, number>();
  #tokensSpentSinceLastReport = 0;
  #lastUsageReportHadWaiters = false;
  #admissionTimer: Timer | null = null;
  #isLimitRemoved = false;

  /** `onReportDue` is called when there is usage to report to the other members. */
  constructor(
    limit: UsageLimit,
    rate: RateLimitKind,
    { memberId, clock }: MemberIdAndClock,
    onReportDue: () => void,
  ) {
    this.#limit = limit;
    this.limitKind = rate;
    this.#memberId = memberId;
    this.#clock = clock;
    this.#onUsageReportDue = onReportDue;
    this.#tokenBalance = BURST_WINDOW_MS * this.#tokensPerMs;
    this.#refilledAtMs = clock.nowMs();
    declarePendingWork(
      "calls in the queue of a rate limit",
      () => this.#waiters.size + this.#responseSizeDeadlineByCall.size,
    );
  }

  get limit(): UsageLimit {
    return this.#limit;
  }

  /** Applies an updated limit. Changing the rate refills the bucket. null removes the limit and lets all calls pass. */
  updateLimit(limit: UsageLimit | null): void {
    const former = this.#limit;
    this.#limit = limit ?? former;
    this.#isLimitRemoved = limit === null;
    if (this.#limit[this.limitKind] !== former[this.limitKind] || this.#limit.isDryRun !== former.isDryRun)
      this.#tokenBalance = BURST_WINDOW_MS * this.#tokensPerMs;
    this.#scheduleAdmission(0);
  }

  /** Returns the milliseconds that the bucket needs to refill by `amount`. */
  msNeededToRefill(amount: number | null): number {
    return (amount ?? this.#lastResponseBytes ?? 0) / this.#tokensPerMs;
  }

  /**
   * Returns whether a new call would have to wait if the limit were enforced. The result can therefore be true for a
   * dry-run limit too.
   */
  wouldDelay(waiter: TokenBucketWaiter): boolean {
    return !this.#isLimitRemoved && (this.#waiters.size > 0 || this.#msUntilAdmission(waiter) > 0);
  }

  /** Returns how many waiting calls have the priority of the given waiter. */
  queueLengthFor({ priority = 0 }: TokenBucketWaiter): number {
    return this.#waitersByPriority[priority].size;
  }

  /**
   * Deducts a call's cost from the bucket, and returns that cost. If the cost depends on the size of the response, it
   * is estimated, and `recordResponseSize` must be called later.
   */
  chargeCall(waiter: TokenBucketWaiter): number {
    if (waiter.tokenCost === null)
      this.#responseSizeDeadlineByCall.set(waiter, this.#clock.nowMs() + MAX_WAIT_FOR_RESPONSE_SIZE_MS);
    const amount = waiter.tokenCost ?? this.#lastResponseBytes ?? 0;
    this.spendTokens(amount);

    return amount;
  }

  add(waiter: TokenBucketWaiter): void {
    this.#waiters.add(waiter);
    if (this.#waitersByPriority[waiter.priority ?? 0].add(waiter).size === 1) this.#scheduleAdmission(0);
    this.#onUsageReportDue();
  }

  remove(waiter: TokenBucketWaiter): void {
    this.#waitersByPriority[waiter.priority ?? 0].delete(waiter);
    if (this.#waiters.delete(waiter)) this.#scheduleAdmission(0);
  }

  /** Records the actual size of a response, or 0 if there was none. */
  recordResponseSize(waiter: TokenBucketWaiter, bytes: number): void {
    if (bytes > 0) this.#lastResponseBytes = bytes;
    if (this.#responseSizeDeadlineByCall.delete(waiter)) this.#scheduleAdmission(0);
  }

  /** Takes `amount` from the bucket. A negative amount is a refund. */
  spendTokens(amount: number): void {
    this.#refillAndDeduct(amount);
    this.recordUsage(amount);
    if (amount >= LARGE_CALL_THRESHOLD_BYTES)
      this.#admissionPausedUntilMs =
        this.#refilledAtMs + Math.min(MAX_PAUSE_AFTER_LARGE_CALL_MS, this.msNeededToRefill(amount) / 2);
    this.#tokensSpentSinceLastReport += amount;
    this.#onUsageReportDue();
    if (amount < 0) this.#scheduleAdmission(0);
  }

  /** Adds to the usage statistics without taking tokens from the bucket. A dry run uses this for calls that exceed the limit. */
  recordUsage(amount: number): void {
    const second = Math.floor(this.#clock.nowMs() / 1000);
    const used = this.#usageBySecond.get(second);
    this.#usageBySecond.set(second, (used ?? 0) + amount);
    if (used === undefined)
      for (const old of this.#usageBySecond.keys())
        if (old < second - USAGE_WINDOW_SECONDS) this.#usageBySecond.delete(old);
  }

  /** The average amount per second that this member's callers have recently charged to this rate limit. */
  get usagePerSecond(): number {
    const second = Math.floor(this.#clock.nowMs() / 1000);
    let sum = 0;
    for (let ago = 1; ago <= USAGE_WINDOW_SECONDS; ago++) sum += this.#usageBySecond.get(second - ago) ?? 0;
    return Math.max(0, Math.round(sum / USAGE_WINDOW_SECONDS));
  }

  /** Returns the usage to send to the other members, or null if there is nothing new. */
  takeUsageReport(): RateLimitUsage | null {
    const [first] = this.#waiters;
    const spent = this.#tokensSpentSinceLastReport;
    if (spent === 0 && first === undefined && !this.#lastUsageReportHadWaiters) return null;
    this.#tokensSpentSinceLastReport = 0;
    this.#lastUsageReportHadWaiters = first !== undefined;
    return { spent, waitedMs: first && Math.floor(this.#clock.nowMs() - first.enqueuedAtMs) };
  }

  receivePeerUsageReport(member: number, { spent, waitedMs }: RateLimitUsage): void {
    const nowMs = this.#clock.nowMs();
    this.#refillAndDeduct(spent);
    if (waitedMs === undefined) this.#longestWaitByMemberId.delete(member);
    else
      this.#longestWaitByMemberId.set(member, {
        sinceMs: nowMs - waitedMs,
        untilMs: nowMs + PEER_REPORT_TTL_MS,
      });
    this.#scheduleAdmission(0);
  }

  get #tokensPerMs(): number {
    return (this.#limit[this.limitKind] ?? 0) / 1000;
  }

  #refillAndDeduct(amount: number): void {
    const nowMs = this.#clock.nowMs();
    const most = BURST_WINDOW_MS * this.#tokensPerMs;
    const grown = Math.min(most, this.#tokenBalance + (nowMs - this.#refilledAtMs) * this.#tokensPerMs);
    this.#tokenBalance = Math.min(most, grown - amount);
    this.#refilledAtMs = nowMs;
  }

  /**
   * Returns the next deletion that may skip the queue. Returns undefined if no deletion is waiting, or if there is
   * nothing to overtake: no call of lower priority waits here, and no other member reports waiting calls.
   */
  #findDeletionThatMayOvertake(nowMs: number): TokenBucketWaiter | undefined {
    const lane = this.#waitersByPriority[this.#waitersByPriority[2].size > 0 ? 2 : 1];
    const isFlooded =
      this.#waiters.size > lane.size ||
      this.#longestWaitByMemberId.values().some(({ untilMs }) => untilMs > nowMs);
    return isFlooded ? lane.values().next().value : undefined;
  }

  /** Returns how many milliseconds the call at the head of the queue must still wait, assuming that nothing else changes. */
  #msUntilAdmission({ tokenCost, enqueuedAtMs }: TokenBucketWaiter): number {
    const nowMs = this.#clock.nowMs();
    this.#refillAndDeduct(0);
    const lackMs = this.#delayToStaggerMembersMs(nowMs) - this.#tokenBalance / this.#tokensPerMs;
    if (lackMs >= 0) return Math.max(1, lackMs);
    if (this.#limit.isDryRun) return 0;
    if (nowMs < this.#admissionPausedUntilMs) return this.#admissionPausedUntilMs - nowMs;
    const slackMs =
      this.msNeededToRefill(tokenCost) > COSTLY_CALL_REFILL_THRESHOLD_MS ? 0 : ARRIVAL_ORDER_TOLERANCE_MS;
    for (const other of this.#longestWaitByMemberId.values())
      if (other.untilMs > nowMs && other.sinceMs + slackMs < enqueuedAtMs) return other.untilMs - nowMs;
    if (tokenCost !== null) return 0;
    for (const [waiter, untilMs] of this.#responseSizeDeadlineByCall)
      if (untilMs <= nowMs) this.#responseSizeDeadlineByCall.delete(waiter);
    const [untilMs = nowMs] = this.#responseSizeDeadlineByCall.values();
    return this.#responseSizeDeadlineByCall.size <
      (this.#lastResponseBytes === null ? 1 : MAX_CALLS_AWAITING_RESPONSE_SIZE)
      ? 0
      : untilMs - nowMs;
  }

  /**
   * Returns how full the bucket must be before this member admits a call, in milliseconds of refill time.
   *
   * Each member has its own copy of the bucket, and learns only later what the others have spent. If all acted on the
   * first new token, each would spend it, and calls would be admitted in bursts. So each member waits for a different
   * level. With three waiting members, the levels are 0, 1/3 and 2/3 of the bucket, in order of member id.
   */
  #delayToStaggerMembersMs(nowMs: number): number {
    let [waiting, lower] = [1, 0];
    for (const [id, { untilMs }] of this.#longestWaitByMemberId) {
      if (untilMs <= nowMs) continue;
      waiting += 1;
      if (id < this.#memberId) lower += 1;
    }
    return (BURST_WINDOW_MS * lower) / waiting;
  }

  /**
   * Uses a timer even for a delay of 0, so that an admitted call's handler does not run inside the code that called
   * this method.
   */
  #scheduleAdmission(delayMs: number): void {
    this.#admissionTimer?.cancel();
    this.#admissionTimer =
      this.#waiters.size === 0 ? null : this.#clock.setTimer(delayMs, () => this.#admitWaitingCalls());
  }

  #admitWaitingCalls(): void {
    for (let [first] = this.#waiters; first !== undefined; [first] = this.#waiters) {
      const isFree = this.#isLimitRemoved || this.#limit.isDryRun;
      const nowMs = this.#clock.nowMs();
      const deletion = this.#findDeletionThatMayOvertake(nowMs);
      const overtakingMs =
        deletion === undefined ? Infinity : Math.ceil(this.#nextDeletionMayOvertakeAtMs - nowMs);
      const delayMs = isFree ? 0 : Math.min(overtakingMs, this.#msUntilAdmission(first));
      if (delayMs > 0) return this.#scheduleAdmission(delayMs);
      const waiter = deletion !== undefined && overtakingMs <= 0 ? deletion : first;
      if (overtakingMs <= 0)
        this.#nextDeletionMayOvertakeAtMs =
          nowMs + 2 * (1 + this.#longestWaitByMemberId.size) * this.msNeededToRefill(waiter.tokenCost);
      this.#waiters.delete(waiter);
      this.#waitersByPriority[waiter.priority ?? 0].delete(waiter);
      waiter.onAdmitted(isFree ? 0 : this.chargeCall(waiter));
    }
  }
}
