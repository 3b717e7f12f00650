import { KeyIndexBuilder } from "../../kv/store/index/unsorted-keys.ts";
import { SegmentLoader } from "../../kv/store/segment-loader.ts";
import type { SizeAndChecksum, SegmentInfo, KeyValueSegment } from "../../kv/store/value-segment.ts";
import type { FileSystem, ReadableFile } from "../fs/file-system.ts";
import { corruptFileError } from "../refusal.ts";
import {
  BlockingSegmentReader,
  type OpenFileWithOffset,
  loadSegment,
  openFileFromOffset,
  backingFileReaderOf,
  verifyFileChecksum,
} from "../values/segment-reading.ts";
import { segmentFileName } from "../server-files.ts";
import type { SnapshotContent } from "../storage.ts";
import type { MovableFile, OpenSegment } from "../values/value-files.ts";
import { isDamagedOrUnreadable } from "../read-outcome.ts";
import { isCorruptionError, RaftKvError } from "../../../base/errors.ts";

/**
 * The stand-in for a missing values file. An operator may still put the file back, so its values must not be given up
 * as damaged. Reads therefore fail with an I/O error.
 */
const MISSING_FILE_STUB: ReadableFile = {
  size: 0,
  read: async () => new Uint8Array(0),
  readInto() {
    const how = "put it back, or create it empty to give its values up, and restart the server";
    throw new RaftKvError("io", `the file is missing: ${how}`);
  },
  close: async () => {},
};

/**
 * Supplies a snapshot's segments from a directory, a backup file or a stream. The keys and values of each segment are
 * requested in order.
 */
interface SegmentSource {
  /** Whether the keys files are closed after loading. Otherwise the store keeps reading them. */
  readonly closesKeysFilesAfterLoad: boolean;
  openKeysFile(info: SegmentInfo, at: number): Promise<OpenFileWithOffset>;
  /** Opens a segment's values. The source may verify them now, or leave that to later reads. */
  openValuesFile(info: SegmentInfo, at: number, segment: KeyValueSegment): Promise<MovableFile>;
}

/** Loads a snapshot's segments into its store. Rejects with the errors of `source`, or with RaftKvError "corruption" or "io". */
export async function loadSegments(
  { state: { store }, segmentList }: SnapshotContent,
  source: SegmentSource,
  reader: BlockingSegmentReader | null = null,
): Promise<void> {
  const { segments = [], oldestChangeRevision = 0 } = segmentList ?? {};
  const records = segments.reduce((sum, info) => sum + info.recordCount, 0);
  const seed = segments.reduce((sum, { keys }) => sum ^ keys.checksum, 0);
  const unsorted = reader === null ? null : new KeyIndexBuilder(store.keys, records, seed);
  const load = async (info: SegmentInfo, keys: OpenFileWithOffset): Promise<KeyValueSegment> =>
    reader?.load(new SegmentLoader(store, info, oldestChangeRevision, unsorted), keys, info.keys) ??
    loadSegment(store, info, oldestChangeRevision, keys);
  for (const [at, info] of segments.entries()) {
    const keys = await source.openKeysFile(info, at);
    const segment = await load(info, keys).finally(() =>
      source.closesKeysFilesAfterLoad ? keys.file.close() : null,
    );
    if (!source.closesKeysFilesAfterLoad) segment.keys.file = backingFileReaderOf(keys);
    segment.values.file = await source.openValuesFile(info, at, segment);
  }
  unsorted?.sortInto(store.keyIndex);
  store.setRevisionsAfterLoad(store.revision, store.compactedRevision);
}

/**
 * Loads the segment files with these numbers into the store of `content`. The caller must close the result. Rejects with
 * RaftKvError "corruption" or "io".
 *
 * - `verifiedBytes` limits how many bytes of values are verified. The newest values have priority.
 * - With `repairsValues`, a segment with a damaged values file is marked for repair. An I/O error on opening the file still rejects.
 * - With `mayBlock`, reading and sorting block the event loop, which is faster for a process that is not serving yet.
 */
export async function loadCheckpoint(
  fs: FileSystem,
  directory: string,
  content: SnapshotContent,
  numbers: readonly number[],
  verifiedBytes: number,
  repairsValues = false,
  mayBlock = false,
): Promise<readonly OpenSegment[]> {
  const segments = content.segmentList?.segments ?? [];
  if (numbers.length !== segments.length) {
    throw corruptFileError(
      directory,
      null,
      "the state file and its checkpoint name different numbers of segments",
    );
  }
  const reader = mayBlock ? new BlockingSegmentReader() : null;
  const verify = async (part: OpenFileWithOffset, sum: SizeAndChecksum): Promise<void> =>
    reader === null ? verifyFileChecksum(part, sum) : reader.verify(part, sum);
  const opened: OpenSegment[] = [];
  let laterBytes = segments.reduce((sum, { values }) => sum + values.size, 0);
  const source: SegmentSource = {
    closesKeysFilesAfterLoad: true,
    openKeysFile: (info, at) =>
      openFileFromOffset(fs, `${directory}/${segmentFileName(numbers[at] ?? 0, "keys")}`, info.keys.size),
    async openValuesFile(info, at, segment) {
      const number = numbers[at] ?? 0;
      const valuesPath = `${directory}/${segmentFileName(number, "values")}`;
      const mark = (error: unknown): void => {
        if (!repairsValues || !isDamagedOrUnreadable(error)) throw error;
        segment.markDamaged(error.problem);
      };
      const values = await openFileFromOffset(fs, valuesPath, info.values.size, true).catch(
        async (error: unknown) => {
          if (!isCorruptionError(error)) throw error;
          mark(error);
          const rest = await fs.openRead(valuesPath, true);
          return { path: valuesPath, file: rest ?? MISSING_FILE_STUB, startOffset: 0 };
        },
      );
      opened.push({ fileNumber: number, segment, valuesFile: values });
      if (laterBytes <= verifiedBytes) await verify(values, info.values).catch(mark);
      laterBytes -= info.values.size;
      return backingFileReaderOf(values);
    },
  };
  try {
    await loadSegments(content, source, reader);
  } catch (error) {
    await closeSegments(opened);
    throw error;
  }
  return opened;
}

export async function closeSegments(segments: readonly OpenSegment[]): Promise<void> {
  for (const { valuesFile } of segments) await valuesFile.file.close();
}
