import { SEGMENT_PARTS } from "../../kv/store/value-segment.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { corrupted } from "../refusal.ts";
import { loadSegment, openPart, spoolFileOf, verifyPart } from "../values/segment-reading.ts";
import { valueFileName } from "../server-files.ts";
import type { SnapshotContent } from "../storage.ts";
import type { OpenSegment } from "../values/value-files.ts";

/**
 * Completes the store of a snapshot with the segments that have these numbers in a server's directory. The values of the newest
 * segments are checked, up to `verifiedBytes`. The caller must close the result. Rejects with RaftKvError "corruption" or "io".
 */
export async function loadCheckpoint(
  fs: FileSystem,
  directory: string,
  { state: { store }, segmentList }: SnapshotContent,
  numbers: readonly number[],
  verifiedBytes: number,
): Promise<readonly OpenSegment[]> {
  const { segments = [], historyStart = 0 } = segmentList ?? {};
  if (numbers.length !== segments.length) {
    throw corrupted(directory, null, "the state file and its checkpoint name different numbers of segments");
  }
  const opened: OpenSegment[] = [];
  let laterBytes = segments.reduce((sum, { values }) => sum + values.size, 0);
  try {
    for (const [at, info] of segments.entries()) {
      const number = numbers[at] ?? 0;
      const [keysPath = "", valuesPath = ""] = SEGMENT_PARTS.map(
        (part) => `${directory}/${valueFileName(number, part)}`,
      );
      const keys = await openPart(fs, keysPath, info.keys.size);
      const segment = await loadSegment(store, info, historyStart, keys).finally(() => keys.file.close());
      const values = await openPart(fs, valuesPath, info.values.size, true);
      segment.values.file = spoolFileOf(values);
      opened.push({ number, segment, values });
      if (laterBytes <= verifiedBytes) await verifyPart(values, info.values);
      laterBytes -= info.values.size;
    }
  } catch (error) {
    await closeSegments(opened);
    throw error;
  }
  store.restoreRevisions(store.revision, store.compactedRevision);
  return opened;
}

export async function closeSegments(segments: readonly OpenSegment[]): Promise<void> {
  for (const { values } of segments) await values.file.close();
}
