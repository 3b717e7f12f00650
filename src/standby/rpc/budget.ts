/**
 * What the source may be asked for (Y6). Each call passes here. It adds time to a debt of its kind, and waits while that debt is too high.
 * The standby's notes have the totals and the debts, so a new agent inherits them.
 */
import { backoffMs, type Backoff } from "../../base/backoff.ts";
import type { Clock } from "../../base/clock.ts";
import type { Limit, SourceCost } from "../../net/wire/wire.ts";

const TOTALS = ["calls", "bytes", "logEntries", "snapshots"] as const;
const DEBTS = ["callsMs", "readsMs", "logEntriesMs", "snapshotsMs", "sessionsMs"] as const;
type Debt = (typeof DEBTS)[number];
type Totals = Record<(typeof TOTALS)[number], number>;

const CALL_MS = 1;
const CALLS_AT_ONCE = 1000;
const LOG_ENTRY_MS = 1000;
const LOG_ENTRIES_AT_ONCE = 30;
const MIN_SNAPSHOT_MS = 5000;
const SNAPSHOT_BYTES_PER_MS = 1024;
/** The last one is kept for the keys. */
const SNAPSHOTS_AT_ONCE = { users: 3, keys: 4 } as const;
/** Each snapshot that has achieved nothing makes the next so much dearer. */
const UNUSED_FACTOR = 4;
const FREE_SESSIONS = 3;
const SESSION_BACKOFF: Backoff = { firstMs: 500, maxMs: 30_000 };
/** Of a rate limit of a RaftKV source. */
const LIMIT_SHARE = 0.1;

export type SnapshotUse = keyof typeof SNAPSHOTS_AT_ONCE;

export interface KeySpan {
  readonly key: Buffer;
  readonly range_end?: Buffer;
}

export interface Allowance {
  /** For the reads that compare keys. */
  readonly readBytesPerSecond: number;
  /** The most that one read, snapshot or session adds to its debt. */
  readonly maxRestMs: number;
  /** A watch catches up at most so much. etcd decodes all of it under the lock that its writes need. */
  readonly backlogBytes: number;
}

export class Budget {
  readonly allowance: Allowance;
  /** An agent sets it. The commands of a person are counted, but only their comparisons wait. */
  isRationed = false;
  /** Those limits of a RaftKV source that can hold for the agent. */
  limits: readonly Limit[] = [];
  readonly #clock: Clock;
  readonly #totals: Totals = { calls: 0, bytes: 0, logEntries: 0, snapshots: 0 };
  #savedTotals: Totals = { ...this.#totals };
  readonly #paidAtMs = new Map<Debt, number>();
  #unusedSnapshots = 0;
  #failedSessions = 0;

  constructor(clock: Clock, allowance: Allowance) {
    this.#clock = clock;
    this.allowance = allowance;
  }

  /** Continues with what `save` has returned so long ago, in any process. */
  resume(saved: SourceCost, ageMs: number): void {
    for (const name of TOTALS) this.#totals[name] += saved[name] - this.#savedTotals[name];
    for (const name of DEBTS) this.#paidAtMs.set(name, this.#clock.nowMs() + saved[name] - ageMs);
    this.#savedTotals = saved;
    this.#unusedSnapshots = saved.unusedSnapshots;
    this.#failedSessions = saved.failedSessions;
  }

  save(): SourceCost {
    this.#savedTotals = { ...this.#totals };
    const debts = Object.fromEntries(DEBTS.map((name) => [name, this.#debt(name)])) as Record<Debt, number>;
    return {
      ...this.#totals,
      ...debts,
      unusedSnapshots: this.#unusedSnapshots,
      failedSessions: this.#failedSessions,
    };
  }

  /** Counts a call, and returns how long it must wait. */
  call(isLogged: boolean): number {
    this.#totals.calls += 1;
    const waitMs = this.#charge("callsMs", CALL_MS) - CALLS_AT_ONCE * CALL_MS;
    if (!isLogged) return waitMs;
    this.#totals.logEntries += 1;
    return Math.max(waitMs, this.#charge("logEntriesMs", LOG_ENTRY_MS) - LOG_ENTRIES_AT_ONCE * LOG_ENTRY_MS);
  }

  /** How many calls would not wait now. */
  get freeCalls(): number {
    return Math.max(0, CALLS_AT_ONCE - this.#debt("callsMs") / CALL_MS);
  }

  received(bytes: number): void {
    this.#totals.bytes += bytes;
  }

  /** Returns how fast these keys may be compared. */
  ratesOf(span: KeySpan): { readonly reads: number; readonly bytes: number } {
    const limits = this.limits.filter(({ prefix }) => overlaps(span, prefix));
    const shareOf = (rate: "readsPerSecond" | "readBytesPerSecond"): number =>
      LIMIT_SHARE * Math.min(...limits.map((limit) => limit[rate] ?? Infinity));
    return {
      reads: shareOf("readsPerSecond"),
      bytes: Math.min(this.allowance.readBytesPerSecond, shareOf("readBytesPerSecond")),
    };
  }

  get readWaitMs(): number {
    return this.#debt("readsMs");
  }

  compared(span: KeySpan, bytes: number): void {
    const rates = this.ratesOf(span);
    const ms = 1000 * Math.max(1 / rates.reads, bytes / rates.bytes);
    this.#owe("readsMs", Math.min(ms, this.allowance.maxRestMs));
  }

  /** Returns how long a snapshot of this size must wait. */
  snapshotWaitMs(bytes: number, use: SnapshotUse): number {
    const credit = this.#unusedSnapshots > 1 ? 0 : SNAPSHOTS_AT_ONCE[use] - 1;
    return this.isRationed ? this.#debt("snapshotsMs") - credit * this.#snapshotMs(bytes, 0) : 0;
  }

  snapshotBegun(bytes: number): void {
    this.#totals.snapshots += 1;
    if (this.isRationed) this.#owe("snapshotsMs", this.#snapshotMs(bytes, this.#unusedSnapshots++));
  }

  /** Takes back the part of the last snapshot that the source has not sent. */
  snapshotBroken(bytes: number, receivedBytes: number): void {
    const unused = this.#unusedSnapshots - 1;
    if (this.isRationed)
      this.#owe("snapshotsMs", this.#snapshotMs(receivedBytes, unused) - this.#snapshotMs(bytes, unused));
  }

  snapshotUsed(): void {
    this.#unusedSnapshots = 0;
  }

  get sessionWaitMs(): number {
    return this.#debt("sessionsMs");
  }

  /** A session counts as failed until the standby has caught up, so an agent that is killed backs off, too. */
  sessionBegun(): void {
    const restMs = backoffMs(SESSION_BACKOFF, Math.max(0, ++this.#failedSessions - FREE_SESSIONS));
    this.#owe("sessionsMs", Math.min(restMs, this.allowance.maxRestMs));
  }

  caughtUp(): void {
    this.#failedSessions = 0;
    this.#paidAtMs.delete("sessionsMs");
  }

  #snapshotMs(bytes: number, unused: number): number {
    const ms = Math.max(MIN_SNAPSHOT_MS, bytes / SNAPSHOT_BYTES_PER_MS) * UNUSED_FACTOR ** unused;
    return Math.min(ms, this.allowance.maxRestMs);
  }

  /** Returns the new debt. */
  #charge(name: Debt, ms: number): number {
    if (!this.isRationed) return 0;
    this.#owe(name, ms);
    return this.#debt(name);
  }

  #owe(name: Debt, ms: number): void {
    this.#paidAtMs.set(name, Math.max(this.#clock.nowMs(), this.#paidAtMs.get(name) ?? -Infinity) + ms);
  }

  #debt(name: Debt): number {
    return Math.max(0, Math.floor((this.#paidAtMs.get(name) ?? -Infinity) - this.#clock.nowMs()));
  }
}

function overlaps({ key, range_end: end }: KeySpan, prefix: Buffer): boolean {
  const order = key.subarray(0, prefix.length).compare(prefix);
  if (order >= 0 || end === undefined) return order === 0;
  return end.equals(Buffer.of(0)) || end.compare(prefix) > 0;
}
