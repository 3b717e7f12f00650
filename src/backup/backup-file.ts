/**
 * Reads backup files. A backup is either a RaftKV snapshot with its segments (snapshot-stream.ts), or an etcd snapshot
 * (etcd-files/import.ts).
 *
 * Backups that etcdctl saved from release 0.1 end with a trailer, which etcdctl requires. The trailer pads the file to
 * a multiple of 512 with 1 to 512 zero bytes, and then adds the SHA-256 of all preceding bytes.
 */
import { createHash } from "node:crypto";
import { loadSegments } from "../engine/storage/snapshot/checkpoint-loading.ts";
import { BoltReader, isBoltFile } from "../etcd-files/bbolt/reader.ts";
import { checkSnapshotHash, importDatabase, type ImportProgressCallback } from "../etcd-files/import.ts";
import { mergeRaftkvBucket } from "../etcd-files/raftkv-bucket.ts";
import { closeOnError, type FileSystem } from "../engine/storage/fs/file-system.ts";
import { isFormat1Snapshot, readFormat1Snapshot } from "../engine/storage/legacy/format1-snapshot.ts";
import { corruptFileError } from "../engine/storage/refusal.ts";
import {
  readFileInChunks,
  loadSnapshot,
  SnapshotEndDetector,
} from "../engine/storage/snapshot/snapshot-file.ts";
import type { SnapshotContent } from "../engine/storage/storage.ts";
import {
  openFileFromOffset,
  SEGMENT_CHUNK_BYTES,
  backingFileReaderOf,
  verifyFileChecksum,
  type OpenFileWithOffset,
} from "../engine/storage/values/segment-reading.ts";

const TRAILER_ALIGNMENT_BYTES = 512;
const NOT_A_SNAPSHOT_MESSAGE = "this is not a snapshot of RaftKV or etcd, or it is damaged";

/** An open backup. Its values stay in the file and are read on demand. */
export interface Backup extends SnapshotContent, AsyncDisposable {
  /** Set if the file has the format of etcd. */
  readonly hasEtcdFormat?: true;
}

/** Opens and verifies a backup in RaftKV's or etcd's format. Rejects with the same errors as `readSnapshotFile`. */
export async function readBackupFile(
  fs: FileSystem,
  path: string,
  progress: ImportProgressCallback = () => {},
): Promise<Backup> {
  const ofEtcd = await readEtcdSnapshot(fs, path, progress);
  if (ofEtcd !== null) return ofEtcd;
  if (await isFormat1Snapshot(fs, path)) {
    return { ...(await readFormat1Snapshot(fs, path)).content, [Symbol.asyncDispose]: async () => {} };
  }
  const content = await readBackupCheckpoint(fs, path);
  const whole = await openFileFromOffset(fs, path, content.info.totalBytes);
  return closeOnError(whole.file, async () => {
    await loadSegmentsFrom(whole, content);
    if (whole.file.size > content.info.totalBytes) await verifySha256Trailer(whole, content.info.totalBytes);
    // The file was only read, so a failure to close it loses nothing.
    return { ...content, [Symbol.asyncDispose]: () => whole.file.close().catch(() => {}) };
  });
}

/** Reads only the checkpoint at the start of a RaftKV backup file. The keys and values in its segments are not loaded. */
export function readBackupCheckpoint(fs: FileSystem, path: string): Promise<SnapshotContent> {
  return loadSnapshot(path, takeChunksUntilCheckpointEnd(path, readFileInChunks(fs, path)));
}

/** Reads a snapshot in etcd's format. Resolves to null if the file has another format or is missing. */
async function readEtcdSnapshot(
  fs: FileSystem,
  path: string,
  progress: ImportProgressCallback,
): Promise<Backup | null> {
  const file = await fs.openRead(path);
  if (file === null) return null;
  return closeOnError(file, async () => {
    if (!isBoltFile(file)) return file.close().then(() => null);
    const bolt = new BoltReader(path, file);
    await checkSnapshotHash(bolt, progress);
    return {
      ...(await mergeRaftkvBucket(bolt, importDatabase(bolt, progress))),
      hasEtcdFormat: true,
      [Symbol.asyncDispose]: () => file.close().catch(() => {}),
    };
  });
}

/**
 * Yields the checkpoint at the start of a backup. Unlike the rest of the file, the checkpoint is text. So a zero byte
 * before the checkpoint's end proves that the file is not a valid backup.
 */
async function* takeChunksUntilCheckpointEnd(
  path: string,
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<Uint8Array> {
  const end = new SnapshotEndDetector();
  for await (const chunk of chunks) {
    const text = chunk.subarray(0, end.consumeAndCountSnapshotBytes(chunk));
    const zero = text.indexOf(0);
    yield zero === -1 ? text : text.subarray(0, zero);
    if (zero !== -1) throw corruptFileError(path, null, NOT_A_SNAPSHOT_MESSAGE);
    if (end.hasReachedEnd) return;
  }
}

function loadSegmentsFrom(whole: OpenFileWithOffset, content: SnapshotContent): Promise<void> {
  let start = content.fileSizeAndChecksum.size;
  return loadSegments(content, {
    closesKeysFilesAfterLoad: false,
    openKeysFile: async () => ({ ...whole, startOffset: start }),
    async openValuesFile(info) {
      const values = { ...whole, startOffset: start + info.keys.size };
      await verifyFileChecksum(values, info.values);
      start = values.startOffset + info.values.size;
      return backingFileReaderOf(values);
    },
  });
}

async function verifySha256Trailer({ path, file }: OpenFileWithOffset, snapshotBytes: number): Promise<void> {
  const hash = createHash("sha256");
  for (let at = 0; at < snapshotBytes; at += SEGMENT_CHUNK_BYTES) {
    hash.update(await file.read(at, Math.min(SEGMENT_CHUNK_BYTES, snapshotBytes - at)));
  }
  const padding = Buffer.alloc(TRAILER_ALIGNMENT_BYTES - (snapshotBytes % TRAILER_ALIGNMENT_BYTES));
  const expected = Buffer.concat([padding, hash.update(padding).digest()]);
  if (!expected.equals(await file.read(snapshotBytes, 2 * TRAILER_ALIGNMENT_BYTES))) {
    throw corruptFileError(path, snapshotBytes, NOT_A_SNAPSHOT_MESSAGE);
  }
}
