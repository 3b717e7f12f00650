/**
 * Archives one cluster into one folder, until the cluster is replaced or its log diverges from the archived log. These
 * tasks run concurrently, so that uploading a large snapshot does not delay the log entries:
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
import { hasDivergedObjects, latestRelatedSpan } from "../archive/ancestry.ts";
import { listArchivedHistories, writeBase, writeHash, writeMarker } from "../archive/archive-objects.ts";
import { runningChecksumAtEnd, newestBaseAndLogBytes, type ArchivedHistory } from "../archive/catalogue.ts";
import { logDurationSinceBaseMs } from "../archive/times.ts";
import { formatObjectName, historyFolder, markerFormat, type HistoryName } from "../archive/layout.ts";
import { MissingArchiveKeyError } from "../objects/encryption.ts";
import { downloadBaseSnapshot, newBaseSnapshotName } from "./base-download.ts";
import { readUpToDateState, findContinuation } from "./continuation.ts";
import { FolderMonitor, KEY_CONFLICT_TEXT } from "./folder-watch.ts";
import { confirmedGaps, GapTracker } from "./gaps.ts";
import { hasHashSince, StateHashSchedule } from "./hash-schedule.ts";
import { LogQueue } from "./log-queue.ts";
import { LogReader } from "./log-reader.ts";
import { RestoreTester } from "./restore-tester.ts";
import { IdleMarkerWriter } from "./quiet-notes.ts";
import type { MemberSource } from "./sources.ts";
import { runArchiveMaintenance } from "./maintenance.ts";
import { FailureLog } from "./failure-log.ts";
import { ConditionVariable } from "./condition.ts";
import type { AgentParts } from "./agent-parts.ts";
import { drainQueue } from "./draining.ts";
import { keepReporting, sendReport } from "./reporting.ts";

/** The timeout of TakeBase, which syncs the member's segments, and of ReadHash, which visits every key. */
const SLOW_RPC_TIMEOUT_MS = 600_000;
/** The minimum log size that triggers a new base snapshot, however small the data is. */
const MIN_LOG_BYTES_FOR_NEW_BASE = 1024 * 1024;
/** How long to wait for a follower to take a snapshot or a state hash, before the leader is asked instead. */
const LEADER_FALLBACK_DELAY_MS = 300;
const FINAL_STATE_TIMEOUT_MS = 1000;
/** The cluster counts as unreachable if no member has served the log for this long. */
const UNREACHABLE_AFTER_MS = 1000;
/** A new agent marks its progress reports as unsure for this long, or until its first test restore ends. */
const FIRST_RESTORE_TEST_WAIT_MS = 3000;

export class ClusterBackup {
  readonly #parts: AgentParts;
  readonly #divergedFolders: Set<string>;
  readonly #condition: ConditionVariable;
  readonly #queue: LogQueue;
  readonly #reader: LogReader;
  readonly #tester: RestoreTester;
  readonly #idleMarkerWriter: IdleMarkerWriter;
  readonly #folderMonitor: FolderMonitor;
  readonly #gaps: GapTracker;
  readonly #hashSchedule = new StateHashSchedule();
  readonly #listFailures: FailureLog;
  readonly #storeFailures: FailureLog;
  readonly #startMs: number;
  /** Identifies the archive folder that this backup writes to. `branch` is set after the archive is first listed. */
  #history: HistoryName;
  /** The newest base snapshot after which all log entries are archived or queued, or null if there is none. */
  #baseName: string | null = null;
  /** The last log index that the archive can restore. Used only while `#baseName` is null. */
  #restorableIndex: LogIndex = 0;
  /** The agent has read the log without gaps since this index. A new base must not be older, or a gap would follow it. */
  #gaplessSinceIndex: LogIndex = 0;
  #isBaseDue = false;
  /** Once this many log bytes are uploaded, the archive is listed at once, to see whether a new base is due. */
  #relistAtUploadedBytes = 0;
  /** When the last complete listing began. */
  #lastListingAtMs = -Infinity;
  /** `finish` waits for a listing of the archive folder that begins at this time or later. */
  #listingRequestedAtMs = -Infinity;

  /** `refuted` is the set of archive folders whose log has diverged from the cluster's. This backup may add its folder. */
  constructor(parts: AgentParts, clusterId: string, refuted: Set<string>) {
    this.#parts = parts;
    this.#history = { clusterId };
    this.#divergedFolders = refuted;
    this.#startMs = parts.clock.nowMs();
    this.#condition = new ConditionVariable(parts.clock);
    this.#queue = new LogQueue(this.#condition, parts.uploadIntervalMs);
    this.#tester = new RestoreTester(parts, this.#condition);
    this.#folderMonitor = new FolderMonitor(parts.store);
    this.#gaps = new GapTracker(parts);
    this.#listFailures = this.#failureLog("list the archive");
    this.#storeFailures = this.#failureLog("bring the archive up to date");
    this.#reader = new LogReader(
      this.#condition,
      parts.sources,
      this.#queue,
      clusterId,
      this.#failureLog("read the log"),
    );
    this.#idleMarkerWriter = new IdleMarkerWriter(parts, this.#condition, this.#queue, this.#reader);
  }

  /** The archive can restore every write up to this entry. */
  get archivedIndex(): LogIndex {
    if (this.#reader.successor !== null || this.#tester.damage !== null || this.#listFailures.cause !== null)
      return 0;
    return this.#baseName === null ? this.#restorableIndex : this.#queue.uploadedIndex;
  }

  get #isProgressUncertain(): boolean {
    const nowMs = this.#parts.clock.nowMs();
    // While no member answers, the agent cannot rule out that the cluster restarted from files older than the archive.
    const isUnconfirmed =
      this.#archiveFault === null && nowMs > this.#reader.lastReadAtMs + UNREACHABLE_AFTER_MS;
    return isUnconfirmed || (!this.#tester.hasResult && nowMs < this.#startMs + FIRST_RESTORE_TEST_WAIT_MS);
  }

  /** The archive's current problem, as text that completes "The archive …"; null if there is none. */
  get #archiveFault(): string | null {
    if (this.#queue.awaitsVolume) return "lacks writes that wait for the volume that was mounted before";
    if (this.#reader.successor !== null) return "has another history than the cluster";
    if (this.#listFailures.cause !== null) return `cannot be checked: ${this.#listFailures.cause}`;
    if (this.#folderMonitor.hasKeyConflict) return KEY_CONFLICT_TEXT;
    if (this.#baseName === null)
      return `waits for a base${this.#storeFailures.cause === null ? "" : `: ${this.#storeFailures.cause}`}`;
    return this.#tester.archiveFault ?? (this.#gaps.hasCheckedForGaps ? null : "is not checked for gaps yet");
  }

  /**
   * Runs the backup. Resolves to the id of the cluster that has replaced this one (the same id if only the history has
   * diverged), or to null after `abort`. Rejects with RaftKvError after a permanent error.
   */
  async run(): Promise<string | null> {
    const reader = this.#reader;
    const tasks = Promise.all([
      reader.run(),
      this.#keepListingArchive(),
      this.#keepReporting(),
      this.#runArchiveTasks(),
    ]);
    await Promise.race([tasks, this.#condition.until(() => reader.successor !== null)]);
    if (reader.hasChecksumMismatch) this.#divergedFolders.add(historyFolder(this.#history));
    if (reader.successor === this.#history.clusterId) await this.#sendReport().catch(nullIfRaftKvError);
    return reader.successor;
  }

  switchToCluster(successor: string): void {
    this.#reader.stopReading(successor);
  }

  /** Archives all writes acknowledged before the call. Resolves to null, or to text that says why some may be missing. */
  async finish(timeoutMs: number): Promise<string | null> {
    const { clock, wallMs } = this.#parts;
    const [reader, queue] = [this.#reader, this.#queue];
    const [startMs, timeMs] = [clock.nowMs(), Math.floor(wallMs())];
    const until = (holds: () => boolean): Promise<boolean> =>
      this.#condition.until(holds, startMs + timeoutMs - clock.nowMs());
    const isReplaced = (): boolean => reader.successor !== null;
    const isSilent = (): boolean =>
      isReplaced() || clock.nowMs() > Math.max(startMs, reader.lastReadAtMs) + UNREACHABLE_AFTER_MS;
    await until(() => reader.caughtUpAtMs >= startMs || isSilent());
    const [isRead, lastIndex] = [reader.caughtUpAtMs >= startMs, queue.nextIndex - 1];
    if (queue.uploadedIndex < lastIndex) queue.flushThrough(lastIndex);
    await until(() => queue.uploadedIndex >= lastIndex);
    // List again, because objects may have been lost since the last listing.
    this.#listingRequestedAtMs = clock.nowMs();
    this.#condition.notifyAll();
    const isArchived = (): boolean =>
      this.#lastListingAtMs >= this.#listingRequestedAtMs &&
      this.#baseName !== null &&
      this.#tester.hasResult &&
      !this.#tester.needsRetest &&
      this.archivedIndex >= lastIndex;
    const isDone = isRead && !isReplaced() ? await until(isArchived) : queue.uploadedIndex >= lastIndex;
    if (isDone && isRead) await this.#saveFinalState(timeMs);
    this.abort();
    if (this.#folderMonitor.hasKeyConflict) return KEY_CONFLICT_TEXT;
    if (!isDone) return this.#archiveFault ?? "lacks the last writes: the next agent adds them";
    if (this.#tester.hasResult && this.#tester.lastPassedAtMs === null) return this.#tester.archiveFault;
    return isRead ? null : "may lack the last writes, because the agent could not read them from a member";
  }

  /** Uploads the entries that were read, however long that takes, and ends. */
  async drain(): Promise<void> {
    const [reader, base] = [this.#reader, this.#baseName];
    await drainQueue(this.#queue, this.#condition, {
      log: this.#parts.log,
      checkIntervalMs: this.#parts.listingIntervalMs,
      volumeHasBase: async () => {
        const folder = await this.#folderMonitor.list(this.#history, base, reader.lineage);
        if (base === null) return folder !== null && !this.#queue.awaitsVolume;
        return folder?.objects.some(({ name }) => name === base) === true;
      },
      clusterStillHasLog: () => reader.clusterStillHasLog(),
    });
    this.abort();
  }

  /** Resolves when uploads have paused because the archive's volume was replaced, or when the backup has ended. */
  async untilAwaitingVolume(): Promise<void> {
    await this.#condition.until(() => this.#queue.awaitsVolume && !this.#queue.isUploading);
  }

  /** Aborts the backup. In-flight uploads may still complete. */
  abort(): void {
    this.#condition.end();
  }

  #hasEnded(): boolean {
    return this.#condition.hasEnded() || this.#reader.successor !== null;
  }

  async #saveFinalState(timeMs: number): Promise<void> {
    const steps = [this.#sendReport(), this.#idleMarkerWriter.writeAtStop(this.#history, timeMs)];
    if (this.#hashSchedule.isLastHashOutdated(this.#queue.uploadedBytes)) steps.push(this.#storeHash());
    await Promise.race([
      Promise.all(steps.map((step) => step.catch(nullIfRaftKvError))),
      this.#condition.pause(FINAL_STATE_TIMEOUT_MS),
    ]);
  }

  async #runArchiveTasks(): Promise<void> {
    await this.#condition.until(() => this.#history.branch !== undefined);
    const subject = {
      waitForTestableBase: () => this.#prepareTestRestore(),
      replaceBase: () => void (this.#isBaseDue = true),
    };
    const progress = { queue: this.#queue, reader: this.#reader };
    await Promise.all([
      this.#queue.keepUploading(this.#parts.store, this.#history, this.#failureLog("write to the archive")),
      this.#storeBasesAndHashes(),
      this.#tester.run(subject),
      runArchiveMaintenance(this.#parts, this.#history, this.#condition, progress, () =>
        this.#tester.invalidateLastTest(),
      ),
      this.#watchForGaps(),
    ]);
  }

  async #prepareTestRestore(): Promise<string | null> {
    this.#hashSchedule.isRequested = this.#hashSchedule.isLastHashOutdated(this.#queue.uploadedBytes);
    this.#condition.notifyAll();
    await this.#condition.until(() => this.#baseName !== null && !this.#hashSchedule.isRequested);
    return this.#hasEnded() ? null : this.#baseName;
  }

  async #keepListingArchive(): Promise<void> {
    const { listingIntervalMs, retentionMs, clock } = this.#parts;
    while (!this.#hasEnded()) {
      try {
        if (this.#history.branch === undefined) await this.#findResumePoint();
        const startMs = clock.nowMs();
        await this.#checkFolderListing();
        this.#lastListingAtMs = startMs;
        this.#listFailures.recordSuccess();
        this.#condition.notifyAll();
        await this.#condition.until(
          () =>
            this.#queue.uploadedBytes >= this.#relistAtUploadedBytes ||
            startMs < this.#listingRequestedAtMs ||
            (this.#baseName !== null && !this.#gaps.hasCheckedForGaps),
          Math.min(listingIntervalMs, retentionMs / 4),
        );
      } catch (error) {
        if (error instanceof MissingArchiveKeyError) throw error;
        if (!this.#hasEnded()) await this.#condition.pause(this.#listFailures.recordFailure(error));
      }
    }
  }

  /** Finds the folder and log index at which to resume. Rejects with MissingArchiveKeyError if an encryption key is needed. */
  async #findResumePoint(): Promise<void> {
    const { store, sources, log, wallMs } = this.#parts;
    const { clusterId } = this.#history;
    store.acceptVolume?.();
    const histories = await listArchivedHistories(store);
    const member = await readUpToDateState(await this.#waitForSource(), clusterId);
    const continuation = await findContinuation(histories, member, sources, this.#divergedFolders);
    const { history, originMarkers, followsLoad } = continuation;
    const span = history.spans.at(-1);
    const base = (span ?? latestRelatedSpan(histories, clusterId, member))?.bases.at(-1);
    const hasOtherKeys = base !== undefined && (await store.hasOtherKeys?.(base.name)) === true;
    const stamp = { ...markerFormat(member.waypoints.length > 0), timeMs: Math.floor(wallMs()) };
    for (const origin of originMarkers) await writeMarker(store, { ...origin, ...stamp });
    this.#reader.setLineage(member);
    this.#history = { clusterId, branch: history.branch };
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
    this.#readLogAfter(span.last.index, runningChecksumAtEnd(span));
    this.#baseName = hasOtherKeys ? null : base.name;
    this.#hashSchedule.isRequested = !hasHashSince(history, base.index);
  }

  async #checkFolderListing(): Promise<void> {
    const [{ clusterId }, reader, base] = [this.#history, this.#reader, this.#baseName];
    const { nextUploadIndex, uploadedBytes } = this.#queue;
    const { otherAgentUploadIndex: shared } = this.#gaps;
    const folder = await this.#folderMonitor.list(this.#history, base, reader.lineage);
    if (this.#hasEnded()) return;
    if (folder === null) {
      this.#queue.awaitsVolume = true;
      return reader.stopReading();
    }
    // Another agent may have archived newer entries. Refresh the lineage before concluding that the logs diverge.
    if (hasDivergedObjects(folder, reader.lineage))
      reader.advanceLineage(await readUpToDateState(await this.#waitForSource(), clusterId));
    if (hasDivergedObjects(folder, reader.lineage)) {
      // Drop the queued entries. The cluster still has them, so the next backup archives them in its new folder.
      reader.continueAt(0, 0);
      return reader.stopReading();
    }
    if (await this.#folderMonitor.detectDamage(folder.objects)) this.#tester.invalidateLastTest();
    this.#gaps.recordListing(
      confirmedGaps(folder.gaps, nextUploadIndex, shared),
      base !== null && base === this.#baseName,
    );
    this.#scheduleBaseSnapshot(folder, base, nextUploadIndex, uploadedBytes);
    this.#condition.notifyAll();
    void this.#idleMarkerWriter.writeIfIdle(this.#history, folder);
    await this.#folderMonitor.checkOtherHistories(this.#parts, folder, () => reader.clusterStillHasLog());
  }

  /** Schedules a base snapshot if objects are lost or the log is large. Read the last three arguments before listing. */
  #scheduleBaseSnapshot(
    { clusterId, spans }: ArchivedHistory,
    base: string | null,
    neededIndex: LogIndex,
    uploadedBytes: number,
  ): void {
    const { log, retentionMs, minLogBytes = MIN_LOG_BYTES_FOR_NEW_BASE } = this.#parts;
    const span = spans.at(-1);
    const { baseBytes, logBytes } =
      span === undefined ? { baseBytes: 0, logBytes: 0 } : newestBaseAndLogBytes(span);
    const dueBytes = Math.max(baseBytes, minLogBytes);
    // List again when a new base may be due. `uploadedBytes` ignores compression, so that listing may come early.
    this.#relistAtUploadedBytes = uploadedBytes + Math.max(dueBytes - logBytes, dueBytes / 4);
    if (base === null || base !== this.#baseName) return;
    if (span === undefined || span.last.index < neededIndex - 1) {
      log.error("objects are missing from the archive; storing a new base", { cluster: clusterId });
      this.#restorableIndex = span?.last.index ?? 0;
      this.#gaplessSinceIndex = neededIndex - 1;
      this.#baseName = null;
      return;
    }
    if (!span.bases.some(({ name }) => name === base))
      [this.#baseName, this.#hashSchedule.isRequested] = [span.bases.at(-1)?.name ?? null, true];
    if (base !== this.#baseName) this.#tester.invalidateLastTest();
    this.#isBaseDue ||= logBytes >= dueBytes || logDurationSinceBaseMs(span) > retentionMs / 2;
  }

  async #storeBasesAndHashes(): Promise<void> {
    const [condition, queue] = [this.#condition, this.#queue];
    const needsBase = (): boolean => this.#baseName === null || this.#isBaseDue;
    let seenBytes = 0;
    while (!this.#hasEnded()) {
      try {
        const isHashDue = this.#hashSchedule.isDue(queue.uploadedBytes > seenBytes, condition.clock.nowMs());
        seenBytes = queue.uploadedBytes;
        const isReplacing = this.#isBaseDue && this.#tester.damage !== null;
        if (this.#baseName !== null && isHashDue && !isReplacing) await this.#storeHash();
        if (needsBase()) await this.#storeBase();
        this.#storeFailures.recordSuccess();
        condition.notifyAll();
        await condition.until(
          () => needsBase() || this.#hashSchedule.isRequested || queue.uploadedBytes > seenBytes,
        );
      } catch (error) {
        // If the disk is full and no base is stored, drop the queued entries to leave the space for the base.
        if (this.#baseName === null && (queue.awaitsBase ||= isDiskFull(error)))
          this.#reader.continueAt(0, 0);
        if (!this.#hasEnded()) await condition.pause(this.#storeFailures.recordFailure(error));
      }
    }
  }

  async #storeBase(): Promise<void> {
    const { store, log, agentId, clock } = this.#parts;
    const [{ clusterId }, queue] = [this.#history, this.#queue];
    const source = await this.#waitForSource();
    const base = await source.call("TakeBase", { clusterId }, SLOW_RPC_TIMEOUT_MS);
    const { index, revision, runningChecksum, waypoints } = base;
    this.#reader.advanceLineage({ appliedIndex: index, waypoints });
    const isWanted = (): boolean =>
      !this.#hasEnded() && queue.nextIndex > 0 && index >= this.#gaplessSinceIndex;
    if (this.#gaplessSinceIndex === 0) this.#gaps.recordArchivingStart(index);
    if (queue.nextIndex === 0 && index >= this.#gaplessSinceIndex) this.#readLogAfter(index, runningChecksum);
    // First upload the entries up to the base. A restarted agent resumes at the base, so it would never upload them.
    queue.flushThrough(index);
    await this.#condition.until(() => queue.nextUploadIndex > index || !isWanted());
    if (!isWanted())
      throw new RaftKvError("unavailable", "the member's snapshot is older than the log that is read");
    const name = newBaseSnapshotName(this.#history, base, `${agentId} ${clock.nowMs()}`);
    await writeBase(store, name, downloadBaseSnapshot(source, clusterId, base, isWanted), base.totalBytes);
    log.info("base stored", { cluster: clusterId, index, revision, bytes: base.totalBytes });
    if (!isWanted()) return;
    if (this.#baseName === null) this.#gaps.hasCheckedForGaps = false;
    this.#baseName = formatObjectName({ ...name, kind: "base" });
    this.#isBaseDue = false;
    this.#hashSchedule.isRequested = true;
    queue.awaitsBase = false;
    // List the folder now to record the new base, so that later listings can detect if it is altered.
    this.#relistAtUploadedBytes = 0;
    this.#tester.requestTest();
  }

  async #storeHash(): Promise<void> {
    const { store, clock, uploadIntervalMs } = this.#parts;
    const { clusterId, branch } = this.#history;
    const source = await this.#waitForSource();
    // Check that the member is up to date. Otherwise it could hash a state that is older than the base snapshot.
    await readUpToDateState(source, clusterId);
    const startMs = clock.nowMs();
    const { index, hash, waypoints } = await source.call("ReadHash", { clusterId }, SLOW_RPC_TIMEOUT_MS);
    const tookMs = clock.nowMs() - startMs;
    this.#reader.advanceLineage({ appliedIndex: index, waypoints });
    this.#queue.flushThrough(index);
    await this.#condition.until(() => this.#queue.nextUploadIndex > index || this.#baseName === null);
    if (this.#hasEnded() || this.#baseName === null) return;
    this.#hashSchedule.uploadedBytesAtLastHash = this.#queue.uploadedBytes;
    await writeHash(store, clusterId, index, hash, branch);
    this.#hashSchedule.recordStored(clock.nowMs(), tookMs, uploadIntervalMs);
    this.#condition.notifyAll();
  }

  async #watchForGaps(): Promise<void> {
    const [condition, queue, reader] = [this.#condition, this.#queue, this.#reader];
    while ((await condition.until(() => reader.isNextEntryCompacted)) && !this.#hasEnded()) {
      const lostIndex = queue.nextIndex;
      queue.flushThrough(lostIndex - 1);
      await condition.until(() => queue.nextUploadIndex >= lostIndex || queue.nextIndex === 0);
      if (condition.hasEnded() || !reader.isNextEntryCompacted || queue.nextIndex !== lostIndex) continue;
      this.#parts.log.error(
        "the archive has a gap, because no member has the next entry any more; storing a new base",
        { cluster: this.#history.clusterId, firstMissingIndex: lostIndex },
      );
      this.#restorableIndex = this.archivedIndex;
      this.#baseName = null;
      this.#gaplessSinceIndex = lostIndex;
      reader.continueAt(0, 0);
      condition.notifyAll();
    }
  }

  #readLogAfter(index: LogIndex, checksum: number): void {
    this.#gaplessSinceIndex = index;
    this.#reader.continueAt(index + 1, checksum);
  }

  #keepReporting(): Promise<void> {
    const failures = this.#failureLog("report to the members");
    const isOver = (): boolean => this.#hasEnded();
    return keepReporting(() => this.#sendReport(), isOver, this.#condition, failures);
  }

  async #sendReport(): Promise<void> {
    const { agentId, archiveName, uploadIntervalMs, clock } = this.#parts;
    const { lastPassedAtMs } = this.#tester;
    const report = {
      clusterId: this.#history.clusterId,
      agentId,
      archive: archiveName,
      intervalMs: Math.ceil(uploadIntervalMs),
      archivedIndex: this.archivedIndex,
      neededIndex: this.#queue.nextUploadIndex,
      isUnsure: this.#isProgressUncertain,
      fault: this.#archiveFault ?? "",
      ...this.#folderMonitor.otherHistoryFindings,
      ...this.#gaps.progressReportFields(this.#reader.caughtUpTimeOfDayMs),
      ...(lastPassedAtMs !== null && { proofAgeMs: Math.ceil(clock.nowMs() - lastPassedAtMs) }),
    };
    const { source, lastReadAtMs } = this.#reader;
    if (source === null) return;
    // If no member serves the log, report to all members. After a quorum loss, each compares its log with the archive.
    const isUnserved = report.isUnsure && clock.nowMs() > lastReadAtMs + UNREACHABLE_AFTER_MS;
    await sendReport(report, source, isUnserved ? this.#parts.sources.all : []);
  }

  async #waitForSource(): Promise<MemberSource> {
    await this.#condition.until(() => this.#reader.source !== null);
    await this.#condition.until(
      () => !this.#reader.isReadingFromLeader || this.#parts.sources.all.length === 1,
      LEADER_FALLBACK_DELAY_MS,
    );
    if (this.#reader.source === null) throw new RaftKvError("unavailable", "the agent is stopping");
    return this.#reader.source;
  }

  #failureLog(task: string): FailureLog {
    return new FailureLog(this.#parts.clock, this.#parts.log, task);
  }
}
