/**
 * One rate of one limit at one member: an allowance, and the calls that wait for it.
 *
 * The allowance stands for the whole cluster. It grows at the full rate, and shrinks by what this member spends and by what the others
 * report. So the sum holds wherever the calls arrive, and a member that is down needs no share. A call passes while anything is left,
 * however much it takes, and later calls wait until the debt is paid.
 */
import type { Limit, Rate } from "../../engine/kv/limits.ts";
import type { Clock, Timer } from "../../base/clock.ts";

/** An unused allowance grows for so long. */
const BURST_MS = 200;

/** A call may overtake one at another member that came so much earlier. Reports are too rare for a stricter order of many calls. */
const OVERTAKING_MS = 150;
/** A call that takes more of the allowance overtakes none. Otherwise each member would let one pass at the same moment. */
const LARGE_CALL_MS = 100;

/** Calls of so many bytes keep a distance, also in a burst: together they would hold up other clients. It is half their share of the rate. */
const SPACED_BYTES = 256 * 1024;
const MAX_SPACE_MS = 25;

/** What a member has said of its waiting calls counts for so long. */
const REPORT_LIFE_MS = 300;

/** How many answers of unknown size are made at a time. One that takes long no longer counts: its client may not read. */
const MAX_UNMEASURED = 4;
const UNMEASURED_MS = 1000;

/** The use is the mean of so many whole seconds. */
const USE_SECONDS = 3;

/** Deleting is the remedy for a flood. So a deletion of a range (2) or of a key (1) overtakes lower calls, with up to half of the rate. */
export type Priority = 0 | 1 | 2;

export interface Waiter {
  /** null: the size of an answer, which is not known yet. */
  readonly amount: number | null;
  readonly priority?: Priority | undefined;
  readonly sinceMs: number;
  /** Called when it has left the queue, with what was spent for it. */
  passed(spent: number): void;
}

/** What a member tells the others about one rate. */
export interface RateUse {
  /** Since its last report. Below 0 if more was given back. */
  readonly spent: number;
  /** How long its first call has waited; absent: none waits. */
  readonly waitedMs?: number | undefined;
}

export interface QueueMember {
  readonly id: number;
  readonly clock: Clock;
}

export class RateQueue {
  readonly rate: Rate;
  #limit: Limit;
  readonly #id: number;
  readonly #clock: Clock;
  readonly #onNews: () => void;
  #allowance: number;
  #grownAtMs: number;
  #spacedUntilMs = 0;
  readonly #waiters = new Set<Waiter>();
  /** The same waiters, by their priority. */
  readonly #lanes = [new Set<Waiter>(), new Set<Waiter>(), new Set<Waiter>()] as const;
  #nextOvertakingMs = -Infinity;
  /** The first waiting call of each other member. */
  readonly #elsewhere = new Map<number, { readonly sinceMs: number; readonly untilMs: number }>();
  /** With the times at which they stop counting. */
  readonly #unmeasured = new Map<Waiter, number>();
  #lastAnswerBytes: number | null = null;
  /** By the second of the clock. */
  readonly #used = new Map<number, number>();
  #unreported = 0;
  #hasReportedWaiters = false;
  #timer: Timer | null = null;
  #isRemoved = false;

  /** `onNews` is called when `report` has something to say. */
  constructor(limit: Limit, rate: Rate, { id, clock }: QueueMember, onNews: () => void) {
    this.#limit = limit;
    this.rate = rate;
    this.#id = id;
    this.#clock = clock;
    this.#onNews = onNews;
    this.#allowance = BURST_MS * this.#perMs;
    this.#grownAtMs = clock.nowMs();
  }

  get limit(): Limit {
    return this.#limit;
  }

  /** Takes a new version of the limit. Another rate forgives the debt. null: the rate is gone, and all calls pass. */
  change(limit: Limit | null): void {
    const former = this.#limit;
    this.#limit = limit ?? former;
    this.#isRemoved = limit === null;
    if (this.#limit[this.rate] !== former[this.rate] || this.#limit.isDryRun !== former.isDryRun)
      this.#allowance = BURST_MS * this.#perMs;
    this.#wakeIn(0);
  }

  /** Returns for how long an amount uses up the allowance. */
  durationOf(amount: number | null): number {
    return (amount ?? this.#lastAnswerBytes ?? 0) / this.#perMs;
  }

  /** Returns whether a new call has to wait, or would have to without a dry run. */
  delays(waiter: Waiter): boolean {
    return !this.#isRemoved && (this.#waiters.size > 0 || this.#delayOf(waiter) > 0);
  }

  /** Returns how many calls wait with the same priority. */
  crowdOf({ priority = 0 }: Waiter): number {
    return this.#lanes[priority].size;
  }

  /** Returns what it has spent for the call. For an unknown amount that is a guess, and `measured` must follow. */
  take(waiter: Waiter): number {
    if (waiter.amount === null) this.#unmeasured.set(waiter, this.#clock.nowMs() + UNMEASURED_MS);
    const amount = waiter.amount ?? this.#lastAnswerBytes ?? 0;
    this.spend(amount);

    return amount;
  }

  add(waiter: Waiter): void {
    this.#waiters.add(waiter);
    if (this.#lanes[waiter.priority ?? 0].add(waiter).size === 1) this.#wakeIn(0);
    this.#onNews();
  }

  remove(waiter: Waiter): void {
    this.#lanes[waiter.priority ?? 0].delete(waiter);
    if (this.#waiters.delete(waiter)) this.#wakeIn(0);
  }

  /** `bytes` is 0 if there was no answer. */
  measured(waiter: Waiter, bytes: number): void {
    if (bytes > 0) this.#lastAnswerBytes = bytes;
    if (this.#unmeasured.delete(waiter)) this.#wakeIn(0);
  }

  /** A negative amount is given back. */
  spend(amount: number): void {
    this.#subtract(amount);
    this.count(amount);
    if (amount >= SPACED_BYTES)
      this.#spacedUntilMs = this.#grownAtMs + Math.min(MAX_SPACE_MS, this.durationOf(amount) / 2);
    this.#unreported += amount;
    this.#onNews();
    if (amount < 0) this.#wakeIn(0);
  }

  /** Adds to the use without spending, for a call that passes only because of a dry run. */
  count(amount: number): void {
    const second = Math.floor(this.#clock.nowMs() / 1000);
    const used = this.#used.get(second);
    this.#used.set(second, (used ?? 0) + amount);
    if (used === undefined)
      for (const old of this.#used.keys()) if (old < second - USE_SECONDS) this.#used.delete(old);
  }

  /** What the callers of this member have used per second lately. */
  get use(): number {
    const second = Math.floor(this.#clock.nowMs() / 1000);
    let sum = 0;
    for (let ago = 1; ago <= USE_SECONDS; ago++) sum += this.#used.get(second - ago) ?? 0;
    return Math.max(0, Math.round(sum / USE_SECONDS));
  }

  /** Returns what the others do not know yet; null: nothing. */
  report(): RateUse | null {
    const [first] = this.#waiters;
    const spent = this.#unreported;
    if (spent === 0 && first === undefined && !this.#hasReportedWaiters) return null;
    this.#unreported = 0;
    this.#hasReportedWaiters = first !== undefined;
    return { spent, waitedMs: first && Math.floor(this.#clock.nowMs() - first.sinceMs) };
  }

  reported(member: number, { spent, waitedMs }: RateUse): void {
    const nowMs = this.#clock.nowMs();
    this.#subtract(spent);
    if (waitedMs === undefined) this.#elsewhere.delete(member);
    else this.#elsewhere.set(member, { sinceMs: nowMs - waitedMs, untilMs: nowMs + REPORT_LIFE_MS });
    this.#wakeIn(0);
  }

  get #perMs(): number {
    return (this.#limit[this.rate] ?? 0) / 1000;
  }

  #subtract(amount: number): void {
    const nowMs = this.#clock.nowMs();
    const most = BURST_MS * this.#perMs;
    const grown = Math.min(most, this.#allowance + (nowMs - this.#grownAtMs) * this.#perMs);
    this.#allowance = Math.min(most, grown - amount);
    this.#grownAtMs = nowMs;
  }

  /** Returns the deletion that may overtake next, if other calls wait here or at another member. */
  #overtaker(nowMs: number): Waiter | undefined {
    const lane = this.#lanes[this.#lanes[2].size > 0 ? 2 : 1];
    const isFlooded =
      this.#waiters.size > lane.size || this.#elsewhere.values().some(({ untilMs }) => untilMs > nowMs);
    return isFlooded ? lane.values().next().value : undefined;
  }

  /** Returns how long the first call has to wait, unless something changes. */
  #delayOf({ amount, sinceMs }: Waiter): number {
    const nowMs = this.#clock.nowMs();
    this.#subtract(0);
    const lackMs = this.#leftToOthersMs(nowMs) - this.#allowance / this.#perMs;
    if (lackMs >= 0) return Math.max(1, lackMs);
    if (this.#limit.isDryRun) return 0;
    if (nowMs < this.#spacedUntilMs) return this.#spacedUntilMs - nowMs;
    const slackMs = this.durationOf(amount) > LARGE_CALL_MS ? 0 : OVERTAKING_MS;
    for (const other of this.#elsewhere.values())
      if (other.untilMs > nowMs && other.sinceMs + slackMs < sinceMs) return other.untilMs - nowMs;
    if (amount !== null) return 0;
    for (const [waiter, untilMs] of this.#unmeasured) if (untilMs <= nowMs) this.#unmeasured.delete(waiter);
    const [untilMs = nowMs] = this.#unmeasured.values();
    return this.#unmeasured.size < (this.#lastAnswerBytes === null ? 1 : MAX_UNMEASURED)
      ? 0
      : untilMs - nowMs;
  }

  /**
   * Returns how much of the allowance is left to members with lower ids at which calls wait. Without it, all would spend the same
   * allowance at the same moment, and their calls would pass in waves.
   */
  #leftToOthersMs(nowMs: number): number {
    let [waiting, lower] = [1, 0];
    for (const [id, { untilMs }] of this.#elsewhere) {
      if (untilMs <= nowMs) continue;
      waiting += 1;
      if (id < this.#id) lower += 1;
    }
    return (BURST_MS * lower) / waiting;
  }

  /** Calls pass only from a timer, and so never in the middle of other work. */
  #wakeIn(delayMs: number): void {
    this.#timer?.cancel();
    this.#timer = this.#waiters.size === 0 ? null : this.#clock.setTimer(delayMs, () => this.#serve());
  }

  #serve(): void {
    for (let [first] = this.#waiters; first !== undefined; [first] = this.#waiters) {
      const isFree = this.#isRemoved || this.#limit.isDryRun;
      const nowMs = this.#clock.nowMs();
      const deletion = this.#overtaker(nowMs);
      const overtakingMs = deletion === undefined ? Infinity : Math.ceil(this.#nextOvertakingMs - nowMs);
      const delayMs = isFree ? 0 : Math.min(overtakingMs, this.#delayOf(first));
      if (delayMs > 0) return this.#wakeIn(delayMs);
      const waiter = deletion !== undefined && overtakingMs <= 0 ? deletion : first;
      if (overtakingMs <= 0)
        this.#nextOvertakingMs = nowMs + 2 * (1 + this.#elsewhere.size) * this.durationOf(waiter.amount);
      this.#waiters.delete(waiter);
      this.#lanes[waiter.priority ?? 0].delete(waiter);
      waiter.passed(isFree ? 0 : this.take(waiter));
    }
  }
}
