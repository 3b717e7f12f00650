/**
 * Streams a snapshot to a follower or a backup: the snapshot file (snapshot-file.ts), then the keys and values of each
 * segment, up to the sizes that the snapshot records.
 */
import { requireDefined } from "../../../base/assert.ts";
import { combineCrc32 } from "../../../base/crc/crc-combine.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { SEGMENT_PARTS, type SizeAndChecksum, type SegmentInfo } from "../../kv/store/value-segment.ts";
import type { LogPosition } from "../../raft/snapshot-position.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { openFileFromOffset, ChecksumVerifier, type OpenFileWithOffset } from "../values/segment-reading.ts";
import { checksumText } from "../text-record.ts";

/** Identifies a snapshot, including its segments. Two snapshots with equal info have the same content. */
export interface SnapshotInfo {
  readonly position: LogPosition;
  readonly totalBytes: number;
  /** CRC-32 of all bytes, 8 lowercase hex digits. */
  readonly checksum: string;
}

/** A snapshot that is open for reading. */
export interface SnapshotSource {
  readonly info: SnapshotInfo;
  /** Returns the bytes from `offset` on; fewer than `maxBytes` only at the end of the file. */
  read(offset: number, maxBytes: number): Promise<Uint8Array>;
  close(): Promise<void>;
}

export interface PathWithSizeAndChecksum {
  readonly path: string;
  readonly sizeAndChecksum: SizeAndChecksum;
}

export function snapshotInfoOf(
  position: LogPosition,
  file: SizeAndChecksum,
  segments: readonly SegmentInfo[],
): SnapshotInfo {
  let { size: totalBytes, checksum } = file;
  for (const sum of segments.flatMap((info) => SEGMENT_PARTS.map((part) => info[part]))) {
    totalBytes += sum.size;
    checksum = combineCrc32(checksum, sum.checksum, sum.size);
  }
  return { position, totalBytes, checksum: checksumText(checksum) };
}

/**
 * Presents the files of a snapshot as one byte stream. If a file is read sequentially from its start, its checksum is
 * verified before its last bytes are returned.
 */
export class SnapshotStream implements SnapshotSource {
  readonly info: SnapshotInfo;
  readonly #fs: FileSystem;
  readonly #snapshotFile: OpenFileWithOffset;
  readonly #filesInStreamOrder: readonly PathWithSizeAndChecksum[];
  readonly #releaseSegments: () => Promise<void>;
  readonly #onSegmentReadError: (path: string, error: unknown) => void;
  readonly #onSnapshotFileDamaged: () => Promise<void>;
  readonly #snapshotFileVerifier: ChecksumVerifier;
  #currentFile: {
    readonly number: number;
    readonly part: OpenFileWithOffset;
    readonly check: ChecksumVerifier;
  } | null = null;
  #readQueueTail: Promise<unknown> = Promise.resolve();

  /**
   * `first` is the snapshot file. The caller opens it in advance, because a newer snapshot may replace it at any time.
   * The segment files in `files` are protected from deletion until the stream calls `release`.
   */
  constructor(
    fs: FileSystem,
    info: SnapshotInfo,
    first: OpenFileWithOffset,
    files: readonly PathWithSizeAndChecksum[],
    release: () => Promise<void>,
    onDamage: (path: string, error: unknown) => void,
    onFirstDamaged: () => Promise<void>,
  ) {
    this.info = info;
    this.#fs = fs;
    this.#snapshotFile = first;
    this.#filesInStreamOrder = files;
    this.#releaseSegments = release;
    this.#onSegmentReadError = onDamage;
    this.#onSnapshotFileDamaged = onFirstDamaged;
    this.#snapshotFileVerifier = new ChecksumVerifier(
      first.path,
      requireDefined(files[0], "a snapshot has a file").sizeAndChecksum,
    );
  }

  read(offset: number, maxBytes: number): Promise<Uint8Array> {
    const read = this.#readQueueTail.then(() => this.#read(offset, maxBytes));
    this.#readQueueTail = read.catch(() => null);
    return read;
  }

  async close(): Promise<void> {
    await this.#readQueueTail;
    await this.#closeCurrentFile();
    await this.#snapshotFile.file.close();
    await this.#releaseSegments();
  }

  async #read(offset: number, maxBytes: number): Promise<Uint8Array> {
    const chunks: Uint8Array[] = [];
    let start = 0;
    for (const [number, file] of this.#filesInStreamOrder.entries()) {
      const from = Math.max(offset, start) - start;
      const length = Math.min(offset + maxBytes - start, file.sizeAndChecksum.size) - from;
      if (length > 0) chunks.push(await this.#readFile(number, file, from, length));
      start += file.sizeAndChecksum.size;
    }
    return chunks.length === 1 && chunks[0] !== undefined ? chunks[0] : Buffer.concat(chunks);
  }

  async #readFile(
    number: number,
    { path, sizeAndChecksum }: PathWithSizeAndChecksum,
    from: number,
    length: number,
  ): Promise<Uint8Array> {
    if (number === 0) return this.#readSnapshotFile(from, length);
    try {
      if (this.#currentFile?.number !== number) {
        await this.#closeCurrentFile();
        this.#currentFile = {
          number,
          part: await openFileFromOffset(this.#fs, path, sizeAndChecksum.size),
          check: new ChecksumVerifier(path, sizeAndChecksum),
        };
      }
      const { part, check } = this.#currentFile;
      const bytes = await part.file.read(from, length);
      if (check.consumedBytes === from) check.addChunk(bytes);
      return bytes;
    } catch (error) {
      this.#onSegmentReadError(path, error);
      throw error;
    }
  }

  async #readSnapshotFile(from: number, length: number): Promise<Uint8Array> {
    try {
      const bytes = await this.#snapshotFile.file.read(from, length);
      if (this.#snapshotFileVerifier.consumedBytes === from) this.#snapshotFileVerifier.addChunk(bytes);
      return bytes;
    } catch (error) {
      if (error instanceof RaftKvError && error.code !== "diskFull") await this.#onSnapshotFileDamaged();
      throw error;
    }
  }

  async #closeCurrentFile(): Promise<void> {
    const open = this.#currentFile;
    this.#currentFile = null;
    await open?.part.file.close();
  }
}
