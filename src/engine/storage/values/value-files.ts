/**
 * Manages the segment files of a running server. A segment gets a file number when its first bytes are written. Its
 * data is durable only after a checkpoint has synced it. Until then, recovery relies on the log.
 *
 * A segment's files are kept while the state file lists them, a store uses them, or `retainSegments` protects them.
 * After that they are deleted. If garbage collection could not copy every value out of them, they are set aside instead
 * (rule P15 in src/RULES.md).
 *
 * After garbage collection has emptied a segment, only a new checkpoint that no longer lists it frees its files (rule
 * G3). On an idle member, that checkpoint may have the same log index as the previous one. So do not assume that
 * checkpoints with the same index list the same segments.
 */
import { assert } from "../../../base/assert.ts";
import { keepSegmentsOpen, type PointInTimeSegment } from "../../kv/store/frozen-store.ts";
import type { SegmentSet } from "../../kv/store/segment-set.ts";
import type { BackingFileReader } from "../../kv/store/spool.ts";
import {
  SEGMENT_PARTS,
  type SegmentInfo,
  type SegmentPart,
  type KeyValueSegment,
} from "../../kv/store/value-segment.ts";
import { TempFileWriter } from "../fs/draft-file.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { ColdValueFetcher } from "./cold-value-fetcher.ts";
import { ValueCachePolicy } from "./cache-policy.ts";
import { GrowingFile } from "./growing-file.ts";
import {
  openFileFromOffset,
  SEGMENT_CHUNK_BYTES,
  type OpenFileWithOffset,
  verifyFileChecksum,
} from "./segment-reading.ts";
import { segmentFileName } from "../server-files.ts";
import { isDamagedOrUnreadable, tryRead } from "../read-outcome.ts";
import { removeFile } from "../fs/removal.ts";
import type { ReplacedFiles } from "../retention/replaced-files.ts";

/** A segment that was loaded from a server's directory. */
export interface OpenSegment {
  readonly fileNumber: number;
  readonly segment: KeyValueSegment;
  readonly valuesFile: OpenFileWithOffset;
}

interface SegmentFiles {
  readonly fileNumber: number;
  valuesFile: OpenFileWithOffset | null;
  /**
   * The files stay open until the segment is sealed and synced, because fsync reliably reports a write error only on
   * the descriptor that did the write.
   */
  readonly appenders: Partial<Record<SegmentPart, GrowingFile>>;
  readonly syncedBytes: Record<SegmentPart, number>;
}

export class ValueFiles {
  readonly #fs: FileSystem;
  readonly #directory: string;
  readonly #segmentFiles = new Map<KeyValueSegment, SegmentFiles>();
  readonly #replacedFiles: ReplacedFiles | undefined;
  readonly #segmentNumbersOnDisk: Set<number>;
  readonly #setFilesAside: ((names: readonly string[]) => Promise<unknown>) | null;
  /**
   * The file numbers of segments from which garbage collection could not copy a damaged value. Their files are set
   * aside, not deleted.
   */
  readonly #segmentsWithLostValues = new Set<number>();
  /**
   * The numbers of damaged segments that the store no longer uses. They still count for `hasDamage`, because the state
   * file lists them until the next checkpoint.
   */
  readonly #damagedSegmentNumbers = new Set<number>();
  /** The sizes of closed segments whose files are not deleted yet, by segment number. */
  readonly #closedSegmentSizes = new Map<number, Record<SegmentPart, number>>();
  #segmentsInStateFile: readonly number[];
  readonly #segmentRetentionRequests = new Set<{ readonly numbers: readonly number[] }>();
  readonly #coldValueFetcher = new ColdValueFetcher();
  readonly #cachePolicy = new ValueCachePolicy();
  #nextSegmentNumber: number;
  #needsDirectorySync = false;
  /** The tail of the queue that serializes file operations. It never rejects. */
  #operationQueueTail: Promise<unknown> = Promise.resolve();

  /**
   * `named` holds the segments that the state file lists. The directory must contain no other segments.
   *
   * If garbage collection cannot copy a damaged value out of a segment, the segment's files are passed to `setAside`
   * instead of being deleted, because they may hold the value's only copy. `setAside` may be null if the store never
   * collects garbage.
   */
  constructor(
    fs: FileSystem,
    directory: string,
    named: readonly OpenSegment[],
    setAside: ((names: readonly string[]) => Promise<unknown>) | null = null,
    replaced?: ReplacedFiles,
  ) {
    this.#replacedFiles = replaced;
    this.#setFilesAside = setAside;
    this.#fs = fs;
    this.#directory = directory;
    this.#segmentsInStateFile = named.map(({ fileNumber }) => fileNumber);
    this.#segmentNumbersOnDisk = new Set(this.#segmentsInStateFile);
    this.#nextSegmentNumber =
      this.#segmentsInStateFile.reduce((highest, number) => Math.max(highest, number), 0) + 1;
    this.takeOwnershipOfSegments(named);
  }

  pathOf(number: number, part: SegmentPart): string {
    return `${this.#directory}/${segmentFileName(number, part)}`;
  }

  /** Takes over segments whose files are complete and durable. */
  takeOwnershipOfSegments(segments: readonly OpenSegment[]): void {
    for (const { fileNumber, segment, valuesFile } of segments) {
      const syncedBytes = { keys: segment.keys.size, values: segment.values.size };
      this.#segmentFiles.set(segment, { fileNumber, valuesFile, appenders: {}, syncedBytes });
      segment.values.file = this.#cachePolicy.observe(this.#coldValueFetcher.readerOf(valuesFile));
    }
  }

  /** If `error` shows that the file is damaged or unreadable, marks its segment for repair and returns true. */
  markForRepairIfDamaged(path: string, error: unknown): boolean {
    if (!isDamagedOrUnreadable(error)) return false;
    for (const [segment, { fileNumber }] of this.#segmentFiles) {
      const part = SEGMENT_PARTS.find((each) => this.pathOf(fileNumber, each) === path);
      if (part !== undefined) segment.markDamaged(error.problem, part);
    }
    return true;
  }

  /**
   * Allocates a file number for a new segment. The caller creates the files, and must protect them from deletion with
   * `retainSegments`.
   */
  allocateSegmentNumber(): number {
    this.#segmentNumbersOnDisk.add(this.#nextSegmentNumber);
    return this.#nextSegmentNumber++;
  }

  /**
   * Protects the segment files with these numbers from deletion, until the returned function is called. Numbers that
   * are later added to the array are protected too.
   */
  retainSegments(numbers: readonly number[]): () => Promise<void> {
    const hold = { numbers };
    this.#segmentRetentionRequests.add(hold);
    return () =>
      this.#segmentRetentionRequests.delete(hold)
        ? this.#enqueue(() => this.#removeUnusedFiles())
        : Promise.resolve();
  }

  /** Returns whether this very array was passed to `retainSegments`, and has not been released. */
  isRetained(numbers: readonly number[]): boolean {
    return this.#segmentRetentionRequests.values().some((hold) => hold.numbers === numbers);
  }

  /** Records which segments the state file now lists. */
  noteSegmentsListedInStateFile(numbers: readonly number[]): void {
    this.#segmentsInStateFile = numbers;
  }

  /** Returns the file number of a durable local segment with the content that `info` describes, or null if there is none. */
  findIdenticalSegment(info: SegmentInfo): number | null {
    for (const [segment, { fileNumber, syncedBytes }] of this.#segmentFiles) {
      const isSame = (part: SegmentPart): boolean =>
        segment[part].size === info[part].size &&
        syncedBytes[part] === info[part].size &&
        segment[part].checksum === info[part].checksum;
      if (segment.damage !== null) continue;
      if (segment.isSealed && this.#segmentsInStateFile.includes(fileNumber) && SEGMENT_PARTS.every(isSame))
        return fileNumber;
    }
    return null;
  }

  /**
   * Writes the segments' full buffers to disk, and closes the segments that are no longer read. Rejects with file
   * system errors.
   */
  writeBufferedSegmentData(segments: SegmentSet): Promise<void> {
    return this.#enqueue(async () => {
      await this.#closeSegments(segments.takeClosableSegments());
      try {
        for (const segment of segments.takeSegmentsToFlush()) await this.#writeSegmentBuffers(segment, null);
      } catch (error) {
        segments.markFlushStillNeeded();
        throw error;
      }
    });
  }

  /**
   * Implements Storage.flushDirtySegmentPages. Bypasses the queue of file operations, because a slow sync there would block the
   * writing of buffered values.
   */
  async flushDirtySegmentPages(minBytes: number): Promise<void> {
    const files = [...this.#segmentFiles.values()].flatMap(({ appenders }) => Object.values(appenders));
    for (const file of files) if (file.dirtyBytes >= minBytes) await file.flushDirtyPages();
  }

  /**
   * Writes and syncs the segments up to the sizes that a checkpoint has captured, and appends their file numbers to
   * `numbers`. Rejects with file system errors.
   */
  writeAndSyncSegments(frozen: readonly PointInTimeSegment[], numbers: number[]): Promise<void> {
    // Keep the segments open while this call is queued. If the checkpoint is abandoned meanwhile, an earlier queued
    // call could close them.
    const release = keepSegmentsOpen(frozen);
    return this.#enqueue(async () => {
      for (const { segment, info } of frozen) {
        const segmentFiles = await this.#writeSegmentBuffers(segment, info);
        numbers.push(segmentFiles.fileNumber);
        for (const part of SEGMENT_PARTS) {
          await this.#syncSegmentFile(segment, segmentFiles, part, info[part].size);
          assert(
            segmentFiles.syncedBytes[part] >= info[part].size,
            "all that a checkpoint lists is durable (rule G1)",
          );
        }
      }
      if (this.#needsDirectorySync) await this.#fs.syncDirectory(this.#directory);
      this.#needsDirectorySync = false;
    }).finally(release);
  }

  /** Closes the segments that were loaded for an incoming snapshot, if that snapshot is abandoned. */
  closeNeverUsedSegments(segments: readonly KeyValueSegment[]): Promise<void> {
    return this.#enqueue(() => this.#closeSegments(segments));
  }

  /**
   * Stops deleting the files of obsolete segments, which stay on disk until the next start. Also closes the segment
   * files, unless `keepsValues` is set so that in-flight requests can still read values.
   */
  close(keepsValues = false): Promise<void> {
    return this.#enqueue(async () => {
      this.#segmentNumbersOnDisk.clear();
      if (!keepsValues) await this.#closeSegments([...this.#segmentFiles.keys()]);
    });
  }

  /** Whether any segment in the store or in the state file is damaged. */
  get hasDamage(): boolean {
    return (
      this.#segmentFiles.keys().some(({ damage }) => damage !== null) ||
      this.#segmentsInStateFile.some((number) => this.#damagedSegmentNumbers.has(number))
    );
  }

  #enqueue<T>(step: () => Promise<T>): Promise<T> {
    const result = this.#operationQueueTail.then(step);
    this.#operationQueueTail = result.catch(() => null);
    return result;
  }

  /**
   * Writes a segment's full buffers to its files. A checkpoint passes `info`, the file sizes that it will record.
   * Partly filled buffers are then written too, up to those sizes.
   */
  async #writeSegmentBuffers(segment: KeyValueSegment, info: SegmentInfo | null): Promise<SegmentFiles> {
    let segmentFiles = this.#segmentFiles.get(segment);
    if (segmentFiles === undefined) {
      assert(
        segment.keys.writtenBytes + segment.values.writtenBytes === 0,
        "a closed segment is not written",
      );
      segmentFiles = {
        fileNumber: this.allocateSegmentNumber(),
        valuesFile: null,
        appenders: {},
        syncedBytes: { keys: 0, values: 0 },
      };
      this.#segmentFiles.set(segment, segmentFiles);
    }
    if (segmentFiles.valuesFile === null) {
      this.#needsDirectorySync = true;
      for (const part of SEGMENT_PARTS)
        segmentFiles.appenders[part] ??= new GrowingFile(
          await this.#fs.openAppend(this.pathOf(segmentFiles.fileNumber, part)),
        );
      segmentFiles.valuesFile = await openFileFromOffset(
        this.#fs,
        this.pathOf(segmentFiles.fileNumber, "values"),
        0,
        true,
      );
      segment.values.file = this.#cachePolicy.observe(
        this.#coldValueFetcher.readerOf(segmentFiles.valuesFile),
      );
    }
    for (const part of SEGMENT_PARTS) {
      const [spool, file, end] = [segment[part], segmentFiles.appenders[part], info?.[part].size ?? 0];
      if (file === undefined) continue;
      const bytes = spool.unwrittenBuffers(end);
      if (bytes.length === 0) continue;
      const hint = part === "values" ? this.#cachePolicy.recordAppend(segment, bytes) : "mayBeRead";
      // A full disk may accept part of the bytes, so record the file's size after a failure too.
      await file.append(bytes, hint).finally(() => spool.markWritten(file.size));
    }
    return segmentFiles;
  }

  async #syncSegmentFile(
    segment: KeyValueSegment,
    segmentFiles: SegmentFiles,
    part: SegmentPart,
    neededBytes: number,
  ): Promise<void> {
    const file = segmentFiles.appenders[part];
    if (file === undefined) return;
    if (segmentFiles.syncedBytes[part] < neededBytes) {
      const { size } = file;
      await file.sync();
      segmentFiles.syncedBytes[part] = size;
    }
    if (!segment.isSealed || segmentFiles.syncedBytes[part] < segment[part].size) return;
    delete segmentFiles.appenders[part];
    await file.close();
  }

  async #closeSegments(segments: readonly KeyValueSegment[]): Promise<void> {
    for (const segment of segments) {
      const segmentFiles = this.#segmentFiles.get(segment);
      if (
        segmentFiles?.valuesFile &&
        segment.hasLostValues &&
        !(await isValuesFileIntact(segment, segmentFiles.valuesFile))
      )
        this.#segmentsWithLostValues.add(segmentFiles.fileNumber);
      if (segmentFiles !== undefined && segment.damage !== null)
        this.#damagedSegmentNumbers.add(segmentFiles.fileNumber);
      if (segmentFiles !== undefined)
        this.#closedSegmentSizes.set(segmentFiles.fileNumber, {
          keys: segment.keys.size,
          values: segment.values.size,
        });
      this.#segmentFiles.delete(segment);
      for (const file of [segmentFiles?.valuesFile?.file, ...Object.values(segmentFiles?.appenders ?? {})])
        await file?.close();
    }
    if (segments.length > 0) await this.#removeUnusedFiles();
  }

  /**
   * Passes a segment's file to `ReplacedFiles`, which decides when to delete it. If the segment never became part of a
   * store, the file is deleted at once.
   */
  #discardSegmentFile(number: number, part: SegmentPart): Promise<void> {
    const path = this.pathOf(number, part);
    const bytes = this.#closedSegmentSizes.get(number)?.[part];
    if (this.#replacedFiles === undefined || bytes === undefined)
      return removeFile(this.#fs, path, "covered");
    return this.#replacedFiles.add("segment", path, bytes);
  }

  async #removeUnusedFiles(): Promise<void> {
    const held = [...this.#segmentRetentionRequests].flatMap(({ numbers }) => numbers);
    const used = new Set([
      ...this.#segmentsInStateFile,
      ...held,
      ...[...this.#segmentFiles.values()].map(({ fileNumber }) => fileNumber),
    ]);
    for (const number of [...this.#segmentNumbersOnDisk].filter((each) => !used.has(each))) {
      if (this.#segmentsWithLostValues.has(number))
        await this.#setFilesAside?.(SEGMENT_PARTS.map((part) => segmentFileName(number, part)));
      else for (const part of SEGMENT_PARTS) await this.#discardSegmentFile(number, part);
      this.#segmentNumbersOnDisk.delete(number);
      this.#closedSegmentSizes.delete(number);
    }
  }
}

/**
 * Resolves to whether a values file is unchanged since it was written, according to its whole-file checksum.
 *
 * If an unchanged file contains a damaged value, the value was already damaged when it was written. The file never held
 * the correct bytes, so keeping the file would not help to recover them.
 */
async function isValuesFileIntact({ values }: KeyValueSegment, part: OpenFileWithOffset): Promise<boolean> {
  return (await tryRead(() => verifyFileChecksum(part, values))).kind === "intact";
}

/** A file of a sealed segment, which a restore has written for a new server. */
export interface MovableFile extends BackingFileReader {
  /**
   * Moves the file to `path` and makes its content durable. The file stays readable. Resolves to false if the caller
   * must copy it instead.
   */
  readonly moveTo?: (path: string) => Promise<boolean>;
}

/** Copies or moves segments into the directory of a new server, and syncs the files. Resolves to their numbers. */
export async function copySegments(
  fs: FileSystem,
  directory: string,
  frozen: readonly PointInTimeSegment[],
): Promise<readonly number[]> {
  const chunk = Buffer.allocUnsafe(SEGMENT_CHUNK_BYTES);
  for (const [at, { segment, info }] of frozen.entries()) {
    for (const part of SEGMENT_PARTS) {
      const path = `${directory}/${segmentFileName(at + 1, part)}`;
      const source: MovableFile | null = segment[part].file;
      if ((await source?.moveTo?.(path)) === true) continue;
      const file = await TempFileWriter.create(fs, path);
      try {
        while (file.size < info[part].size) {
          const length = Math.min(chunk.length, info[part].size - file.size);
          segment[part].readInto(chunk, 0, length, file.size);
          await file.append(chunk.subarray(0, length));
        }
        await file.finish();
      } catch (error) {
        await file.abandon().catch(() => {});
        throw error;
      }
    }
  }
  return frozen.map((_, at) => at + 1);
}
