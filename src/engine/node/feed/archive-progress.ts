/**
 * Tracks how much of the log has been copied to each backup archive (rule K7). Only the names of the archives are
 * replicated. A member keeps the progress only in memory, so backup agents report it repeatedly.
 */
import type { ClusterInfo } from "../../kv/cluster-info.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { Clock } from "../../../base/clock.ts";

/**
 * A backup agent's progress report expires after this time. The member still keeps the log files that the agent needed,
 * until another agent reports on the same archive.
 */
const AGENT_REPORT_EXPIRY_MS = 30_000;
/** If several backup agents send progress reports for one archive within this time, the worst status counts. */
const MERGE_AGENT_REPORTS_WITHIN_MS = 1000;
const MAX_TRACKED_BACKUP_AGENTS = 128;
export const MAX_ARCHIVES = 64;
/**
 * A cluster may start empty while its archive still holds the data of a lost cluster. An operator can decide not to
 * restore that data. The decision is stored in the replicated list of archives, under a name that consists of this
 * prefix and the report's `lostHistory`.
 */
export const ARCHIVE_NAME_PREFIX_FOR_ACCEPTED_LOSS = "accepted-loss:";
/** A report's `fault` includes this text if the archive lacks space. */
export const ADVICE_FOR_FULL_ARCHIVE = "Free space there, or enlarge its disk or quota";

/**
 * The backup lag is the age of the oldest unarchived write. To track it, writes are grouped into periods of this
 * length. If there are already MAX_UNARCHIVED_WRITE_PERIODS periods, new writes join the last one, so the lag may be
 * overestimated.
 */
const LAG_RESOLUTION_MS = 100;
const MAX_UNARCHIVED_WRITE_PERIODS = 1024;

/** The progress report that a backup agent sends to the members (ReportArchivedArgs in raft.proto). */
export interface BackupAgentProgressReport {
  readonly agentId: string;
  readonly archivedIndex: LogIndex;
  readonly neededIndex: LogIndex;
  readonly archive?: string;
  readonly intervalMs?: number;
  readonly fault?: string;
  /**
   * If the archive holds several diverging histories of the cluster, a message that asks the operator to choose one for
   * a restore.
   */
  readonly choice?: string;
  /** Describes the points in time, within the retention period, to which the archive cannot restore the cluster. */
  readonly gaps?: string;
  /** How long ago the last successful restore verification began. */
  readonly proofAgeMs?: number;
  /**
   * Whether the agent cannot vouch for its `archivedIndex`, because it has only just started, or because its last
   * successful read of the log was over 1 s ago. The member then does not use that index to compute the archive's lag.
   */
  readonly isUnsure?: boolean;
  /**
   * Set if this cluster started empty, while the archive still holds the data of an earlier cluster. It identifies that
   * data as "CLUSTER.BRANCH", where BRANCH numbers the histories of one cluster (backup/archive/catalogue.ts).
   */
  readonly lostHistory?: string;
}

/** The lag and health of one backup archive, as this member sees them (ArchiveStatus in raft.proto). */
export interface ArchiveStatus {
  readonly name: string;
  readonly lagMs: number;
  /** Whether `lagMs` is only a lower bound, because the age of the oldest unarchived write is unknown. */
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

type AgentReportWithArrivalTime = BackupAgentProgressReport & { readonly atMs: number };

interface PeriodOfUnarchivedWrites {
  readonly startMs: number;
  lastIndex: LogIndex;
  /**
   * Whether the writes may be older than `startMs`. Their age is unknown if they came from log replay or a snapshot, or
   * if the archive once had them and has lost them.
   */
  readonly mayIncludeOlderWrites: boolean;
}

interface TrackedArchive {
  archivedIndex: LogIndex;
  /** The first log index that an agent still needs, or 0 if none has reported since this process started. */
  firstIndexNeededByAgents: LogIndex;
  /** The writes after `archivedIndex`, grouped by when they were applied (see LAG_RESOLUTION_MS), oldest first. */
  unarchivedWritePeriods: PeriodOfUnarchivedWrites[];
  report?: AgentReportWithArrivalTime;
  /** A text from the agents that says which points in time cannot be restored. */
  gaps?: string | undefined;
  lastProof?: { readonly agentId: string; readonly atMs: number };
}

function decodeUtf8ArchiveName(name: string): string {
  return Buffer.from(name, "latin1").toString();
}

/** Keeps the latest proof of all agents. An agent may correct its own, which a delayed report has made look too young. */
function recordProof(archive: TrackedArchive, agentId: string, atMs: number): void {
  const { lastProof } = archive;
  if (lastProof === undefined || lastProof.agentId === agentId || lastProof.atMs < atMs)
    archive.lastProof = { agentId, atMs };
}

export class ArchiveProgress {
  readonly #clock: Clock;
  readonly #trackingStartedAtMs: number;
  readonly #archives = new Map<string, TrackedArchive>();
  #registeredArchiveNames: ClusterInfo["archives"] = [];
  /** The latest report of each agent, oldest first. */
  #latestAgentReports: readonly AgentReportWithArrivalTime[] = [];
  #lastUserWriteIndex: LogIndex = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
    this.#trackingStartedAtMs = clock.nowMs();
  }

  /** The lag of the archive that is furthest behind, or null if there are no archives. */
  get lagMs(): number | null {
    return this.#archives.size === 0 ? null : Math.max(...this.statuses().map(({ lagMs }) => lagMs));
  }

  /** Maps each archive's name to the first log index that the archive still needs, or to 0 if that index is unknown. */
  get firstNeededIndexByArchive(): ReadonlyMap<string, LogIndex> {
    return new Map(
      Array.from(this.#archives, ([name, { firstIndexNeededByAgents }]) => [name, firstIndexNeededByAgents]),
    );
  }

  statuses(): readonly ArchiveStatus[] {
    const ageOf = (thenMs: number): number => Math.ceil(this.#clock.nowMs() - thenMs);
    return Array.from(this.#archives, ([name, { unarchivedWritePeriods, report, gaps, lastProof }]) => ({
      name,
      lagMs:
        unarchivedWritePeriods[0] === undefined ? 0 : Math.max(1, ageOf(unarchivedWritePeriods[0].startMs)),
      mayLagMore: unarchivedWritePeriods[0]?.mayIncludeOlderWrites ?? false,
      intervalMs: report?.intervalMs ?? 0,
      fault: report?.fault ?? "",
      ...(report?.choice !== undefined && { choice: report.choice }),
      ...(gaps !== undefined && { gaps }),
      ...(report !== undefined && { reportAgeMs: ageOf(report.atMs) }),
      ...(report !== undefined && report.archivedIndex > 0 && { reportedIndex: report.archivedIndex }),
      ...(report?.lostHistory &&
        !this.isRegistered(ARCHIVE_NAME_PREFIX_FOR_ACCEPTED_LOSS + report.lostHistory) && {
          lostHistory: report.lostHistory,
        }),
      ...(lastProof !== undefined && { proofAgeMs: ageOf(lastProof.atMs) }),
    }));
  }

  isRegistered(name: string): boolean {
    return this.#registeredArchiveNames.some((each) => decodeUtf8ArchiveName(each) === name);
  }

  /** Updates the tracked archives to match the replicated list of names. */
  setRegisteredArchives(names: ClusterInfo["archives"]): void {
    if (names === this.#registeredArchiveNames) return;
    for (const name of this.#registeredArchiveNames)
      if (!names.includes(name)) this.#stopTrackingArchive(decodeUtf8ArchiveName(name));
    for (const name of names)
      if (!name.startsWith(ARCHIVE_NAME_PREFIX_FOR_ACCEPTED_LOSS))
        this.#getOrCreateArchive(decodeUtf8ArchiveName(name));
    this.#registeredArchiveNames = names;
  }

  /**
   * Records that all user writes up to `index` have now been applied. The backup lag is measured from this moment. Set
   * `mayBeOlder` if clients may have made the writes long ago, as during log replay. The lag is then only a lower
   * bound.
   */
  recordWrite(index: LogIndex, mayBeOlder: boolean = false): void {
    this.#lastUserWriteIndex = index;
    if (this.#archives.size === 0) return;
    const nowMs = this.#clock.nowMs();
    for (const { archivedIndex, unarchivedWritePeriods } of this.#archives.values()) {
      if (index <= archivedIndex) continue;
      const last = unarchivedWritePeriods.at(-1);
      const isRecent =
        last !== undefined &&
        nowMs < last.startMs + LAG_RESOLUTION_MS &&
        last.mayIncludeOlderWrites === mayBeOlder;
      if (last !== undefined && (isRecent || unarchivedWritePeriods.length >= MAX_UNARCHIVED_WRITE_PERIODS))
        last.lastIndex = index;
      else
        unarchivedWritePeriods.push({ startMs: nowMs, lastIndex: index, mayIncludeOlderWrites: mayBeOlder });
    }
  }

  /** Records an agent's report. Returns false if the report names a new archive, and there are already MAX_ARCHIVES archives. */
  tryRecordAgentReport(report: BackupAgentProgressReport): boolean {
    const { archive: name = "", agentId, proofAgeMs } = report;
    if (!this.#archives.has(name) && this.#archives.size >= MAX_ARCHIVES) return false;
    const atMs = this.#clock.nowMs();
    const timed = { ...report, archive: name, atMs };
    const others = this.#latestAgentReports.filter(
      (other) => other.agentId !== agentId && atMs - other.atMs < AGENT_REPORT_EXPIRY_MS,
    );
    this.#latestAgentReports = [...others, timed].slice(-MAX_TRACKED_BACKUP_AGENTS);
    const recent = this.#latestAgentReports.filter(
      (each) => atMs - each.atMs < MERGE_AGENT_REPORTS_WITHIN_MS,
    );
    const archive = this.#getOrCreateArchive(name);
    const needs = this.#latestAgentReports.filter((each) => each.archive === name && each.neededIndex > 0);
    if (needs.length > 0)
      archive.firstIndexNeededByAgents = Math.min(...needs.map(({ neededIndex }) => neededIndex));
    const sure = recent.filter((each) => each.archive === name && each.isUnsure !== true);
    archive.report = sure.find(({ fault }) => fault) ?? sure.at(-1) ?? timed;
    if (proofAgeMs !== undefined) recordProof(archive, agentId, atMs - proofAgeMs);
    if (sure.length === 0) return true;
    archive.gaps = sure.find(({ gaps }) => gaps !== undefined)?.gaps;
    const lowest = Math.min(...sure.map(({ archivedIndex }) => archivedIndex));
    // A lower index than before can mean that the archive has lost entries, or just that one agent has recently
    // started. Assume the latter if another agent still confirms the previous index.
    const isConfirmed = sure.some(({ archivedIndex }) => archivedIndex >= archive.archivedIndex);
    if (lowest < archive.archivedIndex && isConfirmed && lowest > 0 && !archive.report.fault) return true;
    if (lowest < archive.archivedIndex) archive.unarchivedWritePeriods = this.#periodsCoveringAllWrites();
    archive.archivedIndex = lowest;
    archive.unarchivedWritePeriods = archive.unarchivedWritePeriods.filter(
      ({ lastIndex }) => lastIndex > lowest,
    );
    return true;
  }

  #getOrCreateArchive(name: string): TrackedArchive {
    const archive = this.#archives.get(name) ?? {
      archivedIndex: 0,
      firstIndexNeededByAgents: 0,
      unarchivedWritePeriods: this.#periodsCoveringAllWrites(),
    };
    this.#archives.set(name, archive);
    return archive;
  }

  #periodsCoveringAllWrites(): PeriodOfUnarchivedWrites[] {
    return [
      {
        startMs: this.#trackingStartedAtMs,
        lastIndex: Math.max(1, this.#lastUserWriteIndex),
        mayIncludeOlderWrites: true,
      },
    ];
  }

  #stopTrackingArchive(name: string): void {
    this.#archives.delete(name);
    this.#latestAgentReports = this.#latestAgentReports.filter(({ archive }) => archive !== name);
  }
}
