import type { Revision } from "../key-version.ts";
import type { StoreTuning } from "./tuning.ts";
import type { KeyValueSegment } from "./value-segment.ts";

/** A segment is garbage-collected when this fraction of it is dead, so segments take at most 1.5 times their live bytes. */
const MIN_DEAD_FRACTION_FOR_GC = 1 / 3;
/** Small segments are merged when there are more than this many. They accumulate because every restart opens new segments. */
const MAX_SMALL_SEGMENTS = 8;
/**
 * If a segment still holds uncompacted history, a compaction will soon free more of it, so it is usually cheaper to
 * garbage-collect it later. It is collected early only if (the segment's dead bytes) / (the whole store's live bytes)
 * reaches this ratio.
 */
const MIN_GARBAGE_RATIO_FOR_EARLY_GC = 1 / 16;

/** The segment that is being garbage-collected. */
export interface GcVictim {
  readonly segmentHandle: number;
  /** The index of the next record to move, within the segment that is being collected. */
  nextRecordToMove: number;
  /**
   * The handle of the new segment to which the uncompacted history is moved, or -1 until that segment is needed. Older
   * live versions go to a separate, shared segment.
   */
  replacementSegmentHandle: number;
  /** How many damaged values were replaced by intact copies. */
  repairedValueCount: number;
}

/**
 * Chooses the next segment to garbage-collect, preferring a damaged one. Returns [handle, segment], or undefined if no
 * segment is worth collecting.
 */
export function chooseSegmentForGc(
  segments: ReadonlyMap<number, KeyValueSegment>,
  allLiveBytes: number,
  historyStart: Revision,
  tuning: StoreTuning,
): [number, KeyValueSegment] | undefined {
  const smallBytes = tuning.segmentBytes / 8;
  const old = [...segments].filter(([, { lastRevision }]) => lastRevision < historyStart);
  const small = old.filter(([, { isSealed, byteLength }]) => isSealed && byteLength < smallBytes);
  let victim = small.length > MAX_SMALL_SEGMENTS ? small[0] : undefined;
  let mostDead = MIN_DEAD_FRACTION_FOR_GC;
  for (const each of segments) {
    const [, { byteLength, liveBytes, isSealed, lastRevision }] = each;
    const hasHistory = lastRevision >= historyStart;
    if (
      hasHistory &&
      byteLength - liveBytes < Math.max(smallBytes, MIN_GARBAGE_RATIO_FOR_EARLY_GC * allLiveBytes)
    )
      continue;
    const share = 1 - liveBytes / byteLength;
    if (share >= mostDead && (isSealed || byteLength - liveBytes >= smallBytes))
      [victim, mostDead] = [each, share];
  }
  return [...segments].find(([, { damage }]) => damage !== null) ?? victim;
}
