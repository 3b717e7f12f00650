/**
 * Makes a backup (backup-file.ts) from the files of a stopped server. The backup includes the writes of all its log
 * entries. The server's directory is not changed.
 */
import { crc32 } from "node:zlib";
import { freezeState, type KvState } from "../../kv/state/kv-state.ts";
import type { PointInTimeSegment } from "../../kv/store/frozen-store.ts";
import { SEGMENT_PARTS, type SegmentPart } from "../../kv/store/value-segment.ts";
import type { MemberId } from "../../raft/entry.ts";
import type { LogPosition } from "../../raft/snapshot-position.ts";
import { closeSegments } from "./checkpoint-loading.ts";
import { closeOnError, type FileSystem, type FileLock } from "../fs/file-system.ts";
import { unusableFileError } from "../refusal.ts";
import { verifiedChunks, openFileFromOffset, SEGMENT_CHUNK_BYTES } from "../values/segment-reading.ts";
import { serverPaths, segmentFileName } from "../server-files.ts";
import { encodeSnapshotTrailer, encodeSection, encodeSnapshotHeader } from "./snapshot-file.ts";
import { applyWholeLog, readStoppedServerFiles, type StoppedServerData } from "../recovery/stopped-server.ts";

export interface BackupOfStoppedServer extends AsyncDisposable {
  readonly clusterId: string;
  readonly position: LogPosition;
  readonly keyCount: number;
  /** Describes the entries that are missing from the end of the log, or null if none are. */
  readonly lostLogTailMessage: string | null;
  /** Why the state file was not used; null if it was. */
  readonly stateFileDamage: string | null;
  /** Yields the bytes of the backup. Throws RaftKvError "corruption" at a damaged segment. */
  chunks(): AsyncGenerator<Uint8Array>;
}

/**
 * Opens a stopped server's files for a backup. Rejects like readStoppedServerFiles, and with RaftKvError
 * "failedPrecondition" if the server is running or has no data yet.
 */
export async function openStoppedServerForBackup(
  fs: FileSystem,
  stateDir: string,
  id: MemberId,
): Promise<BackupOfStoppedServer> {
  const lock = await lockIfPossible(fs, stateDir, id);
  const server = await closeOnError({ close: () => lock.release() }, () =>
    readStoppedServerFiles(fs, stateDir, id),
  );
  const close = (): Promise<void> => closeSegments(server.segments).finally(() => lock.release());
  return closeOnError({ close }, async () => {
    if (server.lastPosition.index === 0)
      throw unusableFileError(server.paths.stateFile, `server ${id} has no data yet`);
    const { state } = await applyWholeLog(fs, server);
    // A backup must be complete. Only --force-new-cluster accepts a lost value.
    const [lost] = state.store.segments.damagedValues.unrepaired.values();
    if (lost !== undefined) throw lost;
    return {
      clusterId: server.identity.clusterId,
      position: server.lastPosition,
      keyCount: state.store.keyCount,
      lostLogTailMessage: server.lostLogTailMessage,
      stateFileDamage: server.stateFileDamage,
      chunks: () => encodeBackupChunks(fs, server, state),
      [Symbol.asyncDispose]: close,
    };
  });
}

/**
 * Takes the server's lock. Proceeds without it if the lock file is missing or read-only, as in a copy of the directory,
 * because no server can be running there.
 */
async function lockIfPossible(fs: FileSystem, stateDir: string, id: MemberId): Promise<FileLock> {
  const files = serverPaths(stateDir, id);
  const none: FileLock = { release: async () => {} };
  const lock = fs.exists(files.lockFile) ? await fs.lock(files.lockFile).catch(() => none) : none;
  if (lock !== null) return lock;
  throw unusableFileError(
    files.directory,
    `server ${id} is running: stop it, or use --address instead of --data-dir`,
  );
}

async function* encodeBackupChunks(
  fs: FileSystem,
  server: StoppedServerData,
  state: KvState,
): AsyncGenerator<Uint8Array> {
  const { clusterId, serverId: id } = server.identity;
  const header = encodeSnapshotHeader({
    clusterId,
    position: server.lastPosition,
    // If the server has no configuration, any member list will do, because a restore replaces it.
    configuration: server.configurationsNewestFirst[0] ?? [{ id, address: "", voter: true }],
    version: state.clusterInfo.version,
  });
  const frozen = freezeState(state);
  try {
    let [sections, checksum] = [0, crc32(header)];
    yield header;
    for (const section of frozen.sections()) {
      const line = encodeSection(section);
      [sections, checksum] = [sections + 1, crc32(line, checksum)];
      yield line;
    }
    yield encodeSnapshotTrailer(sections, checksum);
    for (const segment of frozen.segments ?? []) {
      for (const part of SEGMENT_PARTS) yield* segmentChunks(fs, server, segment, part);
    }
  } finally {
    frozen.release();
  }
}

/**
 * Yields the keys or the values of a segment in chunks. A segment of the checkpoint is read from its file. A segment
 * created by replaying the log exists only in memory.
 */
async function* segmentChunks(
  fs: FileSystem,
  { paths, segments }: StoppedServerData,
  { segment, info }: PointInTimeSegment,
  part: SegmentPart,
): AsyncGenerator<Uint8Array> {
  const { size } = info[part];
  const filed = segments.find((each) => each.segment === segment);
  if (filed !== undefined) {
    const source = await openFileFromOffset(
      fs,
      `${paths.directory}/${segmentFileName(filed.fileNumber, part)}`,
      size,
    );
    try {
      return yield* verifiedChunks(source, info[part], SEGMENT_CHUNK_BYTES);
    } finally {
      await source.file.close();
    }
  }
  for (let offset = 0; offset < size; offset += SEGMENT_CHUNK_BYTES) {
    const chunk = Buffer.allocUnsafe(Math.min(SEGMENT_CHUNK_BYTES, size - offset));
    segment[part].readInto(chunk, 0, chunk.length, offset);
    yield chunk;
  }
}
