/** Helpers for encoding and decoding the sections of a snapshot (kv-state.ts). */
import { RaftKvError } from "../../../base/errors.ts";
import type { Stamps, CheckpointedStamps } from "../store/stamps.ts";

/** A section ends when its strings have this many characters. */
export const TARGET_SECTION_CHARS = 65_536;

export type Scalar = string | number | null;

/** For estimating a section's JSON length: a number counts as this many characters, and a string as its length plus this many. */
const JSON_OVERHEAD_CHARS_PER_VALUE = 8;

/**
 * Skipping a null item in `packSections` adds no text, but takes time. Each null counts as this many characters, so a
 * section ends after at most 1,024 nulls.
 */
const CHARS_CHARGED_PER_SKIPPED_ITEM = TARGET_SECTION_CHARS / 1024;

/**
 * Packs items into JSON sections. A null stands for an item to skip, such as a deleted key. A long run of nulls
 * produces empty sections, because the caller can let the event loop run only between sections.
 */
export function* packSections<T>(
  name: string,
  items: Iterable<T | null>,
  flatten: (item: T) => readonly Scalar[],
): Generator<string, void, undefined> {
  let values: Scalar[] = [];
  let length = 0;
  for (const item of items) {
    if (item === null) length += CHARS_CHARGED_PER_SKIPPED_ITEM;
    for (const value of item === null ? [] : flatten(item)) {
      values.push(value);
      length +=
        typeof value === "string"
          ? value.length + JSON_OVERHEAD_CHARS_PER_VALUE
          : JSON_OVERHEAD_CHARS_PER_VALUE;
    }
    if (length >= TARGET_SECTION_CHARS) {
      yield JSON.stringify({ [name]: values });
      values = [];
      length = 0;
    }
  }
  if (values.length > 0) yield JSON.stringify({ [name]: values });
}

export function encodeStampStateFields({
  firstStampedRevision,
  clusterTimeMs,
  sealedBlocksChecksum,
  encodedNewestStampBlock,
  lastBackwardJump,
}: CheckpointedStamps): readonly Scalar[] {
  return [
    firstStampedRevision,
    clusterTimeMs,
    sealedBlocksChecksum,
    encodedNewestStampBlock.toString("base64"),
    ...(lastBackwardJump ?? []),
  ];
}

/** Restores stamps from the output of `encodeStampStateFields`. Returns false if it is malformed. */
export function restoreStamps(stamps: Stamps, values: readonly unknown[]): boolean {
  const [firstRevision, timeMs, checksum, newest, stepped = 0, fromMs = 0] = values;
  if (
    !isNonNegativeInteger(firstRevision) ||
    !isNonNegativeInteger(timeMs) ||
    !isNonNegativeInteger(checksum) ||
    checksum >= 2 ** 32
  )
    return false;
  if (typeof newest !== "string" || !isNonNegativeInteger(stepped) || !isNonNegativeInteger(fromMs))
    return false;
  const lastBackwardJump = stepped === 0 ? null : ([stepped, fromMs] as const);
  try {
    stamps.restore({
      firstStampedRevision: firstRevision,
      clusterTimeMs: timeMs,
      sealedBlocksChecksum: checksum,
      encodedNewestStampBlock: Buffer.from(newest, "base64"),
      lastBackwardJump,
    });
    return true;
  } catch (error) {
    if (error instanceof RaftKvError) return false;
    throw error;
  }
}

/** Matches a 64-bit integer in decimal, without leading zeros. */
const INT64_PATTERN = "(?:0|-?[1-9][0-9]{0,18})";
const INT64_REGEX = new RegExp(`^${INT64_PATTERN}$`);
const INT64_PAIR_REGEX = new RegExp(`^${INT64_PATTERN}/${INT64_PATTERN}$`);

export function isInt64String(value: unknown): value is string {
  return typeof value === "string" && INT64_REGEX.test(value);
}

export function isInt64PairString(value: unknown): value is string {
  return typeof value === "string" && INT64_PAIR_REGEX.test(value);
}

export function isNonNegativeInteger(value: unknown): value is number {
  return Number.isSafeInteger(value) && Number(value) >= 0;
}
