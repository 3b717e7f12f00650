import { UnsortedKeys } from "../../kv/store/index/unsorted-keys.ts";
import { SegmentLoader } from "../../kv/store/segment-loader.ts";
import {
  SEGMENT_PARTS,
  type FileSum,
  type SegmentInfo,
  type ValueSegment,
} from "../../kv/store/value-segment.ts";
import type { FileSystem, ReadFile } from "../fs/file-system.ts";
import { corrupted } from "../refusal.ts";
import {
  BlockingReader,
  type FilePart,
  loadSegment,
  openPart,
  spoolFileOf,
  verifyPart,
} from "../values/segment-reading.ts";
import { valueFileName } from "../server-files.ts";
import type { SnapshotContent } from "../storage.ts";
import type { OpenSegment } from "../values/value-files.ts";
import { needsReplacement } from "../read-outcome.ts";
import { isDamage, RaftKvError } from "../../../base/errors.ts";

/** A missing file may come back, so its values count as unreadable, and not as damaged. */
const NO_FILE: ReadFile = {
  size: 0,
  read: async () => new Uint8Array(0),
  readInto() {
    const how = "put it back, or create it empty to give its values up, and restart the server";
    throw new RaftKvError("io", `the file is missing: ${how}`);
  },
  close: async () => {},
};

/**
 * Completes the store of a snapshot with the segments that have these numbers in a server's directory. The values of the newest
 * segments are checked, up to `verifiedBytes`. With `repairsValues`, a damaged values file only marks its segment. One that
 * cannot be opened is refused all the same.
 * `mayBlock`: the process has nothing else to do, so each file is read and the keys are sorted in one turn, which is quicker.
 * The caller must close the result. Rejects with RaftKvError "corruption" or "io".
 */
export async function loadCheckpoint(
  fs: FileSystem,
  directory: string,
  { state: { store }, segmentList }: SnapshotContent,
  numbers: readonly number[],
  verifiedBytes: number,
  repairsValues = false,
  mayBlock = false,
): Promise<readonly OpenSegment[]> {
  const { segments = [], historyStart = 0 } = segmentList ?? {};
  if (numbers.length !== segments.length) {
    throw corrupted(directory, null, "the state file and its checkpoint name different numbers of segments");
  }
  const records = segments.reduce((sum, info) => sum + info.records, 0);
  const seed = segments.reduce((sum, { keys }) => sum ^ keys.checksum, 0);
  const unsorted = mayBlock ? new UnsortedKeys(store.keys, records, seed) : null;
  const reader = mayBlock ? new BlockingReader() : null;
  const load = async (info: SegmentInfo, keys: FilePart): Promise<ValueSegment> =>
    reader?.load(new SegmentLoader(store, info, historyStart, unsorted), keys, info.keys) ??
    loadSegment(store, info, historyStart, keys);
  const verify = async (part: FilePart, sum: FileSum): Promise<void> =>
    reader === null ? verifyPart(part, sum) : reader.verify(part, sum);
  const opened: OpenSegment[] = [];
  let laterBytes = segments.reduce((sum, { values }) => sum + values.size, 0);
  try {
    for (const [at, info] of segments.entries()) {
      const number = numbers[at] ?? 0;
      const [keysPath = "", valuesPath = ""] = SEGMENT_PARTS.map(
        (part) => `${directory}/${valueFileName(number, part)}`,
      );
      const keys = await openPart(fs, keysPath, info.keys.size);
      const segment = await load(info, keys).finally(() => keys.file.close());
      const mark = (error: unknown): void => {
        if (!repairsValues || !needsReplacement(error)) throw error;
        segment.markDamaged(error.message);
      };
      const values = await openPart(fs, valuesPath, info.values.size, true).catch(async (error: unknown) => {
        if (!isDamage(error)) throw error;
        mark(error);
        const rest = await fs.openRead(valuesPath, true);
        return { path: valuesPath, file: rest ?? NO_FILE, start: 0 };
      });
      segment.values.file = spoolFileOf(values);
      opened.push({ number, segment, values });
      if (laterBytes <= verifiedBytes) await verify(values, info.values).catch(mark);
      laterBytes -= info.values.size;
    }
  } catch (error) {
    await closeSegments(opened);
    throw error;
  }
  unsorted?.sortInto(store.index);
  store.restoreRevisions(store.revision, store.compactedRevision);
  return opened;
}

export async function closeSegments(segments: readonly OpenSegment[]): Promise<void> {
  for (const { values } of segments) await values.file.close();
}
