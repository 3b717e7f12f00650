/**
 * Archives one cluster into one folder, until the cluster is replaced or its log diverges from the archived log. The
 * tasks below run concurrently, so that uploading a large snapshot does not delay the log entries:
 * - Read the log into a bounded queue (log-reader.ts), and upload that queue (log-queue.ts).
 * - Skip a backlog for which the archive has no room (space-guard.ts).
 * - List the folder to find where to resume (continuation.ts), and to detect lost objects (folder-watch.ts).
 * - Store base snapshots and state hashes (base-uploader.ts), and markers for idle periods (quiet-notes.ts).
 * - Verify the archive with a test restore (restore-tester.ts).
 * - Remove old objects, and merge small ones (maintenance.ts).
 * - Report the progress to all members (reporting.ts).
 *
 * The agent keeps no local state. Each object is self-contained, and a listing of the folder shows where to resume.
 */
import { nullIfRaftKvError, RaftKvError } from "../../base/errors.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import { hasDivergedObjects, lastSpanOfSameClusterOrLineage } from "../archive/ancestry.ts";
import { listArchivedHistories, writeMarker } from "../archive/archive-objects.ts";
import { runningChecksumAtEnd } from "../archive/catalogue.ts";
import { historyFolder, markerFormatVersionField, type HistoryName } from "../archive/layout.ts";
import { MissingArchiveKeyError } from "../objects/encryption.ts";
import { readUpToDateLogPosition, chooseHistoryToAppendTo } from "./continuation.ts";
import { ArchiveFolderMonitor, ENCRYPTION_KEY_CONFLICT_TEXT } from "./folder-watch.ts";
import { excludeGapsStillUploading, ArchiveGapTracker } from "./gaps.ts";
import { hasStateHashSince, StateHashSchedule } from "./hash-schedule.ts";
import { LogUploadQueue } from "./log-queue.ts";
import { LogReader } from "./log-reader.ts";
import { RestoreTester } from "./restore-tester.ts";
import { IdleMarkerWriter } from "./quiet-notes.ts";
import type { SourceMember } from "./sources.ts";
import { runArchiveMaintenance } from "./maintenance.ts";
import { FailureLog } from "./failure-log.ts";
import { ConditionVariable } from "./condition.ts";
import type { BackupAgentDependencies } from "./agent-parts.ts";
import { waitForQueuedUploads } from "./draining.ts";
import { keepReportingProgress, reportProgressToMembers } from "./reporting.ts";
import { BaseUploader } from "./base-uploader.ts";
import { SpaceGuard } from "./space-guard.ts";

/** How long to wait for a follower to take a snapshot or a state hash, before the leader is asked instead. */
const FALL_BACK_TO_LEADER_AFTER_MS = 300;
const FINAL_REPORT_AND_UPLOAD_TIMEOUT_MS = 1000;
/** The cluster counts as unreachable if no member has served the log for this long. */
const CLUSTER_UNREACHABLE_AFTER_MS = 1000;
/**
 * Until its first test restore ends, a new agent does not know whether the archive is intact. It sets `isUnsure` in its
 * reports to say so, but for no longer than this.
 */
const MAX_WAIT_FOR_FIRST_TEST_RESTORE_MS = 3000;

export class ClusterBackupTask {
  readonly #dependencies: BackupAgentDependencies;
  readonly #divergedArchiveFolders: Set<string>;
  readonly #condition: ConditionVariable;
  readonly #logUploadQueue: LogUploadQueue;
  readonly #logReader: LogReader;
  readonly #restoreTester: RestoreTester;
  readonly #idleMarkerWriter: IdleMarkerWriter;
  readonly #folderMonitor: ArchiveFolderMonitor;
  readonly #gapTracker: ArchiveGapTracker;
  readonly #baseUploader: BaseUploader;
  readonly #spaceGuard: SpaceGuard;
  readonly #stateHashSchedule = new StateHashSchedule();
  readonly #archiveListingFailureLog: FailureLog;
  readonly #uploadFailureLog: FailureLog;
  readonly #startMs: number;
  /**
   * Identifies the archive folder that this backup writes to. Its `branch`, which numbers the histories of one cluster,
   * is unset until the archive has been listed.
   */
  #historyName: HistoryName;
  /** The start time of the last successful listing of the archive folder. */
  #lastListingAtMs = -Infinity;
  /** The time at which `finish` requested a listing of the archive folder. `finish` waits for a listing that began no earlier. */
  #listingRequestedAtMs = -Infinity;

  /**
   * `refuted` holds the archive folders whose log has diverged from the cluster's. If `run` finds a checksum mismatch,
   * it adds this backup's folder to the set.
   */
  constructor(parts: BackupAgentDependencies, clusterId: string, refuted: Set<string>) {
    this.#dependencies = parts;
    this.#historyName = { clusterId };
    this.#divergedArchiveFolders = refuted;
    this.#startMs = parts.clock.nowMs();
    this.#condition = new ConditionVariable(parts.clock);
    this.#logUploadQueue = new LogUploadQueue(this.#condition, parts.uploadIntervalMs);
    this.#restoreTester = new RestoreTester(parts, this.#condition);
    this.#folderMonitor = new ArchiveFolderMonitor(parts.store);
    this.#gapTracker = new ArchiveGapTracker(parts);
    this.#archiveListingFailureLog = this.#createFailureLog("list the archive");
    this.#uploadFailureLog = this.#createFailureLog("bring the archive up to date");
    this.#logReader = new LogReader(
      this.#condition,
      parts.sourceMembers,
      this.#logUploadQueue,
      clusterId,
      this.#createFailureLog("read the log"),
    );
    this.#idleMarkerWriter = new IdleMarkerWriter(
      parts,
      this.#condition,
      this.#logUploadQueue,
      this.#logReader,
    );
    this.#baseUploader = new BaseUploader({
      agentDependencies: parts,
      condition: this.#condition,
      logUploadQueue: this.#logUploadQueue,
      logReader: this.#logReader,
      restoreTester: this.#restoreTester,
      gapTracker: this.#gapTracker,
      stateHashSchedule: this.#stateHashSchedule,
      uploadFailureLog: this.#uploadFailureLog,
      historyName: () => this.#historyName,
      hasBackupTaskEnded: () => this.#hasEnded(),
      waitForSource: () => this.#waitForSource(),
    });
    this.#spaceGuard = new SpaceGuard({
      agentDependencies: parts,
      condition: this.#condition,
      logUploadQueue: this.#logUploadQueue,
      logReader: this.#logReader,
      baseUploader: this.#baseUploader,
      historyName: () => this.#historyName,
      hasBackupTaskEnded: () => this.#hasEnded(),
    });
  }

  /**
   * The archive holds every write up to this log index. It is 0 if the archive cannot be relied on: it is damaged, it
   * cannot be listed, or the cluster has another history now.
   */
  get archivedIndex(): LogIndex {
    if (
      this.#logReader.successorClusterId !== null ||
      this.#restoreTester.damageFoundByLastTest !== null ||
      this.#archiveListingFailureLog.repeatedFailureMessage !== null
    )
      return 0;
    return this.#baseUploader.latestBaseName === null
      ? this.#baseUploader.lastRestorableIndex
      : this.#logUploadQueue.userWritesUploadedThroughIndex;
  }

  get #isArchiveStatusUncertain(): boolean {
    const nowMs = this.#dependencies.clock.nowMs();
    // A cluster that does not answer may be restarting from old files, so its log may no longer match the archive. The
    // agent cannot check that until a member answers.
    const isUnconfirmed =
      this.#archiveProblemText === null &&
      nowMs > this.#logReader.lastReadAtMs + CLUSTER_UNREACHABLE_AFTER_MS;
    return (
      isUnconfirmed ||
      (!this.#restoreTester.hasResult && nowMs < this.#startMs + MAX_WAIT_FOR_FIRST_TEST_RESTORE_MS)
    );
  }

  /** The archive's current problem, as text that completes "The archive …"; null if there is none. */
  get #archiveProblemText(): string | null {
    if (this.#logUploadQueue.awaitsVolumeRemount)
      return "lacks writes that wait for the volume that was mounted before";
    if (this.#logReader.successorClusterId !== null) return "has another history than the cluster";
    if (this.#archiveListingFailureLog.repeatedFailureMessage !== null)
      return `cannot be checked: ${this.#archiveListingFailureLog.repeatedFailureMessage}`;
    if (this.#folderMonitor.hasEncryptionKeyConflict) return ENCRYPTION_KEY_CONFLICT_TEXT;
    if (this.#baseUploader.latestBaseName === null)
      return `waits for a base${this.#uploadFailureLog.repeatedFailureMessage === null ? "" : `: ${this.#uploadFailureLog.repeatedFailureMessage}`}`;
    return (
      this.#restoreTester.archiveProblemText ??
      (this.#gapTracker.hasCheckedForGaps ? null : "is not checked for gaps yet")
    );
  }

  /**
   * Runs the backup, and resolves to the id of the cluster to archive next. That is a new id if the cluster was
   * replaced, or the same id if its log has diverged from the archive. Resolves to null after `abort`. Rejects with
   * RaftKvError after a permanent error.
   */
  async run(): Promise<string | null> {
    const reader = this.#logReader;
    const tasks = Promise.all([
      reader.run(),
      this.#keepListingArchive(),
      this.#keepReportingProgress(),
      this.#uploadTestAndMaintainArchive(),
    ]);
    await Promise.race([tasks, this.#condition.until(() => reader.successorClusterId !== null)]);
    if (reader.hasChecksumMismatch) this.#divergedArchiveFolders.add(historyFolder(this.#historyName));
    if (reader.successorClusterId === this.#historyName.clusterId)
      await this.#reportProgressToMembers().catch(nullIfRaftKvError);
    return reader.successorClusterId;
  }

  markReplacedBy(successor: string): void {
    this.#logReader.stopReading(successor);
  }

  /** Archives all writes acknowledged before the call. Resolves to null, or to text that says why some may be missing. */
  async finish(timeoutMs: number): Promise<string | null> {
    const { clock, wallMs } = this.#dependencies;
    const [reader, queue] = [this.#logReader, this.#logUploadQueue];
    const [startMs, timeMs] = [clock.nowMs(), Math.floor(wallMs())];
    const until = (holds: () => boolean): Promise<boolean> =>
      this.#condition.until(holds, startMs + timeoutMs - clock.nowMs());
    this.#spaceGuard.isStopping = true;
    this.#condition.notifyAll();
    const isReplaced = (): boolean => reader.successorClusterId !== null;
    const isSilent = (): boolean =>
      isReplaced() || clock.nowMs() > Math.max(startMs, reader.lastReadAtMs) + CLUSTER_UNREACHABLE_AFTER_MS;
    await until(() => reader.caughtUpAtMs >= startMs || isSilent());
    const [isRead, lastIndex] = [reader.caughtUpAtMs >= startMs, queue.nextIndexToRead - 1];
    if (queue.userWritesUploadedThroughIndex < lastIndex) queue.requestUploadThrough(lastIndex);
    await until(() => queue.userWritesUploadedThroughIndex >= lastIndex);
    // List again, because objects may have been lost since the last listing.
    this.#listingRequestedAtMs = clock.nowMs();
    this.#condition.notifyAll();
    const isArchived = (): boolean =>
      this.#lastListingAtMs >= this.#listingRequestedAtMs &&
      this.#baseUploader.latestBaseName !== null &&
      this.#restoreTester.hasResult &&
      !this.#restoreTester.needsRetest &&
      this.archivedIndex >= lastIndex;
    const isDone =
      isRead && !isReplaced() ? await until(isArchived) : queue.userWritesUploadedThroughIndex >= lastIndex;
    if (isDone && isRead) await this.#recordFinalProgress(timeMs);
    this.abort();
    if (this.#folderMonitor.hasEncryptionKeyConflict) return ENCRYPTION_KEY_CONFLICT_TEXT;
    if (!isDone && this.#spaceGuard.problemText !== null)
      return `${this.#archiveProblemText ?? "lacks the last writes"}, and is out of space`;
    if (!isDone) return this.#archiveProblemText ?? "lacks the last writes: the next agent adds them";
    if (this.#restoreTester.hasResult && this.#restoreTester.lastPassedAtMs === null)
      return this.#restoreTester.archiveProblemText;
    return isRead ? null : "may lack the last writes, because the agent could not read them from a member";
  }

  /** Uploads the entries that were already read, however long that takes. Then stops the backup. */
  async drain(): Promise<void> {
    const [reader, base] = [this.#logReader, this.#baseUploader.latestBaseName];
    await waitForQueuedUploads(this.#logUploadQueue, this.#condition, {
      log: this.#dependencies.log,
      volumeCheckIntervalMs: this.#dependencies.listingIntervalMs,
      volumeHasBase: async () => {
        const folder = await this.#folderMonitor.listOwnFolder(this.#historyName, base, reader.lineage);
        if (base === null) return folder !== null && !this.#logUploadQueue.awaitsVolumeRemount;
        return folder?.objects.some(({ name }) => name === base) === true;
      },
      clusterHasAppliedQueuedEntries: () => reader.clusterHasAppliedQueuedEntries(),
    });
    this.abort();
  }

  /** Resolves when uploads have paused because the archive's volume was replaced, or when the backup has ended. */
  async untilPausedForMissingVolume(): Promise<void> {
    await this.#condition.until(
      () => this.#logUploadQueue.awaitsVolumeRemount && !this.#logUploadQueue.isUploading,
    );
  }

  /** Aborts the backup. In-flight uploads may still complete. */
  abort(): void {
    this.#condition.close();
  }

  #hasEnded(): boolean {
    return this.#condition.isClosed() || this.#logReader.successorClusterId !== null;
  }

  async #recordFinalProgress(timeMs: number): Promise<void> {
    const steps = [
      this.#reportProgressToMembers(),
      this.#idleMarkerWriter.flushLogAndWriteFinalMarker(this.#historyName, timeMs),
    ];
    if (this.#stateHashSchedule.isLastHashOutdated(this.#logUploadQueue.uploadedBytes))
      steps.push(this.#baseUploader.uploadStateHash());
    await Promise.race([
      Promise.all(steps.map((step) => step.catch(nullIfRaftKvError))),
      this.#condition.pause(FINAL_REPORT_AND_UPLOAD_TIMEOUT_MS),
    ]);
  }

  async #uploadTestAndMaintainArchive(): Promise<void> {
    await this.#condition.until(() => this.#historyName.branch !== undefined);
    const subject = {
      waitForTestableBase: () => this.#waitForTestableBase(),
      requestNewBase: () => void (this.#baseUploader.isBaseDue = true),
    };
    const progress = { queue: this.#logUploadQueue, reader: this.#logReader };
    await Promise.all([
      this.#logUploadQueue.keepUploading(
        this.#dependencies.store,
        this.#historyName,
        this.#createFailureLog("write to the archive"),
        this.#spaceGuard,
      ),
      this.#baseUploader.keepUploadingBasesAndHashes(),
      this.#restoreTester.run(subject),
      runArchiveMaintenance(this.#dependencies, this.#historyName, this.#condition, progress, () =>
        this.#restoreTester.invalidateLastTest(),
      ),
      this.#watchForGaps(),
    ]);
  }

  async #waitForTestableBase(): Promise<string | null> {
    this.#stateHashSchedule.isHashNeededNow = this.#stateHashSchedule.isLastHashOutdated(
      this.#logUploadQueue.uploadedBytes,
    );
    this.#condition.notifyAll();
    await this.#condition.until(
      () => this.#baseUploader.latestBaseName !== null && !this.#stateHashSchedule.isHashNeededNow,
    );
    return this.#hasEnded() ? null : this.#baseUploader.latestBaseName;
  }

  async #keepListingArchive(): Promise<void> {
    const { listingIntervalMs, retentionMs, clock } = this.#dependencies;
    while (!this.#hasEnded()) {
      try {
        if (this.#historyName.branch === undefined) await this.#findResumePoint();
        const startMs = clock.nowMs();
        await this.#reconcileWithArchiveFolder();
        this.#lastListingAtMs = startMs;
        this.#archiveListingFailureLog.recordSuccess();
        this.#condition.notifyAll();
        await this.#condition.until(
          () =>
            this.#logUploadQueue.uploadedBytes >= this.#baseUploader.listArchiveAtUploadedLogBytes ||
            startMs < this.#listingRequestedAtMs ||
            (this.#baseUploader.latestBaseName !== null && !this.#gapTracker.hasCheckedForGaps),
          Math.min(listingIntervalMs, retentionMs / 4),
        );
      } catch (error) {
        if (error instanceof MissingArchiveKeyError) throw error;
        if (!this.#hasEnded())
          await this.#condition.pause(this.#archiveListingFailureLog.recordAndGetBackoffMs(error));
      }
    }
  }

  /** Finds the folder and log index at which to resume. Rejects with MissingArchiveKeyError if an encryption key is needed. */
  async #findResumePoint(): Promise<void> {
    const { store, sourceMembers, log, wallMs } = this.#dependencies;
    const { clusterId } = this.#historyName;
    store.acknowledgeVolumeChange?.();
    const histories = await listArchivedHistories(store);
    const member = await readUpToDateLogPosition(await this.#waitForSource(), clusterId);
    const continuation = await chooseHistoryToAppendTo(
      histories,
      member,
      sourceMembers,
      this.#divergedArchiveFolders,
    );
    const { history, originMarkers, followsLoad } = continuation;
    const span = history.spans.at(-1);
    const base = (span ?? lastSpanOfSameClusterOrLineage(histories, clusterId, member))?.bases.at(-1);
    const hasOtherKeys =
      base !== undefined && (await store.isObjectEncryptedDifferently?.(base.name)) === true;
    const stamp = {
      ...markerFormatVersionField(member.waypoints.length > 0),
      timeMs: Math.floor(wallMs()),
    };
    for (const origin of originMarkers) await writeMarker(store, { ...origin, ...stamp });
    this.#logReader.setLineage(member);
    this.#historyName = { clusterId, branch: history.branch };
    if (span === undefined || base === undefined) {
      if (history.branch > 1 && !followsLoad)
        log.error(
          "the cluster is not proven to continue the archive, and gets a new history: were its files replaced by older ones?",
          { history: historyFolder(history) },
        );
      return;
    }
    log.info("continuing the archive", { cluster: clusterId, ...span.last });
    if (hasOtherKeys) log.info("the keys have changed; storing a new base");
    this.#baseUploader.positionReaderAfter(span.last.index, runningChecksumAtEnd(span));
    this.#baseUploader.latestBaseName = hasOtherKeys ? null : base.name;
    this.#stateHashSchedule.isHashNeededNow = !hasStateHashSince(history, base.index);
  }

  async #reconcileWithArchiveFolder(): Promise<void> {
    const [{ clusterId }, reader, base] = [
      this.#historyName,
      this.#logReader,
      this.#baseUploader.latestBaseName,
    ];
    const { nextUploadIndex, uploadedBytes } = this.#logUploadQueue;
    const { lastIndexOtherAgentMayUpload: shared } = this.#gapTracker;
    const folder = await this.#folderMonitor.listOwnFolder(this.#historyName, base, reader.lineage);
    if (this.#hasEnded()) return;
    if (folder === null) {
      this.#logUploadQueue.awaitsVolumeRemount = true;
      return reader.stopReading();
    }
    // Another agent may have archived entries that this agent has not read yet, which can look like divergence. Fetch
    // the cluster's current lineage, and compare again.
    if (hasDivergedObjects(folder, reader.lineage))
      reader.advanceLineage(await readUpToDateLogPosition(await this.#waitForSource(), clusterId));
    if (hasDivergedObjects(folder, reader.lineage)) {
      // Drop the queued entries, which the cluster still has. The agent will start a new `ClusterBackupTask`, which
      // archives them in another folder.
      reader.continueAt(0, 0);
      return reader.stopReading();
    }
    if (await this.#folderMonitor.checkForAlteredOrUnreadableObjects(folder.objects))
      this.#restoreTester.invalidateLastTest();
    this.#gapTracker.recordGapsFromListing(
      excludeGapsStillUploading(folder.gaps, nextUploadIndex, shared),
      base !== null && base === this.#baseUploader.latestBaseName,
    );
    this.#baseUploader.scheduleBaseSnapshot(folder, base, nextUploadIndex, uploadedBytes);
    this.#condition.notifyAll();
    void this.#idleMarkerWriter.writeIfIdle(this.#historyName, folder);
    await this.#folderMonitor.checkForLostOrAmbiguousHistory(this.#dependencies, folder, () =>
      reader.clusterHasAppliedQueuedEntries(),
    );
  }

  async #watchForGaps(): Promise<void> {
    const [condition, queue, reader] = [this.#condition, this.#logUploadQueue, this.#logReader];
    while ((await condition.until(() => reader.isNextEntryCompacted)) && !this.#hasEnded()) {
      const lostIndex = queue.nextIndexToRead;
      queue.requestUploadThrough(lostIndex - 1);
      await condition.until(() => queue.nextUploadIndex >= lostIndex || queue.nextIndexToRead === 0);
      if (condition.isClosed() || !reader.isNextEntryCompacted || queue.nextIndexToRead !== lostIndex)
        continue;
      this.#dependencies.log.error(
        "the archive has a gap, because no member has the next entry any more; storing a new base",
        { cluster: this.#historyName.clusterId, firstMissingIndex: lostIndex },
      );
      this.#baseUploader.lastRestorableIndex = this.archivedIndex;
      this.#baseUploader.latestBaseName = null;
      this.#baseUploader.gaplessSinceIndex = lostIndex;
      reader.continueAt(0, 0);
      condition.notifyAll();
    }
  }

  #keepReportingProgress(): Promise<void> {
    const failures = this.#createFailureLog("report to the members");
    const isOver = (): boolean => this.#hasEnded();
    return keepReportingProgress(() => this.#reportProgressToMembers(), isOver, this.#condition, failures);
  }

  async #reportProgressToMembers(): Promise<void> {
    const { agentId, archiveName, uploadIntervalMs, clock } = this.#dependencies;
    // A test restore ends where the log breaks off. Only a listing shows that later objects are lost.
    const provenAtMs = Math.min(this.#restoreTester.lastPassedAtMs ?? -Infinity, this.#lastListingAtMs);
    const report = {
      clusterId: this.#historyName.clusterId,
      agentId,
      archive: archiveName,
      intervalMs: Math.ceil(uploadIntervalMs),
      archivedIndex: this.archivedIndex,
      neededIndex: this.#logUploadQueue.nextUploadIndex,
      isUnsure: this.#isArchiveStatusUncertain,
      fault: [this.#archiveProblemText ?? [], this.#spaceGuard.problemText ?? []].flat().join(", and "),
      ...this.#folderMonitor.warningsAboutOtherHistories,
      ...this.#gapTracker.progressReportFields(this.#logReader.memberWallClockAtCatchUpMs),
      ...(provenAtMs > -Infinity && { proofAgeMs: Math.ceil(clock.nowMs() - provenAtMs) }),
    };
    const { source, lastReadAtMs } = this.#logReader;
    if (source === null) return;
    // If no member serves the log, the cluster may have lost its quorum. Send the report directly to every member, so
    // that each can tell whether the archive has entries that its own log lacks.
    const isUnserved = clock.nowMs() > lastReadAtMs + CLUSTER_UNREACHABLE_AFTER_MS;
    await reportProgressToMembers(report, source, isUnserved ? this.#dependencies.sourceMembers.all : []);
  }

  async #waitForSource(): Promise<SourceMember> {
    await this.#condition.until(() => this.#logReader.source !== null);
    await this.#condition.until(
      () => !this.#logReader.isReadingFromLeader || this.#dependencies.sourceMembers.all.length === 1,
      FALL_BACK_TO_LEADER_AFTER_MS,
    );
    if (this.#logReader.source === null) throw new RaftKvError("unavailable", "the agent is stopping");
    return this.#logReader.source;
  }

  #createFailureLog(task: string): FailureLog {
    return new FailureLog(this.#dependencies.clock, this.#dependencies.log, task);
  }
}
