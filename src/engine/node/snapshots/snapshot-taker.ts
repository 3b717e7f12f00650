/**
 * Takes snapshots of this server's state in the background (Raft §7):
 *
 *   1. Freeze the state machine, so that later changes do not affect the snapshot.
 *   2. Sync the segments. Write the rest of the state to a file, one section per turn, and sync that file.
 *   3. Let the Raft core compact its log. When the storage persists the compaction, it switches to the new snapshot.
 *
 * A crash before the end of step 3 leaves the previous snapshot and the whole log in place (rules S1, S2). The new
 * snapshot is abandoned if the disk fills up, or if a snapshot from the leader replaces the state (rule S4).
 */
import { declarePendingWork } from "../../../base/process/pending-work.ts";
import { assert } from "../../../base/assert.ts";
import { isDiskFull, stoppingError, describeError, RaftKvError } from "../../../base/errors.ts";
import { MIN_SERVING_CLUSTER_VERSION } from "../../kv/cluster-version.ts";
import type { FrozenState } from "../../kv/state/kv-state.ts";
import { DamagedValueError } from "../../kv/damaged-values.ts";
import type { Configuration } from "../../raft/configuration.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { RaftStatus } from "../../raft/status.ts";
import type { LogPosition } from "../../raft/snapshot-position.ts";
import type { SnapshotWriter } from "../../storage/storage.ts";
import { maxLogBytesOnLowDisk } from "../maintenance/disk-policy.ts";
import { CancellableWaits } from "./cancellable-waits.ts";
import { isStaggeredSnapshotDue, fractionalRankAmongVoters } from "./snapshot-slots.ts";
import type { LogFeedForBackups } from "../feed/log-feed.ts";
import type { NodeContext } from "../node-parts.ts";
import type { RevisionStore } from "../../kv/store/revision-store.ts";
import type { SnapshotInfo } from "../../storage/snapshot/snapshot-stream.ts";

const FAILED_SNAPSHOT_RETRY_MS = 5000;

/** The approximate size of a log entry, excluding its command. */
const ENTRY_OVERHEAD_BYTES = 64;

/**
 * Larger snapshots cost more, so they are taken less often: when the log has grown by this fraction of the last
 * snapshot file's size. After IDLE_AFTER_MS without a new entry, IDLE_LOG_TO_SNAPSHOT_RATIO applies instead: a shorter
 * log saves memory and speeds up the next start.
 */
const LOG_TO_SNAPSHOT_RATIO = 1 / 2;
const IDLE_LOG_TO_SNAPSHOT_RATIO = 1 / 8;
const IDLE_AFTER_MS = 10_000;

/** The minimum interval between checkpoints that are taken only so that garbage-collected segments can be deleted. */
const MIN_GC_CHECKPOINT_INTERVAL_MS = 1000;
const LOW_DISK_RECLAIM_INTERVAL_MS = 50;

/**
 * A server is quiet if its log grew by under SEGMENT_SHARE_THAT_ENDS_QUIET of a segment in LOG_DROP_DELAY_MS. A quiet
 * server discards its whole log once the log exceeds this fraction of max(store size, segment size), unless
 * `SnapshotOptions.keepsEntriesWhenIdle` is set.
 */
const MAX_LOG_TO_STORE_RATIO_IF_QUIET = 1 / 8;
const SEGMENT_SHARE_THAT_ENDS_QUIET = 1 / 256;
const LOG_DROP_DELAY_MS = 5000;

const MAX_SNAPSHOT_WAITERS = 64;

/** A caller of `takeNow` that is waiting for its snapshot. */
interface SnapshotWaiter {
  /** The snapshot must cover this entry. */
  readonly index: LogIndex;
  readonly resolve: (info: SnapshotInfo) => void;
  readonly reject: (error: RaftKvError) => void;
}

export class SnapshotTaker {
  readonly #node: NodeContext;
  readonly #logFeed: LogFeedForBackups;
  readonly #waits = new CancellableWaits();
  #snapshotInProgress: Promise<void> | null = null;
  /** The state that is being written, or null if there is none or the snapshot was abandoned. */
  #frozenState: FrozenState | null = null;
  /**
   * Set while a newly written snapshot waits to become the storage's current one. `done` is called once the storage has
   * replaced the old snapshot (`before`) with one that covers `index`.
   */
  #snapshotActivationWaiter: {
    readonly index: LogIndex;
    readonly before: SnapshotInfo | null;
    readonly done: (info: SnapshotInfo) => void;
  } | null = null;
  #snapshotWaiters: SnapshotWaiter[] = [];
  /** How many log entries to keep even though the snapshot in progress covers them. */
  #entryCountToKeep = 0;
  #retryAtMs = 0;
  /** The bytes of all entries applied since the start, and how many of them the last snapshot covers. */
  #appliedBytes = 0;
  #appliedBytesAtSnapshot = 0;
  /** The time at which new entries were last applied, and the total of applied bytes at that time. */
  #lastApplyAtMs = 0;
  #lastSeenAppliedBytes = 0;
  /** The start of the current period with almost no writes, and the total of applied bytes at that time. */
  #fewWritesSinceMs = 0;
  #appliedBytesAtQuietStart = 0;
  /** When the last snapshot began, and the total size of the segments that had been garbage-collected by then. */
  #lastSnapshotAtMs = -Infinity;
  #collectedBytesAtLastSnapshot = 0;
  /** When the files of garbage-collected segments began to wait for the checkpoint that allows their deletion. */
  #checkpointNeededSinceMs: number | null = null;
  /** The number of segments repaired since the start, and how many of these repairs the last snapshot covers. */
  #segmentRepairCount = 0;
  #segmentRepairsAtSnapshot = 0;

  constructor(node: NodeContext, feed: LogFeedForBackups) {
    this.#logFeed = feed;
    this.#node = node;
    declarePendingWork("calls that wait for a snapshot", () => this.#snapshotWaiters.length);
  }

  /** Called for every entry that was applied, with the size of its command. */
  recordAppliedBytes(byteLength: number): void {
    this.#appliedBytes += byteLength + ENTRY_OVERHEAD_BYTES;
  }

  /**
   * Called when a damaged segment has been repaired by moving its values elsewhere. A new checkpoint becomes due,
   * because the current one may still list the damaged segment.
   */
  recordSegmentRepair(): void {
    this.#segmentRepairCount += 1;
  }

  /** Whether garbage-collected segments still occupy the disk. Their files can be deleted only after the next checkpoint. */
  get needsCheckpointAfterGc(): boolean {
    return this.#node.machine.store.segments.garbageCollectedBytes > this.#collectedBytesAtLastSnapshot;
  }

  /** Begins a snapshot if one is due or requested. Called during housekeeping, after entries are applied. */
  startSnapshotIfDue(status: RaftStatus): void {
    const { clock, diskSpace, machine } = this.#node;
    const nowMs = clock.nowMs();
    if (this.#lastSeenAppliedBytes !== this.#appliedBytes) {
      [this.#lastApplyAtMs, this.#lastSeenAppliedBytes] = [nowMs, this.#appliedBytes];
    }
    if (
      this.#appliedBytes - this.#appliedBytesAtQuietStart >
      SEGMENT_SHARE_THAT_ENDS_QUIET * machine.store.segments.tuning.segmentBytes
    ) {
      [this.#fewWritesSinceMs, this.#appliedBytesAtQuietStart] = [nowMs, this.#appliedBytes];
    }
    this.#checkpointNeededSinceMs = this.needsCheckpointAfterGc
      ? (this.#checkpointNeededSinceMs ?? nowMs)
      : null;
    if (this.#waits.isCancelled || this.#snapshotInProgress !== null || diskSpace.isFull) return;
    if (nowMs < this.#retryAtMs || machine.isApplying || machine.appliedIndex === 0) return;
    if (machine.clusterInfo.version < MIN_SERVING_CLUSTER_VERSION) return;
    // Wait until a large range deletion has written its tombstones. Freezing the state now would write them all at
    // once, and block the event loop.
    if (machine.store.keyDeleter.hasDeferredTombstones) return;
    const share =
      nowMs - this.#lastApplyAtMs < IDLE_AFTER_MS ? LOG_TO_SNAPSHOT_RATIO : IDLE_LOG_TO_SNAPSHOT_RATIO;
    const dropsLog = this.#shouldDropLogIfQuiet(status, nowMs) || this.#shouldTrimLogForSpace(status, nowMs);
    const isWanted = dropsLog || this.#snapshotWaiters.length > 0;
    if (
      !isWanted &&
      !this.#isSnapshotDueByLogGrowth(status, share) &&
      !this.#isDueForSpaceReclaim(status, nowMs) &&
      !this.#wouldSnapshotRepairFile(nowMs)
    )
      return;
    const configuration = this.#appliedConfiguration();
    if (configuration.length === 0) {
      const why = "this server has not caught up with a cluster yet; retry later";
      this.#rejectWaiters(new RaftKvError("unavailable", why));
      return;
    }
    this.#entryCountToKeep = dropsLog ? 0 : this.#node.snapshots.keepEntries;
    this.#snapshotInProgress = this.#takeSnapshot(configuration).finally(
      () => (this.#snapshotInProgress = null),
    );
  }

  /** Called after each durable write. If the write has activated a new snapshot, resolves the calls that wait for it. */
  onPersisted(): void {
    const info = this.#node.storage.snapshotInfo;
    if (info === null) return;
    const { index } = info.position;
    if (
      this.#snapshotActivationWaiter !== null &&
      this.#snapshotActivationWaiter.index <= index &&
      this.#snapshotActivationWaiter.before !== info
    )
      this.#snapshotActivationWaiter.done(info);
    this.#resolveWaiters(info);
  }

  /**
   * Resolves to a snapshot that covers everything applied before the call, and takes a new one if necessary. Rejects
   * with a RaftKvError:
   *
   *   - "unavailable" if the server is stopping, has applied nothing yet, or does not know the cluster's members
   *   - "diskFull" if the disk is full
   *   - "overloaded" if too many callers are waiting
   */
  async takeNow(): Promise<SnapshotInfo> {
    const { wake, storage, diskSpace, machine } = this.#node;
    const index = machine.appliedIndex;
    if (this.#waits.isCancelled) throw stoppingError();
    if (index === 0) throw new RaftKvError("unavailable", "nothing has been written here yet; retry later");
    const latest = storage.snapshotInfo;
    if (latest !== null && latest.position.index >= index && !this.#isCheckpointDamaged) return latest;
    if (diskSpace.isFull) throw diskFullError();
    if (this.#snapshotWaiters.length >= MAX_SNAPSHOT_WAITERS) {
      throw new RaftKvError("overloaded", "too many callers wait for a snapshot; retry later");
    }
    this.#retryAtMs = 0;
    return new Promise((resolve, reject) => {
      this.#snapshotWaiters.push({ index, resolve, reject });
      wake();
    });
  }

  /** Called when the disk fills up. Rejects the callers that wait for a snapshot, because it may never be completed. */
  onDiskFull(): void {
    this.#rejectWaiters(diskFullError());
  }

  /** Gives up the snapshot that is being written. Called before a snapshot from the leader replaces the state. */
  abandonSnapshot(): void {
    this.#releaseFrozenState();
    this.#appliedBytesAtSnapshot = this.#appliedBytes;
    this.#collectedBytesAtLastSnapshot = 0;
  }

  /**
   * Abandons the snapshot in progress when a standby replaces its store. Deleting the old store's files takes a new
   * checkpoint. Any count of collected bytes exceeds -1, so `needsCheckpointAfterGc` will request one.
   */
  beforeStoreReplaced(): void {
    this.#releaseFrozenState();
    this.#collectedBytesAtLastSnapshot = -1;
  }

  /** Resolves when this object no longer uses the storage. */
  async stop(): Promise<void> {
    this.#releaseFrozenState();
    this.#waits.cancel();
    this.#rejectWaiters(stoppingError());
    while (this.#snapshotInProgress !== null) await this.#snapshotInProgress;
  }

  /**
   * Returns whether the log has grown enough for a snapshot. `share` is the required growth, as a fraction of the
   * snapshot's size.
   */
  #isSnapshotDueByLogGrowth(status: RaftStatus, share: number): boolean {
    const { snapshots, machine, storage } = this.#node;
    const { appliedIndex } = machine;
    const newEntries = appliedIndex - status.snapshotIndex;
    const newBytes = this.#appliedBytes - this.#appliedBytesAtSnapshot;
    const lastBytes = storage.snapshotFile?.size ?? 0;
    const progress = Math.max(
      newEntries / snapshots.entries,
      newBytes / Math.max(snapshots.bytes, lastBytes * share),
    );
    return (
      newEntries > 0 &&
      (progress >= 1 ||
        isStaggeredSnapshotDue(status, {
          appliedIndex,
          newEntryCount: newEntries,
          fractionOfSnapshotThreshold: progress,
        }))
    );
  }

  /**
   * Returns whether to take a checkpoint now so that files can be deleted: garbage-collected segments, or a full
   * snapshot in the format of an earlier cluster version.
   */
  #isDueForSpaceReclaim(status: RaftStatus, nowMs: number): boolean {
    const { storage, diskSpace } = this.#node;
    const pauseMs = diskSpace.isLowOnSpace ? LOW_DISK_RECLAIM_INTERVAL_MS : MIN_GC_CHECKPOINT_INTERVAL_MS;
    if (nowMs < this.#lastSnapshotAtMs + pauseMs) return false;
    if (!this.needsCheckpointAfterGc && storage.snapshotFile?.hasKeys !== true) return false;
    // Stagger the checkpoints, because after a compaction all members garbage-collect segments at the same time.
    const isBusy = nowMs < this.#lastApplyAtMs + MIN_GC_CHECKPOINT_INTERVAL_MS;
    const turnMs =
      (this.#checkpointNeededSinceMs ?? -Infinity) +
      fractionalRankAmongVoters(status) * MIN_GC_CHECKPOINT_INTERVAL_MS;
    // Skip the staggering if values were damaged, because their repair is durable only after a checkpoint.
    const isUrgent = diskSpace.isLowOnSpace || storage.hasDamagedValues;
    return !isBusy || isUrgent || nowMs >= turnMs;
  }

  /** Returns whether low disk space calls for trimming the log. Even an unchanged log can shrink once followers catch up. */
  #shouldTrimLogForSpace({ snapshotIndex }: RaftStatus, nowMs: number): boolean {
    const { machine, storage, diskSpace } = this.#node;
    if (!diskSpace.isLowOnSpace) return false;
    const pauseMs = machine.appliedIndex > snapshotIndex ? LOW_DISK_RECLAIM_INTERVAL_MS : LOG_DROP_DELAY_MS;
    return (
      nowMs >= this.#lastSnapshotAtMs + pauseMs &&
      storage.logBytes > maxLogBytesOnLowDisk(diskSpace.availableBytes)
    );
  }

  /** Returns whether a snapshot would replace a damaged file. */
  #wouldSnapshotRepairFile(nowMs: number): boolean {
    const { storage, machine } = this.#node;
    if (
      storage.fileScrubber?.hasDamage !== true ||
      nowMs < this.#lastSnapshotAtMs + MIN_GC_CHECKPOINT_INTERVAL_MS
    )
      return false;
    return this.#compactionIndexForRepair(machine.appliedIndex) !== null;
  }

  /**
   * Whether the current checkpoint is damaged, or may still list a damaged segment whose values have been moved to
   * other segments. A new checkpoint fixes both.
   */
  get #isCheckpointDamaged(): boolean {
    const namesDamagedSegment = this.#segmentRepairCount > this.#segmentRepairsAtSnapshot;
    return namesDamagedSegment || this.#node.storage.fileScrubber?.isCheckpointDamaged === true;
  }

  #compactionIndexForRepair(index: LogIndex): LogIndex | null {
    return this.#node.storage.fileScrubber?.compactionIndexForRepair(index) ?? null;
  }

  /**
   * Returns whether an idle server should drop its whole log. It waits until every entry is applied and replicated,
   * because the last log file cannot be deleted while any of its entries is needed.
   */
  #shouldDropLogIfQuiet({ lastLogIndex }: RaftStatus, nowMs: number): boolean {
    const { machine, storage, raft, snapshots } = this.#node;
    if (snapshots.keepsEntriesWhenIdle === true) return false;
    if (nowMs < Math.max(this.#fewWritesSinceMs, this.#lastSnapshotAtMs) + LOG_DROP_DELAY_MS) return false;
    const { totalBytes, tuning } = machine.store.segments;
    return (
      storage.logBytes > MAX_LOG_TO_STORE_RATIO_IF_QUIET * Math.max(totalBytes, tuning.segmentBytes) &&
      Math.min(machine.appliedIndex, raft.minReachableMatchIndex) >= lastLogIndex
    );
  }

  /** Returns the members as of the last applied entry; none if this server does not know its cluster yet. */
  #appliedConfiguration(): Configuration {
    const { raft, machine } = this.#node;
    return raft.configurationAt(machine.appliedIndex);
  }

  async #takeSnapshot(configuration: Configuration): Promise<void> {
    const { clock, machine, raft, onEvent, fail } = this.#node;
    const index = machine.appliedIndex;
    const term = raft.termAt(index);
    assert(term !== null, `the log knows the term of entry ${index}, which was applied last`);
    const appliedBytes = this.#appliedBytes;
    const repairs = this.#segmentRepairCount;
    const { segments } = machine.store;
    const { garbageCollectedBytes } = segments;
    this.#lastSnapshotAtMs = clock.nowMs();
    this.#logFeed.rememberCurrentStateSummary();
    const frozen = machine.openFrozenView();
    this.#frozenState = frozen;
    try {
      const info = await this.#write({ index, term }, configuration, frozen);
      if (info === null) return;
      this.#appliedBytesAtSnapshot = Math.max(this.#appliedBytesAtSnapshot, appliedBytes);
      if (machine.store.segments === segments) this.#collectedBytesAtLastSnapshot = garbageCollectedBytes;
      this.#segmentRepairsAtSnapshot = repairs;
      this.#resolveWaiters(info);
      this.#node.metrics?.recordSnapshotSave(clock.nowMs() - this.#lastSnapshotAtMs);
      onEvent({ kind: "snapshotTaken", ...info.position, bytes: info.totalBytes });
    } catch (error) {
      if (!isRetryableError(error)) {
        fail(error);
        return;
      }
      this.#retryAtMs = clock.nowMs() + FAILED_SNAPSHOT_RETRY_MS;
      this.#rejectWaiters(error);
      onEvent({ kind: "snapshotFailed", why: describeError(error) });
    } finally {
      if (this.#frozenState === frozen) this.#releaseFrozenState();
    }
  }

  /**
   * Writes the snapshot. Resolves to its info once the storage has switched to it, or to null if it was abandoned.
   *
   * Once the Raft core has compacted its log, a queued disk write refers to the snapshot file. From that point on, the
   * file must not be deleted, even if the server stops.
   */
  async #write(
    position: LogPosition,
    configuration: Configuration,
    frozen: FrozenState,
  ): Promise<SnapshotInfo | null> {
    const { store } = this.#node.machine;
    const writer = await this.#node.storage.prepareSnapshot(position, configuration);
    try {
      if ((await this.#writeSections(frozen, writer)) && this.#tryCompactLog(position, store)) {
        const before = this.#node.storage.snapshotInfo;
        return await this.#waits.waitForCallback(
          (done) => (this.#snapshotActivationWaiter = { index: position.index, before, done }),
        );
      }
    } catch (error) {
      // Stop the node before the `await` lets it write again. The OS reports a failed directory fsync only once, so the
      // log's next fsync of the same directory could falsely succeed.
      if (!isRetryableError(error)) this.#node.fail(error);
      await writer.abandon();
      if (isRetryableError(error)) throw error;
      return null;
    } finally {
      this.#snapshotActivationWaiter = null;
    }
    await writer.abandon();
    return null;
  }

  /** Writes the snapshot, one section per turn. Resolves to false if it was abandoned. */
  async #writeSections(frozen: FrozenState, writer: SnapshotWriter): Promise<boolean> {
    if (this.#frozenState !== frozen) return false;
    if (frozen.segments !== null) await writer.includeSegments(frozen.segments);
    if (this.#frozenState !== frozen) return false;
    for (const section of frozen.sections()) {
      await writer.append(section);
      await this.#waits.waitForCallback<void>((done) => this.#node.clock.defer(() => done()));
      if (this.#frozenState !== frozen) return false;
    }
    this.#releaseFrozenState();
    await writer.finish();
    return !this.#waits.isCancelled;
  }

  /** Tells the core to compact its log. Returns false if the core rejects the snapshot as outdated. */
  #tryCompactLog(snapshot: LogPosition, store: RevisionStore): boolean {
    const { raft, wake, machine } = this.#node;
    const through = Math.max(
      this.#lastDiscardableIndex(snapshot.index),
      this.#compactionIndexForRepair(snapshot.index) ?? 0,
    );
    const compacted = raft.compact(snapshot, through, store === machine.store);
    wake();
    return compacted;
  }

  /**
   * Returns the index up to which the log may be discarded after a snapshot. Two ranges are kept, even on a full disk:
   *
   *   - For followers that reconnect soon: the last `keepEntries` entries, limited to half of `snapshots.bytes`.
   *   - For reachable followers: the entries that they lack, limited to `snapshots.bytes`.
   */
  #lastDiscardableIndex(snapshotIndex: LogIndex): LogIndex {
    const { raft, snapshots, storage } = this.#node;
    const before = (bytes: number): LogIndex => storage.oldestIndexWithinBytesOf(snapshotIndex, bytes) - 1;
    return Math.min(
      Math.max(snapshotIndex - this.#entryCountToKeep, before(snapshots.bytes / 2)),
      Math.max(raft.minReachableMatchIndex, before(snapshots.bytes)),
    );
  }

  #releaseFrozenState(): void {
    this.#frozenState?.release();
    this.#frozenState = null;
  }

  #resolveWaiters(info: SnapshotInfo): void {
    if (this.#snapshotWaiters.length === 0 || this.#isCheckpointDamaged) return;
    const { index } = info.position;
    for (const caller of this.#snapshotWaiters) if (caller.index <= index) caller.resolve(info);
    this.#snapshotWaiters = this.#snapshotWaiters.filter((caller) => caller.index > index);
  }

  #rejectWaiters(error: RaftKvError): void {
    const callers = this.#snapshotWaiters;
    this.#snapshotWaiters = [];
    for (const { reject } of callers) reject(error);
  }
}

/**
 * Returns whether a failed snapshot can be retried: the cause is a full disk or a damaged value. Only snapshots in the
 * old format 4 can fail on a damaged value, because checkpoints do not read values.
 */
function isRetryableError(error: unknown): error is RaftKvError {
  return isDiskFull(error) || error instanceof DamagedValueError;
}

function diskFullError(): RaftKvError {
  return new RaftKvError("diskFull", "the disk is full; no snapshot was taken");
}
