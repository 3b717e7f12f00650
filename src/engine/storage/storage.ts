import { MAX_SUPPORTED_CLUSTER_VERSION } from "../kv/cluster-version.ts";
import type { KvState } from "../kv/state/kv-state.ts";
import type { Configuration } from "../raft/configuration.ts";
import type { LogReadLimits, EntriesFromDisk, PendingDiskWrites } from "../raft/batch.ts";
import type { LogIndex } from "../raft/entry.ts";
import type { SavedLog } from "../raft/persistent-state.ts";
import type { HardState } from "../raft/hard-state.ts";
import type { LineageSample } from "../kv/state/lineage.ts";
import type { LogPosition } from "../raft/snapshot-position.ts";
import type { PointInTimeSegment } from "../kv/store/frozen-store.ts";
import type { SegmentManifest } from "../kv/store/segment-loader.ts";
import type { SegmentSet } from "../kv/store/segment-set.ts";
import type { SizeAndChecksum } from "../kv/store/value-segment.ts";
import type { FileScrubber } from "./file-scrubber.ts";
import type { ReplacedFiles } from "./retention/replaced-files.ts";
import { type InheritedEtcdIds, NO_INHERITED_ETCD_IDS } from "./member-ids.ts";
import type { ValueIdentity, IntactCopyLookupResult } from "../kv/damaged-values.ts";
import type { ServerIdentity } from "./identity.ts";
import type { SnapshotInfo, SnapshotSource } from "./snapshot/snapshot-stream.ts";
import type { UpgradeStart } from "./state-file.ts";

/** The identity fields of a new cluster whose first members all run this release. */
export const NEW_CLUSTER_IDENTITY_DEFAULTS: Pick<ServerIdentity, "longIds" | "firstVersion"> = {
  longIds: NO_INHERITED_ETCD_IDS,
  firstVersion: MAX_SUPPORTED_CLUSTER_VERSION,
};

/** Returns the identity fields that all members of a cluster share. A joining member copies them from an existing member. */
export function clusterWideIdentityFields({
  longIds,
  firstVersion,
}: {
  readonly longIds?: InheritedEtcdIds | null | undefined;
  readonly firstVersion?: number | undefined;
}): Pick<ServerIdentity, "longIds" | "firstVersion"> {
  return { ...(longIds ? { longIds } : {}), ...(firstVersion ? { firstVersion } : {}) };
}

/** What a server finds in its files when it starts. */
export interface RecoveredStorage {
  readonly identity: ServerIdentity;
  readonly hardState: HardState;
  /** The snapshot in use; null if the log starts from an empty state. */
  readonly snapshot: SnapshotContent | null;
  readonly log: SavedLog;
  readonly upgrade?: UpgradeStart;
  /** The commit index stored by `saveCommitIndex`; absent unless the log has that entry. */
  readonly committed?: { readonly index: LogIndex; readonly coversServed: boolean };
  /** One message for each repair made during recovery, such as the truncation of a torn write. */
  readonly descriptionsOfRepairs: readonly string[];
}

/** A snapshot that was read and checked. */
export interface SnapshotContent {
  readonly clusterId: string;
  readonly info: SnapshotInfo;
  /** The membership at the snapshot's position. */
  readonly configuration: Configuration;
  /** The state machine's state. Its store is incomplete until the segments are loaded. */
  readonly state: KvState;
  /** The snapshot's segments; null if the keys are in the snapshot file itself. */
  readonly segmentList: SegmentManifest | null;
  /** The size and checksum of the snapshot file, without the segments. */
  readonly fileSizeAndChecksum: SizeAndChecksum;
}

/** The files of a running server. Calls to `persist` must not overlap each other, but may overlap the snapshot methods. */
export interface Storage {
  /**
   * Makes the term and the vote durable, and then the log changes, in order. Waits while the disk is full. Rejects with
   * RaftKvError "io" for any other disk failure. The disk's content is then unknown, so the process must exit without
   * acknowledging anything.
   *
   * Two kinds of log change also replace the snapshot in use. "compact" switches to the snapshot from the last
   * `prepareSnapshot`, and "install" switches to the snapshot from the last `receiveSnapshot`.
   */
  persist(persist: PendingDiskWrites): Promise<void>;
  /**
   * Stores the commit index for the next start, unless the disk is full. Set `coversServed` at a clean stop if no
   * client has seen a state newer than `position`. Unless `syncsEndMark` is false, also syncs the end mark, which is
   * the file that records how far the log was synced.
   *
   * Calls must not overlap each other, but may overlap `persist`. Rejects with the same errors as `persist`.
   */
  saveCommitIndex(position: CommitHint, coversServed: boolean, syncsEndMark?: boolean): Promise<void>;
  /** The snapshot in use; null if there is none. */
  readonly snapshotInfo: SnapshotInfo | null;
  /** The current snapshot file's size, and whether the keys are in it rather than in segments. */
  readonly snapshotFile: { readonly size: number; readonly hasKeys: boolean } | null;
  /** The approximate size of the log files, including any compacted entries that they still contain. */
  readonly logBytes: number;
  /** Returns the lowest log index such that the entries from there through `index` take at most `maxBytes` on disk. */
  oldestIndexWithinBytesOf(index: LogIndex, maxBytes: number): LogIndex;
  /**
   * Reads durable entries from the log, including older log files that are still held after a checkpoint. Resolves to
   * null if the entries are damaged, or if no file has entry `from`. Rejects with RaftKvError "diskFull" if there is no
   * free file descriptor: that code covers a lack of descriptors as well as a lack of space.
   */
  readLog(from: LogIndex, limits: LogReadLimits): Promise<EntriesFromDisk | null>;
  /** The files that a checkpoint has replaced, and that are not deleted yet. Absent if the storage keeps no such files. */
  readonly replacedFiles?: ReplacedFiles | undefined;
  /**
   * Writes buffered segment data and closes unused files, without a sync. Call it when `segments.hasPendingIo` is true.
   * Rejects with the same errors as the methods of `SnapshotWriter`.
   */
  writeBufferedSegmentData(segments: SegmentSet): Promise<void>;
  /**
   * Syncs each segment file that has at least `minBytes` of unsynced data. `minBytes` must be positive. Without these
   * early syncs, the next checkpoint would flush all the data at once, and delay the log's fsyncs. Rejects like
   * `persist`.
   */
  flushDirtySegmentPages(minBytes: number): Promise<void>;
  /** Looks for a copy of a damaged value in the log and the set-aside files. Returns "unknown" while the search runs. */
  lookUpCopyOfDamagedValue(name: ValueIdentity): IntactCopyLookupResult;
  /** Checks the next chunk of the value segments. Resolves to whether it was the last. Rejects with RaftKvError. */
  scrubNextChunk(): Promise<boolean>;
  /** Whether any segment of the store or of the current checkpoint is damaged. */
  readonly hasDamagedValues: boolean;
  /**
   * Reads back and verifies the next chunk of segment data that this process has not verified yet. Resolves to the
   * current checkpoint's log index if all of the checkpoint's data is now verified, and otherwise to null. Rejects with
   * RaftKvError.
   */
  continueVerifyingCheckpoint(): Promise<LogIndex | null>;
  /** Scrubs the files other than segments. Absent if the storage has no files. */
  readonly fileScrubber?: FileScrubber | undefined;
  /**
   * Begins a snapshot of this server's own state. Only one may be in progress. It becomes the snapshot in use when
   * `persist` is called with a log change of kind "compact".
   */
  prepareSnapshot(position: LogPosition, configuration: Configuration): Promise<SnapshotWriter>;
  /**
   * Begins to receive a leader's snapshot. Only one may be in progress. It takes effect when `persist` gets an
   * "install" write.
   */
  receiveSnapshot(info: SnapshotInfo): Promise<IncomingSnapshot>;
  /** Opens the snapshot in use; null if there is none. It stays readable until it is closed. */
  openSnapshot(): Promise<SnapshotSource | null>;
  /**
   * Opens the snapshot from `prepareSnapshot` after it is completely written, and before `persist` makes it the current
   * snapshot. Resolves to null at any other time.
   */
  openPreparedSnapshot(): Promise<SnapshotSource | null>;
  /** Closes the files. With `keepsValues`, values stay readable until the process ends, for in-flight requests. */
  close(keepsValues?: boolean): Promise<void>;
}

/**
 * A snapshot that is being written. Its methods reject with RaftKvError. If the code is "diskFull", the caller must
 * abandon the snapshot. If the code is "io", the process must exit.
 */
export interface SnapshotWriter {
  /**
   * Writes and syncs the segment files that the snapshot refers to. `segments` comes from a point-in-time view of the
   * store (`FrozenState`). Call this method before that view is released, and before `finish`.
   */
  includeSegments(segments: readonly PointInTimeSegment[]): Promise<void>;
  /** Appends one serialized section of the KvState. Sections must come in the order that kv-state.ts defines. */
  append(section: string): Promise<void>;
  /** Completes the file and makes it durable. */
  finish(): Promise<void>;
  /** Deletes the file, finished or not, unless it has become the server's current snapshot. */
  abandon(): Promise<void>;
}

/** A snapshot that is being received. Errors must be handled like those of a SnapshotWriter. */
export interface IncomingSnapshot {
  readonly info: SnapshotInfo;
  /** The offset in the snapshot stream of the next byte to receive. It jumps over segments that this server already has. */
  readonly nextOffset: number;
  /** Appends the next bytes of the file. */
  append(data: Uint8Array): Promise<void>;
  /**
   * Makes the file durable, verifies every checksum and reads the content. Rejects with RaftKvError "corruption" or
   * "failedPrecondition" if the file does not match `info`. After a rejection, the caller must call `abandon`.
   */
  finish(): Promise<SnapshotContent>;
  /** Deletes the file, finished or not, unless it is in use. */
  abandon(): Promise<void>;
}

/** Returns whether two snapshot files have the same content. */
export function isSameSnapshot(a: SnapshotInfo, b: SnapshotInfo): boolean {
  return (
    a.position.index === b.position.index &&
    a.position.term === b.position.term &&
    a.totalBytes === b.totalBytes &&
    a.checksum === b.checksum
  );
}

/** The position of a committed entry. */
export interface CommitHint extends LogPosition {
  /** An applied index, with the checksum of the last lineage sample up to there. Release 0.8 does not write it. */
  readonly lineage?: LineageSample | undefined;
}
