/**
 * Serves applied log entries to the agent of a continuous backup. The entries come from the current log, or from old
 * log files that are held for the archive (maintenance/file-retention.ts). Reading them never appends to the log or
 * delays a write.
 */
import { declarePendingWork } from "../../../base/process/pending-work.ts";
import { assert } from "../../../base/assert.ts";
import { binarySearchFirst } from "../../../base/bisect.ts";
import { RaftKvError, stoppingError } from "../../../base/errors.ts";
import type { Command } from "../../kv/commands/command.ts";
import type { Revision } from "../../kv/key-version.ts";
import { entryByteLength, type Entry, type LogIndex } from "../../raft/entry.ts";
import type { NodeContext } from "../node-parts.ts";
import { ArchiveProgress } from "./archive-progress.ts";
import { ALGORITHM_THRESHOLDS } from "../../kv/store/tuning.ts";
import { lineageSinceStandbyFullCopy, type LineageSample } from "../../kv/state/lineage.ts";
import { changesUserData } from "../../kv/commands/declarations.ts";

/** The number of state summaries kept. With one per 512 KiB of entries, they cover 2 GiB of log. */
const MAX_STATE_SUMMARIES = 4096;

/** A summary of the state machine after one log entry. `timeMs` is the latest entry timestamp, or 0 if no entry has one. */
export interface StateMachineSummary {
  readonly index: LogIndex;
  readonly revision: Revision;
  readonly timeMs: number;
  readonly keys: number;
  /** The lineage checksum over all entries up to `index` (kv/state/lineage.ts). */
  readonly runningChecksum: number;
}

export interface AppliedEntryBatch {
  readonly entries: readonly Entry[];
  /** A summary of the state after the batch's last entry. Summaries are saved only at some indexes, so this may be null. */
  readonly stateSummary: StateMachineSummary | null;
}

const EMPTY_APPLIED_ENTRY_BATCH: AppliedEntryBatch = { entries: [], stateSummary: null };

export class LogFeedForBackups {
  readonly archiveProgress: ArchiveProgress;
  readonly #node: NodeContext;
  /** Summaries of the state at past log indexes, in ascending order. */
  readonly #stateSummaries: StateMachineSummary[] = [];
  /** The last log index at startup. */
  readonly #lastIndexAtStartup: LogIndex;
  #bytesAppliedSinceStateSummary = 0;
  /** The log index of this turn's last user write, or 0. */
  #lastUserWriteIndexThisTurn: LogIndex = 0;
  readonly #waitersForNextApply = new Set<() => void>();
  #clusterTimeAtLastApplyMs = 0;
  #isStopped = false;

  constructor(node: NodeContext) {
    this.#node = node;
    this.archiveProgress = new ArchiveProgress(node.clock);
    this.archiveProgress.recordWrite(node.machine.appliedIndex);
    this.archiveProgress.setRegisteredArchives(node.machine.clusterInfo.archives);
    this.#lastIndexAtStartup = node.raft.status().lastLogIndex;
    this.rememberCurrentStateSummary();
    declarePendingWork("readers that wait at the log feed", () => this.#waitersForNextApply.size);
  }

  /** The state after the last applied entry. */
  get currentStateSummary(): StateMachineSummary {
    const { appliedIndex, revision, keyCount, lineage, isApplying } = this.#node.machine;
    // A partly applied entry has already advanced the state machine's time, so use the time from before it.
    const timeMs = isApplying ? this.#clusterTimeAtLastApplyMs : this.#node.machine.clusterTimeMs;
    return { index: appliedIndex, revision, timeMs, keys: keyCount, runningChecksum: lineage.checksum };
  }

  get lineageSamples(): readonly LineageSample[] {
    const { samples } = this.#node.machine.lineage;
    const { standby } = this.#node.machine.clusterInfo;
    return standby === null ? samples : lineageSinceStandbyFullCopy(samples, standby.loadIndex);
  }

  /** Whether this is a standby that has not loaded its source's data yet. */
  get isStandbyAwaitingFirstCopy(): boolean {
    const { isStandby, standby } = this.#node.machine.clusterInfo;
    return isStandby && standby?.loads === 0;
  }

  /** Accounts for an applied entry, and saves a summary of the state after every `feedMarkBytes` of entries. */
  onEntryApplied(entry: Entry, command: Command | null): void {
    if (command !== null && changesUserData(command)) this.#lastUserWriteIndexThisTurn = entry.index;
    this.#clusterTimeAtLastApplyMs = this.#node.machine.clusterTimeMs;
    this.#bytesAppliedSinceStateSummary += entryByteLength(entry);
    if (this.#bytesAppliedSinceStateSummary >= ALGORITHM_THRESHOLDS.feedMarkBytes)
      this.rememberCurrentStateSummary();
  }

  /** Called when a leader's snapshot has replaced the state. */
  onSnapshotInstalled(): void {
    const { appliedIndex } = this.#node.machine;
    this.archiveProgress.recordWrite(appliedIndex, true);
    this.archiveProgress.setRegisteredArchives(this.#node.machine.clusterInfo.archives);
    this.rememberCurrentStateSummary();
  }

  /** Updates the archive lag and wakes waiting readers, after a turn that applied entries. */
  publishAppliedEntries(): void {
    if (this.#lastUserWriteIndexThisTurn !== 0)
      this.archiveProgress.recordWrite(
        this.#lastUserWriteIndexThisTurn,
        this.#lastUserWriteIndexThisTurn <= this.#lastIndexAtStartup,
      );
    this.archiveProgress.setRegisteredArchives(this.#node.machine.clusterInfo.archives);
    this.#lastUserWriteIndexThisTurn = 0;
    if (this.#waitersForNextApply.size > 0) for (const wake of this.#waitersForNextApply) wake();
  }

  /**
   * Saves a summary of the current state, which `stateSummaryAt` can later return. Called after every `feedMarkBytes`
   * of applied entries, and for each snapshot.
   */
  rememberCurrentStateSummary(): void {
    this.#clusterTimeAtLastApplyMs = this.currentStateSummary.timeMs;
    this.#bytesAppliedSinceStateSummary = 0;
    if (this.#stateSummaries.at(-1)?.index === this.#node.machine.appliedIndex) return;
    if (this.#stateSummaries.push(this.currentStateSummary) > MAX_STATE_SUMMARIES)
      this.#stateSummaries.shift();
  }

  stateSummaryAt(index: LogIndex): StateMachineSummary | null {
    const mark = this.#stateSummaryAtOrAfter(index);
    return mark.index === index ? mark : null;
  }

  /** Returns whether one `read` that starts at `from` would reach the last applied entry. */
  canReaderCatchUpInOneRead(from: LogIndex): boolean {
    return this.#stateSummaryAtOrAfter(from).index === this.#node.machine.appliedIndex;
  }

  /** Resolves when the applied index reaches `index`, or after `timeoutMs`. It may also resolve earlier. */
  untilApplied(index: LogIndex, timeoutMs: number): Promise<void> {
    if (this.#isStopped || this.#node.machine.appliedIndex >= index) return Promise.resolve();
    return new Promise((resolve) => {
      const wake = (): void => {
        timer.cancel();
        this.#waitersForNextApply.delete(wake);
        resolve();
      };
      const timer = this.#node.clock.setTimer(timeoutMs, wake);
      this.#waitersForNextApply.add(wake);
    });
  }

  /**
   * Resolves to a batch of applied entries that starts at index `from`, or to null if this member has discarded the
   * entry at `from`. Rejects with RaftKvError.
   */
  async read(from: LogIndex): Promise<AppliedEntryBatch | null> {
    const { raft, storage, machine } = this.#node;
    if (this.#isStopped) throw stoppingError();
    if (from > machine.appliedIndex) return { entries: [], stateSummary: this.stateSummaryAt(from - 1) };
    const mark = this.#stateSummaryAtOrAfter(from);
    const maxBytes = 2 * ALGORITHM_THRESHOLDS.feedMarkBytes;
    const { firstCachedIndex, durableIndex } = raft.status();
    // Take the in-memory entries first, because they may be evicted while the files are read.
    const recent = this.#readInMemoryEntries(Math.max(from, firstCachedIndex), mark.index, maxBytes);
    if (from >= firstCachedIndex) return createAppliedEntryBatch(recent, mark);
    // Beyond the durable index, the files may still hold entries that a newer leader has overwritten.
    const through = Math.min(mark.index, firstCachedIndex - 1, durableIndex);
    if (from > through) return EMPTY_APPLIED_ENTRY_BATCH;
    const old = await storage.readLog(from, { through, maxEntries: Infinity, maxBytes });
    if (old === null) return null;
    return createAppliedEntryBatch(
      from + old.entries.length === firstCachedIndex ? old.entries.concat(recent) : old.entries,
      mark,
    );
  }

  #readInMemoryEntries(from: LogIndex, through: LogIndex, maxBytes: number): readonly Entry[] {
    const entries: Entry[] = [];
    for (let index = from, bytes = 0; index <= through && bytes < maxBytes; index++) {
      const entry = this.#node.raft.entryAt(index);
      entries.push(entry);
      bytes += entryByteLength(entry);
    }
    return entries;
  }

  /** Hashes the current state, spreading the work over several turns. Rejects with RaftKvError "unavailable". */
  async hashCurrentState(): Promise<{ readonly index: LogIndex; readonly hash: string }> {
    const { machine, clock } = this.#node;
    const nextTurn = async (): Promise<void> => {
      await new Promise<void>((resolve) => clock.defer(resolve));
      if (this.#isStopped) throw stoppingError();
    };
    while (machine.isApplying) await this.untilApplied(machine.appliedIndex + 1, 1000).then(nextTurn);
    const { appliedIndex: index, store } = machine;
    const hashing = machine.startHashing();
    try {
      for (;;) {
        const hash = hashing.advanceAndGetHashIfDone();
        if (hash !== null) return { index, hash };
        await nextTurn();
        if (machine.store !== store)
          throw new RaftKvError("unavailable", "a snapshot has replaced the state");
      }
    } finally {
      hashing.release();
    }
  }

  stop(): void {
    this.#isStopped = true;
    for (const wake of this.#waitersForNextApply) wake();
  }

  /** Returns the first saved state summary at or after `index`, or else a summary of the current state. */
  #stateSummaryAtOrAfter(index: LogIndex): StateMachineSummary {
    const marks = this.#stateSummaries;
    return (
      marks[binarySearchFirst(0, marks.length, (at) => (marks[at]?.index ?? 0) >= index)] ??
      this.currentStateSummary
    );
  }
}

function createAppliedEntryBatch(entries: readonly Entry[], mark: StateMachineSummary): AppliedEntryBatch {
  const lastIndex = entries.at(-1)?.index ?? 0;
  assert(lastIndex <= mark.index, "an archive gets only applied entries (rule K1)");
  assert(lastIndex - entries.length + 1 === (entries[0]?.index ?? 1), "a batch has no gap (rule K2)");
  return { entries, stateSummary: entries.at(-1)?.index === mark.index ? mark : null };
}
