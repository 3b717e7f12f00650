/** Computes the size of each key from the in-memory index, without reading values from disk. */
import type { ByteString } from "../../../base/byte-string.ts";
import type { KeyRange } from "../key-range.ts";
import { BYTES_PER_WORK_UNIT, type Steps } from "../steps.ts";
import type { StoreReader, VersionId } from "../store/store-reader.ts";

/** Receives the sizes of one key. `bytes` is 0 for a deleted key. */
export type SizeVisitor = (key: ByteString, bytes: number, historyBytes: number) => void;

/** How many versions are visited between two checks of the step's time budget. */
const VERSIONS_PER_BATCH = 256;

/**
 * Calls `found` with the sizes of each key that exists or has history. All sizes refer to the revision at which the
 * scan starts. `ranges` must be sorted and must not overlap.
 */
export function* visitKeySizes(
  store: StoreReader,
  ranges: readonly KeyRange[],
  found: SizeVisitor,
): Steps<void> {
  const { revision, compactedRevision } = store;
  const pace = store.newWorkBudget();
  const batch = Math.min(VERSIONS_PER_BATCH, store.maxKeysPerStep);
  let key = "";
  let bytes = 0;
  let historyBytes = 0;
  let isLatest = true;
  let work = 0;
  /** The next version of `key` to visit. A key can have millions of versions, so the scan may yield in the middle of a key. */
  let next: VersionId | null = null;

  const followChain = (): void => {
    for (; next !== null && work < batch; work++) {
      const modRevision = store.numericField(next, "modRevision");
      const isLive = store.numericField(next, "version") !== 0;
      const isOldest = modRevision <= compactedRevision;
      if (modRevision <= revision) {
        const size = key.length + store.numericField(next, "valueLength");
        if (isLatest && isLive) bytes = size;
        else if (isLive || !isOldest) historyBytes += size;
        isLatest = false;
      }
      // Stop at the compacted revision, so that the result does not depend on whether this member has freed older
      // versions yet.
      next = isOldest ? null : store.previousVersionId(next);
    }
    if (next === null && bytes + historyBytes > 0) found(key, bytes, historyBytes);
  };
  const visit = (latest: VersionId): boolean => {
    key = store.keyOf(latest);
    bytes = historyBytes = 0;
    isLatest = true;
    next = latest;
    followChain();
    work += Math.floor(key.length / BYTES_PER_WORK_UNIT);
    return work < batch;
  };

  const release = store.pin(compactedRevision);
  try {
    for (const { start, end } of ranges) {
      for (let from = start, isDone = false; !isDone; from = `${key}\0`) {
        work = 0;
        if (next === null) {
          store.visitLatestVersions({ start: from, end }, visit);
          isDone = work < batch;
        } else followChain();
        if (pace.chargeAndCheckExhausted(work)) yield;
      }
    }
  } finally {
    release();
  }
}
