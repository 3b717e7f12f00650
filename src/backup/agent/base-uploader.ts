/** Decides when the archive needs a new base snapshot, and uploads the bases and the state hashes that verify them. */
import { requireDefined } from "../../base/assert.ts";
import { isDiskFull, RaftKvError } from "../../base/errors.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import type { BaseReply } from "../../net/wire/wire.ts";
import { writeBase, writeStateHash } from "../archive/archive-objects.ts";
import {
  runningChecksumAtEnd,
  sizesOfNewestBaseAndLaterLog,
  type ArchivedHistory,
  type RestorableSpan,
} from "../archive/catalogue.ts";
import { timeCoveredSinceNewestBaseMs } from "../archive/times.ts";
import { formatObjectName, type HistoryName } from "../archive/layout.ts";
import type { SnapshotTransfer } from "../download/snapshot-download.ts";
import { downloadBaseSnapshot, newBaseSnapshotName } from "./base-download.ts";
import { readUpToDateLogPosition } from "./continuation.ts";
import type { ArchiveGapTracker } from "./gaps.ts";
import type { StateHashSchedule } from "./hash-schedule.ts";
import type { LogUploadQueue } from "./log-queue.ts";
import type { LogReader } from "./log-reader.ts";
import type { RestoreTester } from "./restore-tester.ts";
import type { SourceMember } from "./sources.ts";
import { isLackOfSpace } from "./space-trial.ts";
import type { FailureLog } from "./failure-log.ts";
import type { ConditionVariable } from "./condition.ts";
import type { BackupAgentDependencies } from "./agent-parts.ts";

/** The timeout for taking a base, which syncs the member's segments, and of ReadHash, which visits every key. */
const SNAPSHOT_OR_HASH_RPC_TIMEOUT_MS = 600_000;
const BASE_SILENCE_TIMEOUT_MS = 30_000;
/**
 * A new base is due when the log since the last base is as large as that base. However small the base is, the log must
 * also reach this size.
 */
const MIN_LOG_BYTES_FOR_NEW_BASE = 1024 * 1024;

interface BaseUploaderDependencies {
  readonly agentDependencies: BackupAgentDependencies;
  readonly condition: ConditionVariable;
  readonly logUploadQueue: LogUploadQueue;
  readonly logReader: LogReader;
  readonly restoreTester: RestoreTester;
  readonly gapTracker: ArchiveGapTracker;
  readonly stateHashSchedule: StateHashSchedule;
  readonly uploadFailureLog: FailureLog;
  readonly historyName: () => HistoryName;
  readonly hasBackupTaskEnded: () => boolean;
  readonly waitForSource: () => Promise<SourceMember>;
}

export class BaseUploader {
  /**
   * The name of the newest base snapshot. Null if there is none, or if the log after it has a gap. Entries that are
   * queued for upload do not count as a gap.
   */
  latestBaseName: string | null = null;
  /**
   * When a gap opens in the archived log, this is set to the last restorable index before the gap. The agent reports it
   * as its progress while `latestBaseName` is null.
   */
  lastRestorableIndex: LogIndex = 0;
  /**
   * The agent has read every log entry after this index. A new base must be at this index or later, because a restore
   * needs all entries that follow the base.
   */
  gaplessSinceIndex: LogIndex = 0;
  isBaseDue = false;
  /** The size of the newest base in the last listing. */
  listedBaseBytes = 0;
  /** Once this many log bytes are uploaded, the archive is listed at once, to see whether a new base is due. */
  listArchiveAtUploadedLogBytes = 0;
  isWritingBase = false;
  /** The error of the last upload of a base or a hash, if that failed for lack of space. */
  lackOfSpace: RaftKvError | null = null;
  /** The last restorable span in the latest listing. */
  #lastListedSpan: RestorableSpan | undefined;
  #skippedBacklogCount = 0;
  readonly #agentDependencies: BackupAgentDependencies;
  readonly #condition: ConditionVariable;
  readonly #logUploadQueue: LogUploadQueue;
  readonly #logReader: LogReader;
  readonly #restoreTester: RestoreTester;
  readonly #gapTracker: ArchiveGapTracker;
  readonly #stateHashSchedule: StateHashSchedule;
  readonly #uploadFailureLog: FailureLog;
  readonly #historyName: () => HistoryName;
  readonly #hasBackupTaskEnded: () => boolean;
  readonly #waitForSource: () => Promise<SourceMember>;

  constructor(dependencies: BaseUploaderDependencies) {
    this.#agentDependencies = dependencies.agentDependencies;
    this.#condition = dependencies.condition;
    this.#logUploadQueue = dependencies.logUploadQueue;
    this.#logReader = dependencies.logReader;
    this.#restoreTester = dependencies.restoreTester;
    this.#gapTracker = dependencies.gapTracker;
    this.#stateHashSchedule = dependencies.stateHashSchedule;
    this.#uploadFailureLog = dependencies.uploadFailureLog;
    this.#historyName = dependencies.historyName;
    this.#hasBackupTaskEnded = dependencies.hasBackupTaskEnded;
    this.#waitForSource = dependencies.waitForSource;
  }

  /**
   * Examines a listing of the archive folder, and schedules a base snapshot if:
   * - uploaded objects are missing, or
   * - the log since the last base is large, or covers more than half of the retention period.
   *
   * `base` is the latest base's name, and `neededIndex` is the next index to upload. Read them and `uploadedBytes`
   * before the listing begins, because uploads continue during it.
   */
  scheduleBaseSnapshot(
    { clusterId, spans }: ArchivedHistory,
    base: string | null,
    neededIndex: LogIndex,
    uploadedBytes: number,
  ): void {
    const { log, retentionMs, minLogBytesForNewBase = MIN_LOG_BYTES_FOR_NEW_BASE } = this.#agentDependencies;
    const span = spans.at(-1);
    this.#lastListedSpan = span;
    const { baseBytes, logBytes } =
      span === undefined ? { baseBytes: 0, logBytes: 0 } : sizesOfNewestBaseAndLaterLog(span);
    this.listedBaseBytes = baseBytes;
    const dueBytes = Math.max(baseBytes, minLogBytesForNewBase);
    // List the folder again when enough log may have been uploaded for a new base. `uploadedBytes` counts uncompressed
    // bytes, so the estimate may be early.
    this.listArchiveAtUploadedLogBytes = uploadedBytes + Math.max(dueBytes - logBytes, dueBytes / 4);
    if (base === null || base !== this.latestBaseName) return;
    if (span === undefined || span.last.index < neededIndex - 1) {
      log.error("objects are missing from the archive; storing a new base", { cluster: clusterId });
      this.lastRestorableIndex = span?.last.index ?? 0;
      this.gaplessSinceIndex = neededIndex - 1;
      this.latestBaseName = null;
      return;
    }
    if (!span.bases.some(({ name }) => name === base))
      [this.latestBaseName, this.#stateHashSchedule.isHashNeededNow] = [
        span.bases.at(-1)?.name ?? null,
        true,
      ];
    if (base !== this.latestBaseName) this.#restoreTester.invalidateLastTest();
    this.isBaseDue ||= logBytes >= dueBytes || timeCoveredSinceNewestBaseMs(span) > retentionMs / 2;
  }

  async keepUploadingBasesAndHashes(): Promise<void> {
    const [condition, queue] = [this.#condition, this.#logUploadQueue];
    const needsBase = (): boolean => this.latestBaseName === null || this.isBaseDue;
    let seenBytes = 0;
    while (!this.#hasBackupTaskEnded()) {
      try {
        const isHashDue = this.#stateHashSchedule.isDue(
          queue.uploadedBytes > seenBytes,
          condition.clock.nowMs(),
        );
        seenBytes = queue.uploadedBytes;
        const isReplacing = this.isBaseDue && this.#restoreTester.damageFoundByLastTest !== null;
        if (this.latestBaseName !== null && isHashDue && !isReplacing) await this.uploadStateHash();
        if (needsBase()) await this.#takeAndUploadBase();
        this.#uploadFailureLog.recordSuccess();
        this.lackOfSpace = null;
        condition.notifyAll();
        await condition.until(
          () => needsBase() || this.#stateHashSchedule.isHashNeededNow || queue.uploadedBytes > seenBytes,
        );
      } catch (error) {
        this.lackOfSpace = isLackOfSpace(error) ? error : null;
        // If the archive's disk is full and has no usable base, drop the queued entries. Uploading them would take
        // space that the base needs.
        if (this.latestBaseName === null && (queue.awaitsBase ||= isDiskFull(error)))
          this.#logReader.continueAt(0, 0);
        if (!this.#hasBackupTaskEnded())
          await condition.pause(this.#uploadFailureLog.recordAndGetBackoffMs(error));
      }
    }
  }

  async #takeAndUploadBase(): Promise<void> {
    const [queue, skippedCount] = [this.#logUploadQueue, this.#skippedBacklogCount];
    using transfer = await this.#takeBase();
    const { index, runningChecksum } = transfer.head;
    const isWanted = (): boolean =>
      !this.#hasBackupTaskEnded() && queue.nextIndexToRead > 0 && index >= this.gaplessSinceIndex;
    if (this.gaplessSinceIndex === 0) this.#gapTracker.recordArchivingStart(index);
    if (queue.nextIndexToRead === 0 && index >= this.gaplessSinceIndex)
      this.positionReaderAfter(index, runningChecksum);
    // Upload the entries up to the base before the base itself. A restarted agent resumes at the newest base, and would
    // skip any earlier entries that were still queued.
    queue.requestUploadThrough(index);
    await this.#condition.until(() => queue.nextUploadIndex > index || !isWanted());
    // The base that has replaced the backlog serves in place of this one.
    if (this.#skippedBacklogCount > skippedCount) return;
    if (!isWanted())
      throw new RaftKvError("unavailable", "the member's snapshot is older than the log that is read");
    const name = await this.#uploadBase(transfer, isWanted);
    if (isWanted()) this.#adoptBase(name);
  }

  /** Yields the content of a new base, for a trial. */
  async *readNewBase(): AsyncGenerator<Uint8Array> {
    using transfer = await this.#takeBase();
    yield* downloadBaseSnapshot(transfer, () => !this.#hasBackupTaskEnded());
  }

  /**
   * Stores a base without the entries before it, and continues after it. Until the base is stored, the queue and the
   * members keep those entries. Resolves to whether they were skipped. Rejects with RaftKvError.
   */
  async skipToNewBase(): Promise<boolean> {
    const queue = this.#logUploadQueue;
    const { nextUploadIndex, nextIndexToRead } = queue;
    const isWanted = (): boolean => !this.#hasBackupTaskEnded() && queue.nextUploadIndex === nextUploadIndex;
    using transfer = await this.#takeBase();
    const base = transfer.head;
    if (!isWanted() || nextIndexToRead === 0) return false;
    if (base.index < nextIndexToRead - 1)
      throw new RaftKvError("unavailable", "the member's snapshot is older than the log that is read");
    const name = await this.#uploadBase(transfer, isWanted);
    if (!isWanted()) return false;
    this.#agentDependencies.log.error(
      "the archive has a gap, because it had room for a new base, but not for the entries before it",
      {
        cluster: this.#historyName().clusterId,
        firstMissingIndex: nextUploadIndex,
        lastMissingIndex: base.index,
      },
    );
    this.#skipTo(name, base.index, base.runningChecksum);
    return true;
  }

  /**
   * Continues at the end of the archive, if that is beyond the beginning of the queue. Another agent may have got
   * there, or an upload that seemed to fail. Resolves to whether it was so.
   */
  async skipToEndOfArchive(): Promise<boolean> {
    const queue = this.#logUploadQueue;
    const isAhead = (span: RestorableSpan | undefined): span is RestorableSpan =>
      span !== undefined &&
      this.latestBaseName !== null &&
      queue.nextUploadIndex > 0 &&
      span.last.index >= queue.nextUploadIndex;
    if (!isAhead(this.#lastListedSpan) || !(await this.#logReader.clusterHasAppliedQueuedEntries()))
      return false;
    const span = this.#lastListedSpan;
    if (!isAhead(span) || this.#hasBackupTaskEnded()) return false;
    const { clusterId } = this.#historyName();
    this.#agentDependencies.log.info("continuing the archive", { cluster: clusterId, ...span.last });
    const { name } = requireDefined(span.bases.at(-1), "a span has a base");
    this.#skipTo(name, span.last.index, runningChecksumAtEnd(span));
    return true;
  }

  #skipTo(baseName: string, index: LogIndex, checksum: number): void {
    this.#skippedBacklogCount += 1;
    this.lackOfSpace = null;
    this.#gapTracker.hasCheckedForGaps = false;
    this.positionReaderAfter(index, checksum);
    this.#adoptBase(baseName);
  }

  async #takeBase(): Promise<SnapshotTransfer<BaseReply>> {
    const { clusterId } = this.#historyName();
    const source = await this.#waitForSource();
    const transfer = await source
      .takeBase(clusterId, SNAPSHOT_OR_HASH_RPC_TIMEOUT_MS, BASE_SILENCE_TIMEOUT_MS)
      .catch((error: unknown) => {
        // A member's full disk must not be taken for the archive's.
        throw isDiskFull(error) ? new RaftKvError("unavailable", error.message, { cause: error }) : error;
      });
    try {
      this.#logReader.advanceLineage({
        appliedIndex: transfer.head.index,
        waypoints: transfer.head.waypoints,
      });
      return transfer;
    } catch (error) {
      transfer[Symbol.dispose]();
      throw error;
    }
  }

  /** Resolves to the name of the stored object. */
  async #uploadBase(transfer: SnapshotTransfer<BaseReply>, isWanted: () => boolean): Promise<string> {
    const base = transfer.head;
    const { store, log, agentId, clock } = this.#agentDependencies;
    const [{ clusterId }, { index, revision, totalBytes }] = [this.#historyName(), base];
    const name = newBaseSnapshotName(this.#historyName(), base, `${agentId} ${clock.nowMs()}`);
    this.isWritingBase = true;
    try {
      await writeBase(store, name, downloadBaseSnapshot(transfer, isWanted), totalBytes);
    } finally {
      this.isWritingBase = false;
    }
    log.info("base stored", { cluster: clusterId, index, revision, bytes: totalBytes });
    return formatObjectName({ ...name, kind: "base" });
  }

  #adoptBase(name: string): void {
    if (this.latestBaseName === null) this.#gapTracker.hasCheckedForGaps = false;
    this.latestBaseName = name;
    this.isBaseDue = false;
    this.#stateHashSchedule.isHashNeededNow = true;
    this.#logUploadQueue.awaitsBase = false;
    // Trigger a listing now. It notes the new base's size and modification time, so that later listings can detect a
    // change.
    this.listArchiveAtUploadedLogBytes = 0;
    this.#restoreTester.requestTest();
  }

  async uploadStateHash(): Promise<void> {
    const { store, clock, uploadIntervalMs } = this.#agentDependencies;
    const { clusterId, branch } = this.#historyName();
    const source = await this.#waitForSource();
    // Check that the member is up to date. Otherwise it could hash a state that is older than the base snapshot.
    await readUpToDateLogPosition(source, clusterId);
    const startMs = clock.nowMs();
    const { index, hash, waypoints } = await source.call(
      "ReadHash",
      { clusterId },
      SNAPSHOT_OR_HASH_RPC_TIMEOUT_MS,
    );
    const tookMs = clock.nowMs() - startMs;
    this.#logReader.advanceLineage({ appliedIndex: index, waypoints });
    this.#logUploadQueue.requestUploadThrough(index);
    await this.#condition.until(
      () => this.#logUploadQueue.nextUploadIndex > index || this.latestBaseName === null,
    );
    if (this.#hasBackupTaskEnded() || this.latestBaseName === null) return;
    // The hashed state may be in a backlog that was skipped meanwhile.
    if (index < this.gaplessSinceIndex) return;
    this.#stateHashSchedule.uploadedBytesAtLastHash = this.#logUploadQueue.uploadedBytes;
    await writeStateHash(store, clusterId, index, hash, branch);
    this.#stateHashSchedule.recordHashUploaded(clock.nowMs(), tookMs, uploadIntervalMs);
    this.#condition.notifyAll();
  }

  positionReaderAfter(index: LogIndex, checksum: number): void {
    this.gaplessSinceIndex = index;
    this.#logReader.continueAt(index + 1, checksum);
  }
}
