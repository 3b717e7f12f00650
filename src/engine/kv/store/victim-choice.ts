import type { Revision } from "../key-version.ts";
import type { StoreTuning } from "./tuning.ts";
import type { ValueSegment } from "./value-segment.ts";

/** A segment is garbage-collected when this fraction of it is dead, so segments take at most 1.5 times their live bytes. */
const MIN_DEAD_FRACTION = 1 / 3;
/** Each restart opens new segments. Small ones are merged when there are more than this many. */
const MAX_SMALL_SEGMENTS = 8;
/**
 * A segment that still holds history is collected only if its dead bytes reach this fraction of the store's live bytes,
 * because compaction will soon discard the rest of it too.
 */
const MIN_DEAD_FRACTION_OF_STORE = 1 / 16;

/** The segment that is being garbage-collected. */
export interface GcVictim {
  readonly handle: number;
  /** The number of the next record to move. */
  nextRecord: number;
  /** The handle of the segment that receives the victim's changes, or -1 until one is moved. */
  replacementHandle: number;
  /** How many damaged values were replaced by intact copies. */
  repairedValues: number;
}

/** Returns the segment that is collected next, with its handle; undefined if none is worth it. A damaged one comes first. */
export function chooseVictim(
  segments: ReadonlyMap<number, ValueSegment>,
  allLiveBytes: number,
  historyStart: Revision,
  tuning: StoreTuning,
): [number, ValueSegment] | undefined {
  const smallBytes = tuning.segmentBytes / 8;
  const old = [...segments].filter(([, { lastRevision }]) => lastRevision < historyStart);
  const small = old.filter(([, { isSealed, size }]) => isSealed && size < smallBytes);
  let victim = small.length > MAX_SMALL_SEGMENTS ? small[0] : undefined;
  let mostDead = MIN_DEAD_FRACTION;
  for (const each of segments) {
    const [, { size, liveBytes, isSealed, lastRevision }] = each;
    const hasHistory = lastRevision >= historyStart;
    if (hasHistory && size - liveBytes < Math.max(smallBytes, MIN_DEAD_FRACTION_OF_STORE * allLiveBytes))
      continue;
    const share = 1 - liveBytes / size;
    if (share >= mostDead && (isSealed || size - liveBytes >= smallBytes)) [victim, mostDead] = [each, share];
  }
  return [...segments].find(([, { damage }]) => damage !== null) ?? victim;
}
