import type { Revision } from "../key-version.ts";
import type { StoreTuning } from "./tuning.ts";
import type { ValueSegment } from "./value-segment.ts";

/** A segment is collected when this much of it is dead. So segments take at most 1.5 times their live bytes. */
const DEAD_SHARE = 1 / 3;
/** Each start begins new segments. When so many are small, they are merged. */
const MAX_SMALL_SEGMENTS = 8;
/**
 * The oldest changes of the history will die soon, too. So their segment is collected only if its dead records take this share of
 * all live bytes.
 */
const HISTORY_DEAD_SHARE = 1 / 16;

/** The segment that is being collected. */
export interface Victim {
  readonly handle: number;
  /** The next one to be moved. */
  record: number;
  /** The handle of the segment that gets its changes; -1 before the first. */
  heir: number;
  /** How many of its values were replaced by copies. */
  mended: number;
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
  let mostDead = DEAD_SHARE;
  for (const each of segments) {
    const [, { size, liveBytes, isSealed, lastRevision }] = each;
    const hasHistory = lastRevision >= historyStart;
    if (hasHistory && size - liveBytes < Math.max(smallBytes, HISTORY_DEAD_SHARE * allLiveBytes)) continue;
    const share = 1 - liveBytes / size;
    if (share >= mostDead && (isSealed || size - liveBytes >= smallBytes)) [victim, mostDead] = [each, share];
  }
  return [...segments].find(([, { damage }]) => damage !== null) ?? victim;
}
