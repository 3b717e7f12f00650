/**
 * Reads the current keys of a downloaded snapshot in key order, using little memory: the records are sorted in a
 * temporary file. By contrast, `readBackupFile` builds the same in-memory index as a member.
 */
import { crc32 } from "node:zlib";
import type { ByteString } from "../base/byte-string.ts";
import { isInRange, type KeyRange } from "../engine/kv/key-range.ts";
import type { LeaseId } from "../engine/kv/key-version.ts";
import { FULL_KEY_RANGE } from "../engine/kv/store/revision-store.ts";
import type { SegmentInfo } from "../engine/kv/store/value-segment.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import { isFormat1Snapshot } from "../engine/storage/legacy/format1-snapshot.ts";
import type { SnapshotContent } from "../engine/storage/storage.ts";
import {
  verifiedChunks,
  openFileFromOffset,
  backingFileReaderOf,
  type OpenFileWithOffset,
} from "../engine/storage/values/segment-reading.ts";
import { readBackupCheckpoint, readBackupFile } from "./backup-file.ts";
import { SpillFile } from "./batch-file.ts";
import { collectGarbageIfDue } from "./garbage.ts";
import { sortKeepingLastDuplicate } from "./key-order.ts";
import { isDeadRecord, parseSegmentKeysFile } from "../engine/storage/rebuild/key-records.ts";

export interface LiveKeyInSnapshot {
  readonly key: ByteString;
  readonly lease: LeaseId;
  /** The value, read lazily from the file. Access can throw RaftKvError "corruption" or "io". */
  readonly value: ByteString;
}

export interface SnapshotKeyReader extends AsyncDisposable {
  /** The snapshot's state, including its leases. It does not always contain the keys, so read them with `pages`. */
  readonly snapshotMetadata: SnapshotContent;
  /** Yields the keys of `range` in sorted pages. Rejects with RaftKvError. */
  pages(range: KeyRange): AsyncIterable<Iterable<LiveKeyInSnapshot>> | Iterable<Iterable<LiveKeyInSnapshot>>;
}

/** The location of one version of a key's value in the snapshot file. */
interface ValueLocation {
  readonly key: ByteString;
  readonly lease: LeaseId;
  /** The value's file offset; null if the version is a deletion. */
  readonly offset: number | null;
  readonly length: number;
  readonly checksum: number;
}

const CHUNK_BYTES_FOR_READING_KEYS = 64 * 1024;

/**
 * Opens a snapshot file for reading its current keys. To sort the keys, the reader uses a temporary file in
 * `directory`. Rejects like `readBackupFile`.
 */
export async function openSnapshotKeyReader(
  fs: FileSystem,
  path: string,
  directory: string,
): Promise<SnapshotKeyReader> {
  const content = (await isFormat1Snapshot(fs, path)) ? null : await readBackupCheckpoint(fs, path);
  if (content === null || content.segmentList === null) return openWithInMemoryIndex(fs, path);
  const { segments } = content.segmentList;
  const whole = await openFileFromOffset(fs, path, content.info.totalBytes);
  return {
    snapshotMetadata: content,
    async *pages(range) {
      const all = readValueLocations(
        { ...whole, startOffset: content.fileSizeAndChecksum.size },
        segments,
        range,
      );
      let isSorted = false;
      try {
        await using file = await SpillFile.create<ValueLocation>(directory);
        for await (const page of sortKeepingLastDuplicate(all, file)) {
          isSorted = true;
          yield liveKeysAtLocations(whole, page);
        }
      } catch (error) {
        if (isSorted || !(error instanceof Error && "syscall" in error)) throw error;
        // The temporary directory is full or read-only, so fall back to an in-memory index.
        await using indexed = await openWithInMemoryIndex(fs, path);
        yield* indexed.pages(range);
      }
    },
    // The file was only read, so a failure to close it loses nothing.
    [Symbol.asyncDispose]: () => whole.file.close().catch(() => {}),
  };
}

/** Counts the keys without reading values. Rejects with RaftKvError. */
export async function countLiveKeys(keys: SnapshotKeyReader): Promise<number> {
  let count = 0;
  for await (const page of keys.pages(FULL_KEY_RANGE)) for (const _ of page) count += 1;
  return count;
}

/**
 * Loads a snapshot with a full in-memory index. This is the only way to read snapshots from early releases, which have
 * no segments.
 */
async function openWithInMemoryIndex(fs: FileSystem, path: string): Promise<SnapshotKeyReader> {
  const backup = await readBackupFile(fs, path);
  const { store } = backup.state;
  return {
    snapshotMetadata: backup,
    pages: (range) => [store.versionsAt(range, store.revision).filter((version) => version !== null)],
    [Symbol.asyncDispose]: () => backup[Symbol.asyncDispose](),
  };
}

/** Yields the file location of each version of the keys in `range`. The versions of a key come in revision order. */
async function* readValueLocations(
  first: OpenFileWithOffset,
  segments: readonly SegmentInfo[],
  range: KeyRange,
): AsyncGenerator<readonly ValueLocation[]> {
  // Each segment is its keys file, followed by its values file.
  let { startOffset } = first;
  for (const info of segments) {
    const chunks = verifiedChunks({ ...first, startOffset }, info.keys, CHUNK_BYTES_FOR_READING_KEYS);
    let offset = startOffset + info.keys.size;
    let record = 0;
    for await (const records of parseSegmentKeysFile(first.path, chunks)) {
      const page: ValueLocation[] = [];
      for (const { header, key } of records) {
        const { lease, version, valueLength: length, valueChecksum: checksum } = header;
        // Records without a key hold timestamps, or changes that a standby has not applied yet, so they are skipped.
        if (key !== "" && !isDeadRecord(info, record) && isInRange(key, range))
          page.push({ key, lease, offset: version === 0 ? null : offset, length, checksum });
        record += 1;
        offset += length;
      }
      yield page;
      collectGarbageIfDue(CHUNK_BYTES_FOR_READING_KEYS);
    }
    startOffset += info.keys.size + info.values.size;
  }
}

function* liveKeysAtLocations(
  whole: OpenFileWithOffset,
  locations: readonly ValueLocation[],
): Generator<LiveKeyInSnapshot> {
  const file = backingFileReaderOf(whole);
  for (const { key, lease, offset, length, checksum } of locations) {
    if (offset === null) continue;
    yield {
      key,
      lease,
      get value(): ByteString {
        const bytes = Buffer.allocUnsafe(length);
        if (length > 0) file.readInto(bytes, 0, length, offset);
        if (crc32(bytes) !== checksum) file.throwCorruption(offset);
        return bytes.toString("latin1");
      },
    };
  }
}
