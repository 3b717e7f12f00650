import { assert, requireDefined, unreachable } from "../../base/assert.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { LogReadLimits, EntriesFromDisk, LogWrite, PendingDiskWrites } from "../raft/batch.ts";
import type { Configuration } from "../raft/configuration.ts";
import type { LogIndex } from "../raft/entry.ts";
import type { HardState } from "../raft/hard-state.ts";
import { type LogPosition, isLessUpToDate } from "../raft/snapshot-position.ts";
import type { CommitIndexFiles } from "./log/commit-files.ts";
import { FileScrubber } from "./file-scrubber.ts";
import type { SyncReferencedFilesCallback } from "./fs/durable-files.ts";
import type { FileSystem, FileLock } from "./fs/file-system.ts";
import {
  clusterUpgradeIndexesAfterAppend,
  extendClusterUpgradeIndexes,
  clusterVersionAt,
} from "./raised-format.ts";
import { SegmentScrubber } from "./values/scrubber.ts";
import { openFileFromOffset } from "./values/segment-reading.ts";
import type { DiskLog } from "./log/disk-log.ts";
import { temporarySnapshotName, incomingSnapshotName, snapshotName } from "./server-files.ts";
import { IncomingSnapshotFile } from "./snapshot/incoming-snapshot.ts";
import {
  snapshotInfoOf,
  SnapshotStream,
  type PathWithSizeAndChecksum,
  type SnapshotInfo,
  type SnapshotSource,
} from "./snapshot/snapshot-stream.ts";
import { SnapshotFileWriter } from "./snapshot/snapshot-writer.ts";
import type { StateFileContent, StateFile } from "./state-file.ts";
import type { CommitHint, SnapshotContent, IncomingSnapshot, SnapshotWriter, Storage } from "./storage.ts";
import type { ValueFiles } from "./values/value-files.ts";
import type { SegmentSet } from "../kv/store/segment-set.ts";
import { SEGMENT_PARTS, type SizeAndChecksum, type SegmentInfo } from "../kv/store/value-segment.ts";
import type { EndMark } from "./log/end-mark.ts";
import type { IntactValueFinder } from "./rebuild/spare-copies.ts";
import type { ValueIdentity, IntactCopyLookupResult } from "../kv/damaged-values.ts";
import { renameOver } from "./fs/removal.ts";
import type { RunWithRetries } from "./fs/retrying-file-system.ts";
import { ReadBackVerifier } from "./retention/read-back.ts";
import type { ReplacedFiles } from "./retention/replaced-files.ts";

const PERSISTS_PER_FILE_EXISTS_CHECK = 16;

/** A snapshot that has been fully written or received. */
interface Snapshot {
  readonly info: SnapshotInfo;
  readonly fileSizeAndChecksum: SizeAndChecksum;
  /** The snapshot's segments; null if the keys are in the snapshot file itself. */
  readonly segments: readonly SegmentInfo[] | null;
  readonly segmentNumbers: readonly number[];
}

/** A finished snapshot that is not in use yet. Its segment files are protected from deletion until `release` is called. */
interface FinishedSnapshot extends Snapshot {
  readonly path: string;
  readonly releaseSegments: () => Promise<void>;
}

export interface StorageDependencies {
  readonly fs: FileSystem;
  /** On a full disk, a write through this file system waits for space instead of failing (retrying-file-system.ts). */
  readonly fsWaitingForDiskSpace: FileSystem;
  readonly retryWhileDiskFull: RunWithRetries;
  /** The file system for writes that must not use the disk reserve. */
  readonly fsNotUsingDiskReserve: FileSystem;
  readonly directory: string;
  readonly stateFile: StateFile;
  readonly diskLog: DiskLog;
  readonly endMark: EndMark;
  readonly intactValueFinder: IntactValueFinder;
  readonly commitIndexFiles: CommitIndexFiles;
  /** The snapshot in use. */
  readonly snapshot: SnapshotContent | null;
  readonly valueFiles: ValueFiles;
  readonly replacedFiles: ReplacedFiles;
  readonly dataDirectoryLock: FileLock;
}

/** The storage of a running server. For the order of file writes, see the top of server-storage.ts. */
export class RunningStorage implements Storage {
  readonly fileScrubber: FileScrubber;
  readonly #dependencies: Omit<StorageDependencies, "snapshot">;
  readonly #segmentScrubber: SegmentScrubber;
  readonly #readBackVerifier: ReadBackVerifier;
  #snapshot: (Snapshot & { readonly name: string }) | null;
  /** A snapshot of this server's own state that is fully written, but not yet recorded in the state file. */
  #preparedSnapshot: FinishedSnapshot | null = null;
  /** The snapshot most recently received, or being received, from a leader. */
  #incomingSnapshot: IncomingSnapshotFile | null = null;
  #isPersisting = false;
  #persistCount = 0;
  #closePromise: Promise<void> | null = null;

  constructor({ snapshot, ...parts }: StorageDependencies) {
    const { snapshot: name, segments = [] } = parts.stateFile.current;
    this.#dependencies = parts;
    const onError = (path: string, error: unknown): boolean =>
      parts.valueFiles.markForRepairIfDamaged(path, error);
    this.#segmentScrubber = new SegmentScrubber(parts.fs, onError);
    this.#readBackVerifier = new ReadBackVerifier(parts.fs, onError);
    this.#snapshot =
      snapshot === null || name === null ? null : { ...snapshotMetadataOf(snapshot, segments), name };
    this.fileScrubber = new FileScrubber({
      ...parts,
      fs: parts.fsNotUsingDiskReserve,
      currentCheckpointFile: () =>
        this.#snapshot && {
          path: `${parts.directory}/${this.#snapshot.name}`,
          sizeAndChecksum: this.#snapshot.fileSizeAndChecksum,
        },
    });
    this.fileScrubber.addFileRepairableFromMemory(parts.commitIndexFiles.commitHintFile);
  }

  get snapshotInfo(): SnapshotInfo | null {
    return this.#snapshot?.info ?? null;
  }

  get snapshotFile(): Storage["snapshotFile"] {
    const snapshot = this.#snapshot;
    return snapshot === null
      ? null
      : { size: snapshot.fileSizeAndChecksum.size, hasKeys: snapshot.segments === null };
  }

  get logBytes(): number {
    return this.#dependencies.diskLog.byteLength;
  }

  get replacedFiles(): ReplacedFiles {
    return this.#dependencies.replacedFiles;
  }

  oldestIndexWithinBytesOf(index: LogIndex, maxBytes: number): LogIndex {
    return this.#dependencies.diskLog.oldestIndexWithinBytesOf(index, maxBytes);
  }

  readLog(from: LogIndex, limits: LogReadLimits): Promise<EntriesFromDisk | null> {
    return this.#dependencies.diskLog.read(from, limits);
  }

  writeBufferedSegmentData(segments: SegmentSet): Promise<void> {
    return this.#dependencies.valueFiles.writeBufferedSegmentData(segments);
  }

  flushDirtySegmentPages(minBytes: number): Promise<void> {
    return this.#dependencies.valueFiles.flushDirtySegmentPages(minBytes);
  }

  lookUpCopyOfDamagedValue(name: ValueIdentity): IntactCopyLookupResult {
    return this.#dependencies.intactValueFinder.getCachedOrStartSearch(name);
  }

  async scrubNextChunk(): Promise<boolean> {
    const snapshot = this.#snapshot;
    if (snapshot === null) return true;
    const release = this.#dependencies.valueFiles.retainSegments(snapshot.segmentNumbers);
    return this.#segmentScrubber.verifyNextChunk(this.#segmentFilesOf(snapshot)).finally(release);
  }

  get hasDamagedValues(): boolean {
    return this.#dependencies.valueFiles.hasDamage;
  }

  async continueVerifyingCheckpoint(): Promise<LogIndex | null> {
    const snapshot = this.#snapshot;
    if (snapshot === null) return 0;
    const release = this.#dependencies.valueFiles.retainSegments(snapshot.segmentNumbers);
    const isDone = await this.#readBackVerifier
      .continueVerifying(this.#segmentFilesOf(snapshot))
      .finally(release);
    return isDone ? snapshot.info.position.index : null;
  }

  async persist({ hardState, writes }: PendingDiskWrites): Promise<void> {
    assert(!this.#isPersisting, "one call at a time, and none after one that was rejected");
    this.#isPersisting = true;
    if (hardState !== null) await this.#saveHardState(hardState);
    const { diskLog, endMark, stateFile } = this.#dependencies;
    for (const write of writes) {
      await this.#applyLogWrite(write);
      assert(
        write.kind === "append" ||
          !isLessUpToDate({ index: diskLog.lastIndex, term: diskLog.lastTerm }, endMark.end),
        "the end mark is never ahead of the log (rule P17)",
      );
    }
    assert(
      stateFile.current.log.at(-1) === diskLog.logFiles.at(-1)?.name,
      "the state file lists the file with the newest entries (rule P1)",
    );
    await diskLog.sync();
    endMark.advance({ index: diskLog.lastIndex, term: diskLog.lastTerm });
    this.#spotCheckFilesExist();
    this.#isPersisting = false;
  }

  async saveCommitIndex(
    position: CommitHint,
    coversServed: boolean,
    syncsEndMark: boolean = true,
  ): Promise<void> {
    const { commitIndexFiles, endMark } = this.#dependencies;
    // The commit index can be ahead of the synced log, for example when the server stops on a full disk. Do not record
    // it then, because the next start would report the missing entries as lost.
    if (!isLessUpToDate(endMark.end, position)) await commitIndexFiles.save(position, coversServed);
    if (syncsEndMark) await (coversServed ? endMark.recordCleanStop() : endMark.sync());
  }

  async prepareSnapshot(position: LogPosition, configuration: Configuration): Promise<SnapshotWriter> {
    const { fs, directory, stateFile, valueFiles } = this.#dependencies;
    const { clusterId } = stateFile.current.identity;
    const path = `${directory}/${temporarySnapshotName(position.index)}`;
    const version = clusterVersionAt(stateFile.current.raisedAt, position.index);
    const writer = await SnapshotFileWriter.create(fs, path, {
      clusterId,
      position,
      configuration,
      version,
    });
    const numbers: number[] = [];
    const release = valueFiles.retainSegments(numbers);
    let segments: readonly SegmentInfo[] | null = null;
    return {
      includeSegments: (frozen) => {
        segments = frozen.map(({ info }) => info);
        return valueFiles.writeAndSyncSegments(frozen, numbers);
      },
      append: (section) => writer.append(section),
      finish: async () => {
        await writer.finish();
        const info = snapshotInfoOf(position, writer.sizeAndChecksum, segments ?? []);
        this.#preparedSnapshot = {
          info,
          fileSizeAndChecksum: writer.sizeAndChecksum,
          segments,
          segmentNumbers: numbers,
          path,
          releaseSegments: release,
        };
      },
      abandon: () => writer.abandon().finally(release),
    };
  }

  async receiveSnapshot(info: SnapshotInfo): Promise<IncomingSnapshot> {
    const { directory, stateFile } = this.#dependencies;
    const { clusterId } = stateFile.current.identity;
    const path = `${directory}/${incomingSnapshotName(info.position.index)}`;
    const received = await IncomingSnapshotFile.create({ ...this.#dependencies, clusterId }, path, info);
    this.#incomingSnapshot = received;
    return received;
  }

  async openSnapshot(): Promise<SnapshotSource | null> {
    for (let snapshot = this.#snapshot; snapshot !== null; snapshot = this.#snapshot) {
      try {
        return await this.#openSnapshotStream(snapshot, `${this.#dependencies.directory}/${snapshot.name}`);
      } catch (error) {
        // Retry only if a newer snapshot has replaced this one meanwhile.
        if (this.#snapshot === snapshot) throw error;
      }
    }
    return null;
  }

  async openPreparedSnapshot(): Promise<SnapshotSource | null> {
    const { fs, directory } = this.#dependencies;
    const prepared = this.#preparedSnapshot;
    if (prepared === null) return null;
    // Activating this snapshot renames its file. That may have happened already, so check both paths.
    const renamed = `${directory}/${snapshotName(prepared.info.position.index, this.#snapshot?.name)}`;
    const path = fs.exists(prepared.path) ? prepared.path : renamed;
    try {
      return await this.#openSnapshotStream(prepared, path);
    } catch (error) {
      if (fs.exists(path)) throw error;
      return null;
    }
  }

  async #openSnapshotStream(snapshot: Snapshot, path: string): Promise<SnapshotSource> {
    const { fs, valueFiles } = this.#dependencies;
    const release = valueFiles.retainSegments(snapshot.segmentNumbers);
    try {
      const files = [
        { path, sizeAndChecksum: snapshot.fileSizeAndChecksum },
        ...this.#segmentFilesOf(snapshot),
      ];
      return new SnapshotStream(
        fs,
        snapshot.info,
        await openFileFromOffset(fs, path, 0),
        files,
        release,
        (file, error) => void valueFiles.markForRepairIfDamaged(file, error),
        () => this.fileScrubber.reportCheckpointDamage(path),
      );
    } catch (error) {
      await release();
      throw error;
    }
  }

  async close(keepsValues = false): Promise<void> {
    // Release the files only once, because a shutdown and a failure may both call `close`.
    await this.#dependencies.valueFiles
      .close(keepsValues)
      .finally(() => (this.#closePromise ??= this.#closeFilesAndUnlock()));
  }

  #closeFilesAndUnlock(): Promise<void> {
    const { diskLog, replacedFiles, endMark, dataDirectoryLock } = this.#dependencies;
    return diskLog
      .close()
      .finally(() => replacedFiles.close())
      .finally(() => endMark.close())
      .finally(() => dataDirectoryLock.release());
  }

  #segmentFilesOf({ segments, segmentNumbers }: Snapshot): readonly PathWithSizeAndChecksum[] {
    return (segments ?? []).flatMap((info, at) =>
      SEGMENT_PARTS.map((part) => ({
        path: this.#dependencies.valueFiles.pathOf(segmentNumbers[at] ?? 0, part),
        sizeAndChecksum: info[part],
      })),
    );
  }

  async #saveHardState(next: HardState): Promise<void> {
    const { stateFile, endMark, retryWhileDiskFull } = this.#dependencies;
    const { currentTerm, votedFor, abstainsUntil } = stateFile.current.hardState;
    assert(next.currentTerm >= currentTerm, "currentTerm never falls");
    const keepsVote = next.currentTerm > currentTerm || votedFor === null || next.votedFor === votedFor;
    assert(keepsVote, "a vote never changes within a term");
    const mayAbstain = next.abstainsUntil === null || abstainsUntil !== null;
    assert(mayAbstain, "a server that has voted does not begin to abstain");
    // The server may vote again because its log has caught up. Make the end mark durable first, so that recovery
    // notices if the disk loses those entries.
    if (abstainsUntil !== null && next.abstainsUntil === null) {
      await retryWhileDiskFull(async () => endMark.writeIfStale());
      await endMark.sync();
    }
    await stateFile.save({ hardState: next });
  }

  async #applyLogWrite(write: LogWrite): Promise<void> {
    switch (write.kind) {
      case "append": {
        const { diskLog, stateFile } = this.#dependencies;
        const raisedAt = clusterUpgradeIndexesAfterAppend(stateFile.current.raisedAt, write.entries);
        if (raisedAt !== stateFile.current.raisedAt) await stateFile.save({ raisedAt });
        await diskLog.append(write.entries);
        assert(
          diskLog.lastTerm <= stateFile.current.hardState.currentTerm,
          "currentTerm is saved before its entries",
        );
        return;
      }
      case "truncate":
        assert(
          write.from > (this.snapshotInfo?.position.index ?? 0),
          "entries that a snapshot covers are never replaced (rule R6)",
        );
        await this.#dependencies.endMark.moveBackTo(this.#dependencies.diskLog.positionBefore(write.from));
        return this.#dependencies.diskLog.truncate(write.from);
      case "compact":
        return this.#compact(write.snapshot, write.through);
      case "install":
        return this.#installSnapshot(write.snapshot);
      default:
        unreachable(write);
    }
  }

  async #compact(snapshot: LogPosition, through: LogIndex): Promise<void> {
    const { diskLog, stateFile } = this.#dependencies;
    assert(through <= snapshot.index, "the snapshot covers the entries that are removed");
    assert(snapshot.index <= diskLog.lastIndex, "the log has the last entry that the snapshot covers");
    assert(diskLog.hasPosition(snapshot), "the log continues the snapshot (rule S2)");
    // Sync first, because recovery treats a log that ends before its snapshot as damaged.
    await diskLog.sync();
    await diskLog.compact(through, (names) =>
      this.#activateSnapshot(this.#preparedSnapshot, snapshot, (named, syncName) =>
        stateFile.save({ ...named, log: names }, syncName),
      ),
    );
  }

  async #installSnapshot(snapshot: LogPosition): Promise<void> {
    const { diskLog, stateFile } = this.#dependencies;
    const { content, segmentNumbers, path, releaseSegments, clusterVersion } = requireDefined(
      this.#incomingSnapshot,
      "a snapshot was received",
    );
    const raisedAt = extendClusterUpgradeIndexes(clusterVersion, snapshot.index);
    this.#incomingSnapshot = null;
    // The snapshot replaces a conflicting log. If that log ends after the snapshot's position, first move the end mark
    // back to the snapshot, so that a restart does not report the discarded entries as lost.
    if (isLessUpToDate(snapshot, { index: diskLog.lastIndex, term: diskLog.lastTerm }))
      await this.#dependencies.endMark.moveBackTo(snapshot);
    const received = { ...snapshotMetadataOf(content, segmentNumbers), path, releaseSegments };
    await this.#activateSnapshot(received, snapshot, (named, syncName) =>
      diskLog.resetToSnapshot(snapshot, (names) =>
        stateFile.save({ ...named, log: names, raisedAt }, syncName),
      ),
    );
    this.#dependencies.intactValueFinder.clearCachedMisses();
  }

  /**
   * Makes a finished snapshot the current one: gives it its final name, and calls `save` to record it in the state
   * file. The previous snapshot goes to `replacedFiles`, which decides when to delete it.
   */
  async #activateSnapshot(
    finished: FinishedSnapshot | null,
    position: LogPosition,
    save: (
      named: Pick<StateFileContent, "snapshot" | "segments">,
      syncName: SyncReferencedFilesCallback,
    ) => Promise<void>,
  ): Promise<void> {
    const { fsWaitingForDiskSpace, directory, valueFiles, replacedFiles } = this.#dependencies;
    const { path, releaseSegments, ...snapshot } = requireDefined(
      finished,
      "a snapshot is finished before it is used",
    );
    const { info, segments, segmentNumbers } = snapshot;
    assert(
      info.position.index === position.index && info.position.term === position.term,
      "it is the snapshot that was finished last",
    );
    const previous = this.#snapshot;
    assert(
      position.index >= (previous?.info.position.index ?? 0),
      "a snapshot is not older than the one before it",
    );
    assert(segmentNumbers.length === (segments?.length ?? 0), "each segment has its files (rule G2)");
    assert(valueFiles.isRetained(segmentNumbers), "the segments were protected from deletion (rule G3)");
    const name = snapshotName(position.index, previous?.name);
    assert(name !== previous?.name, "the snapshot in use is not overwritten (rule S1)");
    await renameOver(fsWaitingForDiskSpace, path, `${directory}/${name}`, "neverUsed");
    const syncName: SyncReferencedFilesCallback = () => fsWaitingForDiskSpace.syncDirectory(directory);
    await save({ snapshot: name, segments: segments === null ? undefined : segmentNumbers }, syncName);
    this.#snapshot = { ...snapshot, name };
    if (this.#preparedSnapshot === finished) this.#preparedSnapshot = null;
    valueFiles.noteSegmentsListedInStateFile(segmentNumbers);
    // Releasing the segments deletes the unused ones. Do it in the background, so that log writes do not wait. A failed
    // deletion is retried at the next cleanup.
    void releaseSegments().catch(() => {});
    if (previous === null) return;
    await replacedFiles.add("checkpoint", `${directory}/${previous.name}`, previous.fileSizeAndChecksum.size);
  }

  /**
   * Throws if a file needed for a restart was deleted or moved. Checking a file costs 1.7 µs, so 15 of 16 calls do
   * nothing, and the 16th checks a single file, in rotation.
   *
   * The open log file has a separate check in `AppendableFile.sync`. That check makes the server stop acknowledging
   * writes within 5 ms of an `rm -rf raft_state`.
   */
  #spotCheckFilesExist(): void {
    this.#persistCount += 1;
    if (this.#persistCount % PERSISTS_PER_FILE_EXISTS_CHECK !== 0) return;
    const { fs, directory, stateFile } = this.#dependencies;
    const { snapshot, log } = stateFile.current;
    const names = snapshot === null ? log : [snapshot, ...log];
    const name = names[(this.#persistCount / PERSISTS_PER_FILE_EXISTS_CHECK) % (names.length + 1)];
    const path = name === undefined ? stateFile.path : `${directory}/${name}`;
    if (!fs.exists(path)) {
      throw new RaftKvError("io", `${path} was deleted or moved while the server was running`);
    }
  }
}

function snapshotMetadataOf(
  { info, fileSizeAndChecksum, segmentList }: SnapshotContent,
  numbers: readonly number[],
): Snapshot {
  return {
    info,
    fileSizeAndChecksum,
    segments: segmentList?.segments ?? null,
    segmentNumbers: numbers,
  };
}
