import type { LogIndex } from "../../raft/entry.ts";
import type { Clock } from "../clock.ts";

/** An agent counts for so long after its last report, unless no other one has reported since. */
const AGENT_SILENCE_MS = 30_000;
const MAX_AGENTS = 16;

/** The precision of the lag, for the first MAX_PERIODS periods with writes. After those it can only be too high. */
const PERIOD_MS = 100;
const MAX_PERIODS = 1024;

/** What an agent tells the members. */
export interface ArchiveReport {
  /** Random for each process. */
  readonly agentId: string;
  /** The archive can restore every write up to this entry. 0: it can restore nothing yet. */
  readonly archivedIndex: LogIndex;
  /** The first entry that the agent would need after a restart. 0: it does not know that yet. */
  readonly neededIndex: LogIndex;
}

interface Period {
  readonly startMs: number;
  lastIndex: LogIndex;
}

/** What a member knows of the archive. It is neither replicated nor saved, so agents repeat their reports. */
export class ArchiveProgress {
  /** The first entry that an agent lacks. Infinity: none. */
  neededIndex: LogIndex = Infinity;
  readonly #clock: Clock;
  /** The latest is at the end. */
  #reports: readonly (ArchiveReport & { readonly atMs: number })[] = [];
  #archivedIndex: LogIndex = 0;
  #writeIndex: LogIndex = 0;
  /** When the writes after `#archivedIndex` were applied, the oldest first. */
  #periods: Period[] = [];

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** How long ago the oldest write that the archive lacks was applied. 0: it lacks none. null: no agent has reported. */
  get lagMs(): number | null {
    if (this.#reports.length === 0) return null;
    const [oldest] = this.#periods;
    return oldest === undefined ? 0 : Math.ceil(this.#clock.nowMs() - oldest.startMs);
  }

  /** Called with the last write of a turn. */
  written(index: LogIndex): void {
    this.#writeIndex = index;
    if (index <= this.#archivedIndex) return;
    const nowMs = this.#clock.nowMs();
    const last = this.#periods.at(-1);
    if (last !== undefined && (nowMs < last.startMs + PERIOD_MS || this.#periods.length >= MAX_PERIODS))
      last.lastIndex = index;
    else this.#periods.push({ startMs: nowMs, lastIndex: index });
  }

  report(report: ArchiveReport): void {
    const atMs = this.#clock.nowMs();
    const others = this.#reports.filter(
      (other) => other.agentId !== report.agentId && atMs - other.atMs < AGENT_SILENCE_MS,
    );
    this.#reports = [...others, { ...report, atMs }].slice(-MAX_AGENTS);
    const needed = this.#reports.map(({ neededIndex }) => neededIndex).filter((index) => index > 0);
    if (needed.length > 0) this.neededIndex = Math.min(...needed);
    this.#archivedIndex = Math.max(...this.#reports.map(({ archivedIndex }) => archivedIndex));
    this.#periods = this.#periods.filter(({ lastIndex }) => lastIndex > this.#archivedIndex);
    // A new archive lacks what the former one had.
    if (this.#periods.length === 0) this.written(this.#writeIndex);
  }
}
