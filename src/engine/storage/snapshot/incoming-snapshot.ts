import { requireDefined } from "../../../base/assert.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { SEGMENT_PARTS, type SegmentInfo } from "../../kv/store/value-segment.ts";
import { loadCheckpoint } from "./checkpoint-loading.ts";
import { TempFileWriter } from "../fs/draft-file.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { corruptFileError } from "../refusal.ts";
import { ChecksumVerifier } from "../values/segment-reading.ts";
import { readSnapshotFile, SnapshotEndDetector } from "./snapshot-file.ts";
import type { PathWithSizeAndChecksum, SnapshotInfo } from "./snapshot-stream.ts";
import { isSameSnapshot, type IncomingSnapshot, type SnapshotContent } from "../storage.ts";
import type { OpenSegment, ValueFiles } from "../values/value-files.ts";

export interface SnapshotDestination {
  readonly fs: FileSystem;
  readonly directory: string;
  readonly clusterId: string;
  readonly valueFiles: ValueFiles;
}

/** A file of a segment that has to be received, and where it begins in the stream. */
interface SegmentFileToReceive extends PathWithSizeAndChecksum {
  readonly streamOffset: number;
}

/**
 * Receives a leader's snapshot stream (snapshot-stream.ts), and splits it into files. Segments that this server already
 * has are skipped. If a follower falls behind again during a long transfer, the next transfer therefore carries only
 * the new segments.
 */
export class IncomingSnapshotFile implements IncomingSnapshot {
  readonly info: SnapshotInfo;
  /** The local file numbers of the segments, in checkpoint order. */
  readonly segmentNumbers: number[] = [];
  readonly releaseSegments: () => Promise<void>;
  readonly #destination: SnapshotDestination;
  readonly #file: TempFileWriter;
  readonly #endDetector = new SnapshotEndDetector();
  /** The parsed snapshot file; null until it has been received completely. */
  #content: SnapshotContent | null = null;
  /** The files still to be received, as a stack with the next one at the end. */
  readonly #remainingFiles: SegmentFileToReceive[] = [];
  #currentFile: { readonly file: TempFileWriter; readonly check: ChecksumVerifier } | null = null;
  #loadedSegments: readonly OpenSegment[] = [];

  private constructor(to: SnapshotDestination, info: SnapshotInfo, file: TempFileWriter) {
    this.info = info;
    this.#destination = to;
    this.#file = file;
    this.releaseSegments = to.valueFiles.retainSegments(this.segmentNumbers);
  }

  /** Creates the file at `path`. Rejects with RaftKvError "io" or "diskFull". */
  static async create(
    to: SnapshotDestination,
    path: string,
    info: SnapshotInfo,
  ): Promise<IncomingSnapshotFile> {
    return new IncomingSnapshotFile(to, info, await TempFileWriter.create(to.fs, path));
  }

  get path(): string {
    return this.#file.path;
  }

  get content(): SnapshotContent {
    return requireDefined(this.#content, "the snapshot is finished");
  }

  /** The cluster version of the finished snapshot. */
  get clusterVersion(): number {
    return this.content.state.clusterInfo.version;
  }

  get nextOffset(): number {
    if (this.#content === null) return this.#file.size;
    const next = this.#remainingFiles.at(-1);
    return next === undefined
      ? this.info.totalBytes
      : next.streamOffset + (this.#currentFile?.check.consumedBytes ?? 0);
  }

  async append(data: Uint8Array): Promise<void> {
    const start = this.nextOffset;
    if (start + data.length > this.info.totalBytes)
      throw corruptFileError(this.path, null, "it is longer than announced");
    if (this.#content === null) {
      await this.#file.append(data.subarray(0, this.#endDetector.consumeAndCountSnapshotBytes(data)));
      if (!this.#endDetector.hasReachedEnd) return;
      await this.#loadSnapshotFile();
    }
    for (let next = this.#remainingFiles.at(-1); next !== undefined; next = this.#remainingFiles.at(-1)) {
      const from = this.nextOffset - start;
      if (from >= data.length && next.sizeAndChecksum.size > 0) return;
      const { file, check } = (this.#currentFile ??= {
        file: await TempFileWriter.create(this.#destination.fs, next.path),
        check: new ChecksumVerifier(next.path, next.sizeAndChecksum),
      });
      const bytes = data.subarray(from, from + check.remainingBytes);
      check.addChunk(bytes);
      if (bytes.length > 0) await file.append(bytes);
      if (check.remainingBytes > 0) return;
      await file.finish();
      this.#currentFile = null;
      this.#remainingFiles.pop();
    }
  }

  async finish(): Promise<SnapshotContent> {
    const { fs, directory, valueFiles } = this.#destination;
    if (this.#content === null) throw corruptFileError(this.path, null, "the file is empty or cut short");
    this.#loadedSegments = await loadCheckpoint(fs, directory, this.#content, this.segmentNumbers, 0);
    valueFiles.takeOwnershipOfSegments(this.#loadedSegments);
    return this.#content;
  }

  async abandon(): Promise<void> {
    await this.#currentFile?.file.abandon();
    await this.#file.abandon();
    await this.#destination.valueFiles.closeNeverUsedSegments(
      this.#loadedSegments.map(({ segment }) => segment),
    );
    await this.releaseSegments();
  }

  async #loadSnapshotFile(): Promise<void> {
    await this.#file.finish();
    const content = await readSnapshotFile(this.#destination.fs, this.path);
    if (content.clusterId !== this.#destination.clusterId) {
      throw new RaftKvError("failedPrecondition", `${this.path}: belongs to cluster ${content.clusterId}`);
    }
    if (!isSameSnapshot(content.info, this.info)) {
      const [received, announced] = [content.info, this.info].map((info) => JSON.stringify(info));
      throw new RaftKvError("corruption", `${this.path}: received ${received} instead of ${announced}`);
    }
    this.#chooseSegmentFilesToReceive(content.segmentList?.segments ?? []);
    this.#content = content;
  }

  #chooseSegmentFilesToReceive(segments: readonly SegmentInfo[]): void {
    const { valueFiles } = this.#destination;
    let start = this.#file.size;
    for (const info of segments) {
      const found = valueFiles.findIdenticalSegment(info);
      const number = found ?? valueFiles.allocateSegmentNumber();
      this.segmentNumbers.push(number);
      for (const part of SEGMENT_PARTS) {
        if (found === null)
          this.#remainingFiles.push({
            path: valueFiles.pathOf(number, part),
            sizeAndChecksum: info[part],
            streamOffset: start,
          });
        start += info[part].size;
      }
    }
    this.#remainingFiles.reverse();
  }
}
