/**
 * Archives one cluster into one folder, until the cluster is replaced or its log diverges from the archived log. The
 * tasks below run concurrently, so that uploading a large snapshot does not delay the log entries:
 * - Read the log into a bounded queue (log-reader.ts), and upload that queue (log-queue.ts).
 * - List the folder to find where to resume (continuation.ts), and to detect lost objects (folder-watch.ts).
 * - Store base snapshots, state hashes (hash-schedule.ts), and markers for idle periods (quiet-notes.ts).
 * - Verify the archive with a test restore (restore-tester.ts).
 * - Remove old objects, and merge small ones (maintenance.ts).
 * - Report the progress to all members (reporting.ts).
 *
 * The agent keeps no local state. Each object is self-contained, and a listing of the folder shows where to resume.
 */
import { isDiskFull, nullIfRaftKvError, RaftKvError } from "../../base/errors.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import { hasDivergedObjects, lastSpanOfSameClusterOrLineage } from "../archive/ancestry.ts";
import { listArchivedHistories, writeBase, writeStateHash, writeMarker } from "../archive/archive-objects.ts";
import {
  runningChecksumAtEnd,
  sizesOfNewestBaseAndLaterLog,
  type ArchivedHistory,
} from "../archive/catalogue.ts";
import { logDurationSinceBaseMs } from "../archive/times.ts";
import {
  formatObjectName,
  historyFolder,
  formatVersionFieldForMarker,
  type HistoryName,
} from "../archive/layout.ts";
import { MissingArchiveKeyError } from "../objects/encryption.ts";
import { downloadBaseSnapshot, newBaseSnapshotName } from "./base-download.ts";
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
import type { AgentParts } from "./agent-parts.ts";
import { waitForQueuedUploads } from "./draining.ts";
import { keepReportingProgress, sendReport } from "./reporting.ts";

/** The timeout of TakeBase, which syncs the member's segments, and of ReadHash, which visits every key. */
const SLOW_RPC_TIMEOUT_MS = 600_000;
/** The minimum log size that triggers a new base snapshot, however small the data is. */
const MIN_LOG_BYTES_FOR_NEW_BASE = 1024 * 1024;
/** How long to wait for a follower to take a snapshot or a state hash, before the leader is asked instead. */
const FALL_BACK_TO_LEADER_AFTER_MS = 300;
const FINAL_PROGRESS_TIMEOUT_MS = 1000;
/** The cluster counts as unreachable if no member has served the log for this long. */
const CLUSTER_UNREACHABLE_AFTER_MS = 1000;
/**
 * A new agent has not verified the archive yet, so its reports set `isUnsure`. It stops doing that when its first test
 * restore ends, or after this long.
 */
const FIRST_RESTORE_TEST_WAIT_MS = 3000;

export class ClusterBackupTask {
  readonly #parts: AgentParts;
  readonly #foldersDivergedFromCluster: Set<string>;
  readonly #condition: ConditionVariable;
  readonly #uploadQueue: LogUploadQueue;
  readonly #logReader: LogReader;
  readonly #restoreTester: RestoreTester;
  readonly #idleMarkerWriter: IdleMarkerWriter;
  readonly #folderMonitor: ArchiveFolderMonitor;
  readonly #gapTracker: ArchiveGapTracker;
  readonly #hashSchedule = new StateHashSchedule();
  readonly #listingFailures: FailureLog;
  readonly #uploadFailures: FailureLog;
  readonly #startMs: number;
  /**
   * Identifies the archive folder that this backup writes to. Its `branch`, which numbers the histories of one cluster,
   * is unset until the archive has been listed.
   */
  #historyName: HistoryName;
  /**
   * The name of the newest usable base snapshot, or null if there is none. A base is usable if every later log entry
   * that the agent has read is archived or queued for upload.
   */
  #latestBaseName: string | null = null;
  /**
   * The last log index that the archive can restore after a gap in its log. It is reported as the progress until a new
   * base is stored.
   */
  #lastRestorableIndex: LogIndex = 0;
  /**
   * The agent has read every log entry after this index. A new base must be at this index or later, because a restore
   * needs all entries that follow the base.
   */
  #gaplessSinceIndex: LogIndex = 0;
  #isBaseDue = false;
  /** Once this many log bytes are uploaded, the archive is listed at once, to see whether a new base is due. */
  #relistAtUploadedBytes = 0;
  /** The start time of the last successful listing of the archive folder. */
  #lastListingAtMs = -Infinity;
  /** When `finish` asked for a new listing of the archive folder. A listing that began earlier does not count. */
  #listingRequestedAtMs = -Infinity;

  /**
   * `refuted` holds the archive folders whose log has diverged from the cluster's. If `run` finds a checksum mismatch,
   * it adds this backup's folder to the set.
   */
  constructor(parts: AgentParts, clusterId: string, refuted: Set<string>) {
    this.#parts = parts;
    this.#historyName = { clusterId };
    this.#foldersDivergedFromCluster = refuted;
    this.#startMs = parts.clock.nowMs();
    this.#condition = new ConditionVariable(parts.clock);
    this.#uploadQueue = new LogUploadQueue(this.#condition, parts.uploadIntervalMs);
    this.#restoreTester = new RestoreTester(parts, this.#condition);
    this.#folderMonitor = new ArchiveFolderMonitor(parts.store);
    this.#gapTracker = new ArchiveGapTracker(parts);
    this.#listingFailures = this.#createFailureLog("list the archive");
    this.#uploadFailures = this.#createFailureLog("bring the archive up to date");
    this.#logReader = new LogReader(
      this.#condition,
      parts.sourceMembers,
      this.#uploadQueue,
      clusterId,
      this.#createFailureLog("read the log"),
    );
    this.#idleMarkerWriter = new IdleMarkerWriter(parts, this.#condition, this.#uploadQueue, this.#logReader);
  }

  /**
   * The archive holds every write up to this log index. It is 0 if the archive cannot be relied on: it is damaged, it
   * cannot be listed, or the cluster has another history now.
   */
  get archivedIndex(): LogIndex {
    if (
      this.#logReader.successorClusterId !== null ||
      this.#restoreTester.damage !== null ||
      this.#listingFailures.repeatedFailureMessage !== null
    )
      return 0;
    return this.#latestBaseName === null
      ? this.#lastRestorableIndex
      : this.#uploadQueue.writesUploadedThroughIndex;
  }

  get #isProgressUncertain(): boolean {
    const nowMs = this.#parts.clock.nowMs();
    // A cluster that does not answer may be restarting from old files, so its log may no longer match the archive. The
    // agent cannot check that until a member answers.
    const isUnconfirmed =
      this.#archiveFault === null && nowMs > this.#logReader.lastReadAtMs + CLUSTER_UNREACHABLE_AFTER_MS;
    return (
      isUnconfirmed || (!this.#restoreTester.hasResult && nowMs < this.#startMs + FIRST_RESTORE_TEST_WAIT_MS)
    );
  }

  /** The archive's current problem, as text that completes "The archive …"; null if there is none. */
  get #archiveFault(): string | null {
    if (this.#uploadQueue.awaitsVolumeRemount)
      return "lacks writes that wait for the volume that was mounted before";
    if (this.#logReader.successorClusterId !== null) return "has another history than the cluster";
    if (this.#listingFailures.repeatedFailureMessage !== null)
      return `cannot be checked: ${this.#listingFailures.repeatedFailureMessage}`;
    if (this.#folderMonitor.hasEncryptionKeyConflict) return ENCRYPTION_KEY_CONFLICT_TEXT;
    if (this.#latestBaseName === null)
      return `waits for a base${this.#uploadFailures.repeatedFailureMessage === null ? "" : `: ${this.#uploadFailures.repeatedFailureMessage}`}`;
    return (
      this.#restoreTester.archiveFault ??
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
      this.#runArchiveTasks(),
    ]);
    await Promise.race([tasks, this.#condition.until(() => reader.successorClusterId !== null)]);
    if (reader.hasChecksumMismatch) this.#foldersDivergedFromCluster.add(historyFolder(this.#historyName));
    if (reader.successorClusterId === this.#historyName.clusterId)
      await this.#sendReport().catch(nullIfRaftKvError);
    return reader.successorClusterId;
  }

  markReplacedBy(successor: string): void {
    this.#logReader.stopReading(successor);
  }

  /** Archives all writes acknowledged before the call. Resolves to null, or to text that says why some may be missing. */
  async finish(timeoutMs: number): Promise<string | null> {
    const { clock, wallMs } = this.#parts;
    const [reader, queue] = [this.#logReader, this.#uploadQueue];
    const [startMs, timeMs] = [clock.nowMs(), Math.floor(wallMs())];
    const until = (holds: () => boolean): Promise<boolean> =>
      this.#condition.until(holds, startMs + timeoutMs - clock.nowMs());
    const isReplaced = (): boolean => reader.successorClusterId !== null;
    const isSilent = (): boolean =>
      isReplaced() || clock.nowMs() > Math.max(startMs, reader.lastReadAtMs) + CLUSTER_UNREACHABLE_AFTER_MS;
    await until(() => reader.caughtUpAtMs >= startMs || isSilent());
    const [isRead, lastIndex] = [reader.caughtUpAtMs >= startMs, queue.nextIndexToRead - 1];
    if (queue.writesUploadedThroughIndex < lastIndex) queue.requestUploadThrough(lastIndex);
    await until(() => queue.writesUploadedThroughIndex >= lastIndex);
    // List again, because objects may have been lost since the last listing.
    this.#listingRequestedAtMs = clock.nowMs();
    this.#condition.notifyAll();
    const isArchived = (): boolean =>
      this.#lastListingAtMs >= this.#listingRequestedAtMs &&
      this.#latestBaseName !== null &&
      this.#restoreTester.hasResult &&
      !this.#restoreTester.needsRetest &&
      this.archivedIndex >= lastIndex;
    const isDone =
      isRead && !isReplaced() ? await until(isArchived) : queue.writesUploadedThroughIndex >= lastIndex;
    if (isDone && isRead) await this.#recordFinalProgress(timeMs);
    this.abort();
    if (this.#folderMonitor.hasEncryptionKeyConflict) return ENCRYPTION_KEY_CONFLICT_TEXT;
    if (!isDone) return this.#archiveFault ?? "lacks the last writes: the next agent adds them";
    if (this.#restoreTester.hasResult && this.#restoreTester.lastPassedAtMs === null)
      return this.#restoreTester.archiveFault;
    return isRead ? null : "may lack the last writes, because the agent could not read them from a member";
  }

  /** Uploads the entries that were already read, however long that takes. Then stops the backup. */
  async drain(): Promise<void> {
    const [reader, base] = [this.#logReader, this.#latestBaseName];
    await waitForQueuedUploads(this.#uploadQueue, this.#condition, {
      log: this.#parts.log,
      volumeCheckIntervalMs: this.#parts.listingIntervalMs,
      volumeHasBase: async () => {
        const folder = await this.#folderMonitor.listOwnFolder(this.#historyName, base, reader.lineage);
        if (base === null) return folder !== null && !this.#uploadQueue.awaitsVolumeRemount;
        return folder?.objects.some(({ name }) => name === base) === true;
      },
      clusterHasQueuedEntries: () => reader.clusterHasQueuedEntries(),
    });
    this.abort();
  }

  /** Resolves when uploads have paused because the archive's volume was replaced, or when the backup has ended. */
  async untilPausedForMissingVolume(): Promise<void> {
    await this.#condition.until(
      () => this.#uploadQueue.awaitsVolumeRemount && !this.#uploadQueue.isUploading,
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
      this.#sendReport(),
      this.#idleMarkerWriter.flushLogAndWriteFinalMarker(this.#historyName, timeMs),
    ];
    if (this.#hashSchedule.isLastHashOutdated(this.#uploadQueue.uploadedBytes))
      steps.push(this.#uploadStateHash());
    await Promise.race([
      Promise.all(steps.map((step) => step.catch(nullIfRaftKvError))),
      this.#condition.pause(FINAL_PROGRESS_TIMEOUT_MS),
    ]);
  }

  async #runArchiveTasks(): Promise<void> {
    await this.#condition.until(() => this.#historyName.branch !== undefined);
    const subject = {
      waitForTestableBase: () => this.#waitForTestableBase(),
      requestNewBase: () => void (this.#isBaseDue = true),
    };
    const progress = { queue: this.#uploadQueue, reader: this.#logReader };
    await Promise.all([
      this.#uploadQueue.keepUploading(
        this.#parts.store,
        this.#historyName,
        this.#createFailureLog("write to the archive"),
      ),
      this.#keepUploadingBasesAndHashes(),
      this.#restoreTester.run(subject),
      runArchiveMaintenance(this.#parts, this.#historyName, this.#condition, progress, () =>
        this.#restoreTester.invalidateLastTest(),
      ),
      this.#watchForGaps(),
    ]);
  }

  async #waitForTestableBase(): Promise<string | null> {
    this.#hashSchedule.isHashNeededNow = this.#hashSchedule.isLastHashOutdated(
      this.#uploadQueue.uploadedBytes,
    );
    this.#condition.notifyAll();
    await this.#condition.until(() => this.#latestBaseName !== null && !this.#hashSchedule.isHashNeededNow);
    return this.#hasEnded() ? null : this.#latestBaseName;
  }

  async #keepListingArchive(): Promise<void> {
    const { listingIntervalMs, retentionMs, clock } = this.#parts;
    while (!this.#hasEnded()) {
      try {
        if (this.#historyName.branch === undefined) await this.#findResumePoint();
        const startMs = clock.nowMs();
        await this.#reconcileWithArchiveFolder();
        this.#lastListingAtMs = startMs;
        this.#listingFailures.recordSuccess();
        this.#condition.notifyAll();
        await this.#condition.until(
          () =>
            this.#uploadQueue.uploadedBytes >= this.#relistAtUploadedBytes ||
            startMs < this.#listingRequestedAtMs ||
            (this.#latestBaseName !== null && !this.#gapTracker.hasCheckedForGaps),
          Math.min(listingIntervalMs, retentionMs / 4),
        );
      } catch (error) {
        if (error instanceof MissingArchiveKeyError) throw error;
        if (!this.#hasEnded())
          await this.#condition.pause(this.#listingFailures.recordAndGetBackoffMs(error));
      }
    }
  }

  /** Finds the folder and log index at which to resume. Rejects with MissingArchiveKeyError if an encryption key is needed. */
  async #findResumePoint(): Promise<void> {
    const { store, sourceMembers, log, wallMs } = this.#parts;
    const { clusterId } = this.#historyName;
    store.acceptVolume?.();
    const histories = await listArchivedHistories(store);
    const member = await readUpToDateLogPosition(await this.#waitForSource(), clusterId);
    const continuation = await chooseHistoryToAppendTo(
      histories,
      member,
      sourceMembers,
      this.#foldersDivergedFromCluster,
    );
    const { history, originMarkers, followsLoad } = continuation;
    const span = history.spans.at(-1);
    const base = (span ?? lastSpanOfSameClusterOrLineage(histories, clusterId, member))?.bases.at(-1);
    const hasOtherKeys = base !== undefined && (await store.hasOtherKeys?.(base.name)) === true;
    const stamp = {
      ...formatVersionFieldForMarker(member.waypoints.length > 0),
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
    this.#positionReaderAfter(span.last.index, runningChecksumAtEnd(span));
    this.#latestBaseName = hasOtherKeys ? null : base.name;
    this.#hashSchedule.isHashNeededNow = !hasStateHashSince(history, base.index);
  }

  async #reconcileWithArchiveFolder(): Promise<void> {
    const [{ clusterId }, reader, base] = [this.#historyName, this.#logReader, this.#latestBaseName];
    const { nextUploadIndex, uploadedBytes } = this.#uploadQueue;
    const { lastIndexOtherAgentMayUpload: shared } = this.#gapTracker;
    const folder = await this.#folderMonitor.listOwnFolder(this.#historyName, base, reader.lineage);
    if (this.#hasEnded()) return;
    if (folder === null) {
      this.#uploadQueue.awaitsVolumeRemount = true;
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
    if (await this.#folderMonitor.hasAlteredOrUnreadableObject(folder.objects))
      this.#restoreTester.invalidateLastTest();
    this.#gapTracker.recordGapsFromListing(
      excludeGapsStillUploading(folder.gaps, nextUploadIndex, shared),
      base !== null && base === this.#latestBaseName,
    );
    this.#scheduleBaseSnapshot(folder, base, nextUploadIndex, uploadedBytes);
    this.#condition.notifyAll();
    void this.#idleMarkerWriter.writeIfIdle(this.#historyName, folder);
    await this.#folderMonitor.checkForLostOrAmbiguousHistory(this.#parts, folder, () =>
      reader.clusterHasQueuedEntries(),
    );
  }

  /**
   * Schedules a base snapshot if a listing of the folder shows lost objects or a large log. Uploads continue during a
   * listing, so `base`, `neededIndex` and `uploadedBytes` must be the values from before the listing began.
   */
  #scheduleBaseSnapshot(
    { clusterId, spans }: ArchivedHistory,
    base: string | null,
    neededIndex: LogIndex,
    uploadedBytes: number,
  ): void {
    const { log, retentionMs, minLogBytes = MIN_LOG_BYTES_FOR_NEW_BASE } = this.#parts;
    const span = spans.at(-1);
    const { baseBytes, logBytes } =
      span === undefined ? { baseBytes: 0, logBytes: 0 } : sizesOfNewestBaseAndLaterLog(span);
    const dueBytes = Math.max(baseBytes, minLogBytes);
    // List again when a new base may be due. `uploadedBytes` ignores compression, so that listing may come early.
    this.#relistAtUploadedBytes = uploadedBytes + Math.max(dueBytes - logBytes, dueBytes / 4);
    if (base === null || base !== this.#latestBaseName) return;
    if (span === undefined || span.last.index < neededIndex - 1) {
      log.error("objects are missing from the archive; storing a new base", { cluster: clusterId });
      this.#lastRestorableIndex = span?.last.index ?? 0;
      this.#gaplessSinceIndex = neededIndex - 1;
      this.#latestBaseName = null;
      return;
    }
    if (!span.bases.some(({ name }) => name === base))
      [this.#latestBaseName, this.#hashSchedule.isHashNeededNow] = [span.bases.at(-1)?.name ?? null, true];
    if (base !== this.#latestBaseName) this.#restoreTester.invalidateLastTest();
    this.#isBaseDue ||= logBytes >= dueBytes || logDurationSinceBaseMs(span) > retentionMs / 2;
  }

  async #keepUploadingBasesAndHashes(): Promise<void> {
    const [condition, queue] = [this.#condition, this.#uploadQueue];
    const needsBase = (): boolean => this.#latestBaseName === null || this.#isBaseDue;
    let seenBytes = 0;
    while (!this.#hasEnded()) {
      try {
        const isHashDue = this.#hashSchedule.isDue(queue.uploadedBytes > seenBytes, condition.clock.nowMs());
        seenBytes = queue.uploadedBytes;
        const isReplacing = this.#isBaseDue && this.#restoreTester.damage !== null;
        if (this.#latestBaseName !== null && isHashDue && !isReplacing) await this.#uploadStateHash();
        if (needsBase()) await this.#takeAndUploadBase();
        this.#uploadFailures.recordSuccess();
        condition.notifyAll();
        await condition.until(
          () => needsBase() || this.#hashSchedule.isHashNeededNow || queue.uploadedBytes > seenBytes,
        );
      } catch (error) {
        // If the disk is full and no base is stored, drop the queued entries to leave the space for the base.
        if (this.#latestBaseName === null && (queue.awaitsBase ||= isDiskFull(error)))
          this.#logReader.continueAt(0, 0);
        if (!this.#hasEnded()) await condition.pause(this.#uploadFailures.recordAndGetBackoffMs(error));
      }
    }
  }

  async #takeAndUploadBase(): Promise<void> {
    const { store, log, agentId, clock } = this.#parts;
    const [{ clusterId }, queue] = [this.#historyName, this.#uploadQueue];
    const source = await this.#waitForSource();
    const base = await source.call("TakeBase", { clusterId }, SLOW_RPC_TIMEOUT_MS);
    const { index, revision, runningChecksum, waypoints } = base;
    this.#logReader.advanceLineage({ appliedIndex: index, waypoints });
    const isWanted = (): boolean =>
      !this.#hasEnded() && queue.nextIndexToRead > 0 && index >= this.#gaplessSinceIndex;
    if (this.#gaplessSinceIndex === 0) this.#gapTracker.recordArchivingStart(index);
    if (queue.nextIndexToRead === 0 && index >= this.#gaplessSinceIndex)
      this.#positionReaderAfter(index, runningChecksum);
    // First upload the entries up to the base. A restarted agent resumes at the base, so it would never upload them.
    queue.requestUploadThrough(index);
    await this.#condition.until(() => queue.nextUploadIndex > index || !isWanted());
    if (!isWanted())
      throw new RaftKvError("unavailable", "the member's snapshot is older than the log that is read");
    const name = newBaseSnapshotName(this.#historyName, base, `${agentId} ${clock.nowMs()}`);
    await writeBase(store, name, downloadBaseSnapshot(source, clusterId, base, isWanted), base.totalBytes);
    log.info("base stored", { cluster: clusterId, index, revision, bytes: base.totalBytes });
    if (!isWanted()) return;
    if (this.#latestBaseName === null) this.#gapTracker.hasCheckedForGaps = false;
    this.#latestBaseName = formatObjectName({ ...name, kind: "base" });
    this.#isBaseDue = false;
    this.#hashSchedule.isHashNeededNow = true;
    queue.awaitsBase = false;
    // List the folder now to record the new base, so that later listings can detect if it is altered.
    this.#relistAtUploadedBytes = 0;
    this.#restoreTester.requestTest();
  }

  async #uploadStateHash(): Promise<void> {
    const { store, clock, uploadIntervalMs } = this.#parts;
    const { clusterId, branch } = this.#historyName;
    const source = await this.#waitForSource();
    // Check that the member is up to date. Otherwise it could hash a state that is older than the base snapshot.
    await readUpToDateLogPosition(source, clusterId);
    const startMs = clock.nowMs();
    const { index, hash, waypoints } = await source.call("ReadHash", { clusterId }, SLOW_RPC_TIMEOUT_MS);
    const tookMs = clock.nowMs() - startMs;
    this.#logReader.advanceLineage({ appliedIndex: index, waypoints });
    this.#uploadQueue.requestUploadThrough(index);
    await this.#condition.until(
      () => this.#uploadQueue.nextUploadIndex > index || this.#latestBaseName === null,
    );
    if (this.#hasEnded() || this.#latestBaseName === null) return;
    this.#hashSchedule.uploadedBytesAtLastHash = this.#uploadQueue.uploadedBytes;
    await writeStateHash(store, clusterId, index, hash, branch);
    this.#hashSchedule.recordHashUploaded(clock.nowMs(), tookMs, uploadIntervalMs);
    this.#condition.notifyAll();
  }

  async #watchForGaps(): Promise<void> {
    const [condition, queue, reader] = [this.#condition, this.#uploadQueue, this.#logReader];
    while ((await condition.until(() => reader.isNextEntryCompacted)) && !this.#hasEnded()) {
      const lostIndex = queue.nextIndexToRead;
      queue.requestUploadThrough(lostIndex - 1);
      await condition.until(() => queue.nextUploadIndex >= lostIndex || queue.nextIndexToRead === 0);
      if (condition.isClosed() || !reader.isNextEntryCompacted || queue.nextIndexToRead !== lostIndex)
        continue;
      this.#parts.log.error(
        "the archive has a gap, because no member has the next entry any more; storing a new base",
        { cluster: this.#historyName.clusterId, firstMissingIndex: lostIndex },
      );
      this.#lastRestorableIndex = this.archivedIndex;
      this.#latestBaseName = null;
      this.#gaplessSinceIndex = lostIndex;
      reader.continueAt(0, 0);
      condition.notifyAll();
    }
  }

  #positionReaderAfter(index: LogIndex, checksum: number): void {
    this.#gaplessSinceIndex = index;
    this.#logReader.continueAt(index + 1, checksum);
  }

  #keepReportingProgress(): Promise<void> {
    const failures = this.#createFailureLog("report to the members");
    const isOver = (): boolean => this.#hasEnded();
    return keepReportingProgress(() => this.#sendReport(), isOver, this.#condition, failures);
  }

  async #sendReport(): Promise<void> {
    const { agentId, archiveName, uploadIntervalMs, clock } = this.#parts;
    const { lastPassedAtMs } = this.#restoreTester;
    const report = {
      clusterId: this.#historyName.clusterId,
      agentId,
      archive: archiveName,
      intervalMs: Math.ceil(uploadIntervalMs),
      archivedIndex: this.archivedIndex,
      neededIndex: this.#uploadQueue.nextUploadIndex,
      isUnsure: this.#isProgressUncertain,
      fault: this.#archiveFault ?? "",
      ...this.#folderMonitor.otherHistoryFindings,
      ...this.#gapTracker.progressReportFields(this.#logReader.memberWallClockAtCatchUpMs),
      ...(lastPassedAtMs !== null && { proofAgeMs: Math.ceil(clock.nowMs() - lastPassedAtMs) }),
    };
    const { source, lastReadAtMs } = this.#logReader;
    if (source === null) return;
    // If no member serves the log, the cluster may have lost its quorum. Send the report directly to every member, so
    // that each can tell whether the archive has entries that its own log lacks.
    const isUnserved = report.isUnsure && clock.nowMs() > lastReadAtMs + CLUSTER_UNREACHABLE_AFTER_MS;
    await sendReport(report, source, isUnserved ? this.#parts.sourceMembers.all : []);
  }

  async #waitForSource(): Promise<SourceMember> {
    await this.#condition.until(() => this.#logReader.source !== null);
    await this.#condition.until(
      () => !this.#logReader.isReadingFromLeader || this.#parts.sourceMembers.all.length === 1,
      FALL_BACK_TO_LEADER_AFTER_MS,
    );
    if (this.#logReader.source === null) throw new RaftKvError("unavailable", "the agent is stopping");
    return this.#logReader.source;
  }

  #createFailureLog(task: string): FailureLog {
    return new FailureLog(this.#parts.clock, this.#parts.log, task);
  }
}
