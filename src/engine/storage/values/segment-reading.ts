/** Reads value segments (kv/store/value-segment.ts), either from their own files or from their copies inside a backup file. */
import { crc32 } from "node:zlib";
import { RaftKvError } from "../../../base/errors.ts";
import type { RevisionStore } from "../../kv/store/revision-store.ts";
import { SegmentLoader } from "../../kv/store/segment-loader.ts";
import type { BackingFileReader } from "../../kv/store/spool.ts";
import type { SizeAndChecksum, SegmentInfo, KeyValueSegment } from "../../kv/store/value-segment.ts";
import type { Revision } from "../../kv/key-version.ts";
import type { FileSystem, ReadableFile } from "../fs/file-system.ts";
import { corruptFileError, missingFileError } from "../refusal.ts";
import { ValueReadIoError } from "../../kv/damaged-values.ts";

/** Keys files are loaded in chunks of this size, which take a few milliseconds each. */
const KEYS_CHUNK_BYTES = 128 * 1024;
export const SEGMENT_CHUNK_BYTES = 1024 * 1024;

/** An open file, and the offset `startOffset` at which the data to read begins. */
export interface OpenFileWithOffset {
  readonly path: string;
  readonly file: ReadableFile;
  readonly startOffset: number;
}

/**
 * Opens a file for reading. With `staysOnDisk`, the caller promises not to move or remove the file (see `openRead`).
 * Rejects with RaftKvError "corruption" if the file is missing or shorter than `size`.
 */
export async function openFileFromOffset(
  fs: FileSystem,
  path: string,
  size: number,
  staysOnDisk = false,
): Promise<OpenFileWithOffset> {
  const file = await fs.openRead(path, staysOnDisk);
  if (file === null) throw missingFileError(path);
  if (file.size >= size) return { path, file, startOffset: 0 };
  await file.close();
  throw corruptFileError(path, file.size, `the file is cut short: the checkpoint names ${size} bytes`);
}

/** Verifies a file's size and checksum incrementally. */
export class ChecksumVerifier {
  readonly #path: string;
  readonly #expectedSizeAndChecksum: SizeAndChecksum;
  #consumedBytes = 0;
  #runningChecksum = 0;

  constructor(path: string, sum: SizeAndChecksum) {
    this.#path = path;
    this.#expectedSizeAndChecksum = sum;
  }

  get consumedBytes(): number {
    return this.#consumedBytes;
  }

  get remainingBytes(): number {
    return this.#expectedSizeAndChecksum.size - this.#consumedBytes;
  }

  /** Adds the next chunk. Throws RaftKvError "corruption" if the file ends early, or if the final checksum is wrong. */
  addChunk(bytes: Uint8Array): void {
    if (bytes.length === 0 && this.remainingBytes > 0)
      throw corruptFileError(this.#path, null, "the file is cut short");
    this.#consumedBytes += bytes.length;
    this.#runningChecksum = crc32(bytes, this.#runningChecksum);
    if (this.remainingBytes === 0 && this.#runningChecksum !== this.#expectedSizeAndChecksum.checksum) {
      throw corruptFileError(this.#path, null, "the checksum does not match");
    }
  }
}

/** Yields `sum.size` bytes from `startOffset` on, in chunks. Throws RaftKvError "corruption" if they do not match `sum`. */
export async function* verifiedChunks(
  { path, file, startOffset }: OpenFileWithOffset,
  sum: SizeAndChecksum,
  maxBytes: number,
): AsyncGenerator<Buffer> {
  for (const check = new ChecksumVerifier(path, sum); check.remainingBytes > 0;) {
    const chunk = await file.read(
      startOffset + check.consumedBytes,
      Math.min(maxBytes, check.remainingBytes),
    );
    check.addChunk(chunk);
    yield Buffer.from(chunk.buffer, chunk.byteOffset, chunk.length);
  }
}

/** Reads a file part, and rejects with RaftKvError "corruption" if it does not match `sum`. */
export async function verifyFileChecksum(part: OpenFileWithOffset, sum: SizeAndChecksum): Promise<void> {
  for await (const _ of verifiedChunks(part, sum, SEGMENT_CHUNK_BYTES));
}

/**
 * Loads a segment's keys into the store. The returned segment has no files to read from yet: the caller sets its
 * `keys.file` and `values.file`. Rejects with RaftKvError.
 */
export async function loadSegment(
  store: RevisionStore,
  info: SegmentInfo,
  historyStart: Revision,
  keys: OpenFileWithOffset,
): Promise<KeyValueSegment> {
  const loader = new SegmentLoader(store, info, historyStart);
  let rest: Buffer = Buffer.alloc(0);
  for await (const chunk of verifiedChunks(keys, info.keys, KEYS_CHUNK_BYTES)) {
    const bytes = rest.length === 0 ? chunk : Buffer.concat([rest, chunk]);
    rest = bytes.subarray(loadWholeRecordsAndCountBytes(loader, bytes, keys));
  }
  return finishSegmentLoad(loader, rest.length, keys);
}

/**
 * Reads segments synchronously, for a process that is not serving yet. Reuses one buffer, to avoid page faults and
 * garbage collection.
 */
export class BlockingSegmentReader {
  #buffer = Buffer.allocUnsafe(KEYS_CHUNK_BYTES);

  /** Loads a segment's keys: the synchronous form of `loadSegment`. */
  load(loader: SegmentLoader, keys: OpenFileWithOffset, sum: SizeAndChecksum): KeyValueSegment {
    let restBytes = 0;
    for (const check = new ChecksumVerifier(keys.path, sum); check.remainingBytes > 0;) {
      if (restBytes === this.#buffer.length) this.#buffer = Buffer.concat([this.#buffer], 2 * restBytes);
      const end = this.#fillBuffer(keys, check, restBytes);
      restBytes = this.#buffer.copy(
        this.#buffer,
        0,
        loadWholeRecordsAndCountBytes(loader, this.#buffer.subarray(0, end), keys),
        end,
      );
    }
    return finishSegmentLoad(loader, restBytes, keys);
  }

  /** Verifies a checksum: the synchronous form of `verifyFileChecksum`. */
  verify(part: OpenFileWithOffset, sum: SizeAndChecksum): void {
    for (const check = new ChecksumVerifier(part.path, sum); check.remainingBytes > 0;)
      this.#fillBuffer(part, check, 0);
  }

  /** Reads the file's next bytes into the buffer, starting at buffer offset `at`. Returns the buffer offset at which they end. */
  #fillBuffer({ file, startOffset }: OpenFileWithOffset, check: ChecksumVerifier, at: number): number {
    const buffer = this.#buffer;
    const end =
      at +
      file.readInto(
        buffer,
        at,
        Math.min(buffer.length - at, check.remainingBytes),
        startOffset + check.consumedBytes,
      );
    check.addChunk(buffer.subarray(at, end));
    return end;
  }
}

/** Loads the complete records in `bytes`. Returns how many bytes they take. */
function loadWholeRecordsAndCountBytes(
  loader: SegmentLoader,
  bytes: Buffer,
  keys: OpenFileWithOffset,
): number {
  const used = loader.consumeKeysFileBytes(bytes);
  if (used === null) throw segmentMismatchError(keys);
  return used;
}

function finishSegmentLoad(
  loader: SegmentLoader,
  restBytes: number,
  keys: OpenFileWithOffset,
): KeyValueSegment {
  if (restBytes > 0 || !loader.isComplete) throw segmentMismatchError(keys);
  return loader.segment;
}

function segmentMismatchError({ path }: OpenFileWithOffset): RaftKvError {
  return corruptFileError(path, null, "the records of a segment do not fit its checkpoint");
}

export function backingFileReaderOf({ path, file, startOffset }: OpenFileWithOffset): BackingFileReader {
  return {
    readInto(target, at, length, offset) {
      let count: number;
      try {
        count = file.readInto(target, at, length, startOffset + offset);
      } catch (error) {
        if (!(error instanceof RaftKvError)) throw error;
        throw new ValueReadIoError(`${path}: byte ${startOffset + offset}: ${error.message}`);
      }
      if (count < length) throw corruptFileError(path, startOffset + offset + count, "the file is cut short");
    },
    throwCorruption(offset) {
      throw corruptFileError(path, startOffset + offset, "a value is damaged");
    },
  };
}
