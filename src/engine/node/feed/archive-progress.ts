/** What a member knows of the archives (K7). Only their names are replicated, so agents repeat their reports. */
import type { ClusterInfo } from "../../kv/cluster-info.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { Clock } from "../../../base/clock.ts";

/** An agent's need of the log counts for so long after its last report, or until another agent of its archive reports. */
const AGENT_SILENCE_MS = 30_000;
/** Of the agents that have reported on one archive within this time, the one with the worst news counts. */
const CONCURRENT_MS = 1000;
const MAX_AGENTS = 128;
export const MAX_ARCHIVES = 64;
/** A replicated name that begins so is no archive. It records that an operator has accepted the loss of the history that follows. */
export const ACCEPTED_LOSS = "accepted-loss:";

/** The precision of the lag, for the first MAX_PERIODS periods with writes. After those it can only be too high. */
const PERIOD_MS = 100;
const MAX_PERIODS = 1024;

/** What an agent tells the members: see ReportArchivedArgs in raft.proto. */
export interface ArchiveReport {
  readonly agentId: string;
  readonly archivedIndex: LogIndex;
  readonly neededIndex: LogIndex;
  readonly archive?: string;
  readonly intervalMs?: number;
  readonly fault?: string;
  readonly choice?: string;
  readonly gaps?: string;
  readonly proofAgeMs?: number;
  readonly isUnsure?: boolean;
  readonly lostHistory?: string;
}

/** See ArchiveStatus in raft.proto. */
export interface ArchiveStatus {
  readonly name: string;
  readonly lagMs: number;
  readonly mayLagMore: boolean;
  readonly intervalMs: number;
  readonly fault: string;
  readonly lostHistory?: string;
  readonly choice?: string;
  readonly gaps?: string;
  readonly reportedIndex?: LogIndex;
  readonly reportAgeMs?: number;
  readonly proofAgeMs?: number;
}

type TimedReport = ArchiveReport & { readonly atMs: number };

interface Period {
  readonly startMs: number;
  lastIndex: LogIndex;
  /** Its writes may be older: they came with a start or a snapshot, or the archive has lost them. */
  readonly mayBeOlder: boolean;
}

interface Archive {
  readonly knownMs: number;
  archivedIndex: LogIndex;
  /** The first entry that an agent lacks. 0: no report has said so since the start. */
  neededIndex: LogIndex;
  /** When the writes after `archivedIndex` were applied, the oldest first. */
  periods: Period[];
  report?: TimedReport;
  /** Of any agent: one of release 0.5 reports none. */
  gaps?: string | undefined;
  provenMs?: number;
}

function nameAsText(name: string): string {
  return Buffer.from(name, "latin1").toString();
}

export class ArchiveProgress {
  readonly #clock: Clock;
  readonly #startMs: number;
  readonly #archives = new Map<string, Archive>();
  #expected: ClusterInfo["archives"] = [];
  /** The latest is at the end. */
  #reports: readonly TimedReport[] = [];
  #writeIndex: LogIndex = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
    this.#startMs = clock.nowMs();
  }

  /** The highest lag of an archive. null: there is none. */
  get lagMs(): number | null {
    return this.#archives.size === 0 ? null : Math.max(...this.statuses().map(({ lagMs }) => lagMs));
  }

  /** The first entry that each archive lacks, by its name. 0: not known. */
  get neededIndexes(): ReadonlyMap<string, LogIndex> {
    return new Map(Array.from(this.#archives, ([name, { neededIndex }]) => [name, neededIndex]));
  }

  statuses(): readonly ArchiveStatus[] {
    const ageOf = (thenMs: number): number => Math.ceil(this.#clock.nowMs() - thenMs);
    return Array.from(this.#archives, ([name, { periods, report, gaps, provenMs }]) => ({
      name,
      lagMs: periods[0] === undefined ? 0 : Math.max(1, ageOf(periods[0].startMs)),
      mayLagMore: periods[0]?.mayBeOlder ?? false,
      intervalMs: report?.intervalMs ?? 0,
      fault: report?.fault ?? "",
      ...(report?.choice !== undefined && { choice: report.choice }),
      ...(gaps !== undefined && { gaps }),
      ...(report !== undefined && { reportAgeMs: ageOf(report.atMs) }),
      ...(report !== undefined && report.archivedIndex > 0 && { reportedIndex: report.archivedIndex }),
      ...(report?.lostHistory &&
        !this.isExpected(ACCEPTED_LOSS + report.lostHistory) && { lostHistory: report.lostHistory }),
      ...(provenMs !== undefined && { proofAgeMs: ageOf(provenMs) }),
    }));
  }

  isExpected(name: string): boolean {
    return this.#expected.some((each) => nameAsText(each) === name);
  }

  /** Called with the replicated names whenever they may have changed. */
  expect(names: ClusterInfo["archives"]): void {
    if (names === this.#expected) return;
    for (const name of this.#expected) if (!names.includes(name)) this.#forget(nameAsText(name));
    for (const name of names) if (!name.startsWith(ACCEPTED_LOSS)) this.#archive(nameAsText(name));
    this.#expected = names;
  }

  /** Called with the last write of a turn. */
  written(index: LogIndex, mayBeOlder: boolean = false): void {
    this.#writeIndex = index;
    if (this.#archives.size === 0) return;
    const nowMs = this.#clock.nowMs();
    for (const { archivedIndex, periods } of this.#archives.values()) {
      if (index <= archivedIndex) continue;
      const last = periods.at(-1);
      const isRecent =
        last !== undefined && nowMs < last.startMs + PERIOD_MS && last.mayBeOlder === mayBeOlder;
      if (last !== undefined && (isRecent || periods.length >= MAX_PERIODS)) last.lastIndex = index;
      else periods.push({ startMs: nowMs, lastIndex: index, mayBeOlder });
    }
  }

  /** Returns false if the report is about one archive too many. */
  report(report: ArchiveReport): boolean {
    const { archive: name = "", agentId, proofAgeMs } = report;
    if (!this.#archives.has(name) && this.#archives.size >= MAX_ARCHIVES) return false;
    const atMs = this.#clock.nowMs();
    const timed = { ...report, archive: name, atMs };
    const others = this.#reports.filter(
      (other) => other.agentId !== agentId && atMs - other.atMs < AGENT_SILENCE_MS,
    );
    this.#reports = [...others, timed].slice(-MAX_AGENTS);
    const recent = this.#reports.filter((each) => atMs - each.atMs < CONCURRENT_MS);
    // An agent of release 0.3 names no archive. Only the agent of one that is new to the cluster can be its successor.
    const unnamedMs = this.#archives.get("")?.report?.atMs ?? Infinity;
    if (
      (this.#archives.get(name)?.knownMs ?? atMs) >= unnamedMs &&
      recent.every((each) => each.archive !== "")
    )
      this.#archives.delete("");

    const archive = this.#archive(name);
    const needs = this.#reports.filter((each) => each.archive === name && each.neededIndex > 0);
    if (needs.length > 0) archive.neededIndex = Math.min(...needs.map(({ neededIndex }) => neededIndex));
    const sure = recent.filter((each) => each.archive === name && each.isUnsure !== true);
    archive.report = sure.find(({ fault }) => fault) ?? sure.at(-1) ?? timed;
    if (proofAgeMs !== undefined)
      archive.provenMs = Math.max(archive.provenMs ?? -Infinity, atMs - proofAgeMs);
    if (sure.length === 0) return true;
    archive.gaps = sure.find(({ gaps }) => gaps !== undefined)?.gaps;
    const lowest = Math.min(...sure.map(({ archivedIndex }) => archivedIndex));
    // An agent that has just started may be behind another one, without any loss.
    const isConfirmed = sure.some(({ archivedIndex }) => archivedIndex >= archive.archivedIndex);
    if (lowest < archive.archivedIndex && isConfirmed && lowest > 0 && !archive.report.fault) return true;
    if (lowest < archive.archivedIndex) archive.periods = this.#allWrites();
    archive.archivedIndex = lowest;
    archive.periods = archive.periods.filter(({ lastIndex }) => lastIndex > lowest);
    return true;
  }

  #archive(name: string): Archive {
    const archive = this.#archives.get(name) ?? {
      knownMs: this.#clock.nowMs(),
      archivedIndex: 0,
      neededIndex: 0,
      periods: this.#allWrites(),
    };
    this.#archives.set(name, archive);
    return archive;
  }

  #allWrites(): Period[] {
    return [{ startMs: this.#startMs, lastIndex: Math.max(1, this.#writeIndex), mayBeOlder: true }];
  }

  #forget(name: string): void {
    this.#archives.delete(name);
    this.#reports = this.#reports.filter(({ archive }) => archive !== name);
  }
}
