/** Helpers for encoding and decoding the sections of a snapshot (kv-state.ts). */
import { RaftKvError } from "../../../base/errors.ts";
import type { Stamps, StampState } from "../store/stamps.ts";

/** A section ends when its strings have this many characters. */
export const TARGET_SECTION_CHARS = 65_536;

export type Scalar = string | number | null;

/** Roughly what a number, or the quotes of a string, add to the length of a section. */
const SCALAR_OVERHEAD_CHARS = 8;

/**
 * Each null item that `packSections` skips counts as this many characters towards a section's length. A section
 * therefore ends after at most 1,024 skipped items, which limits the time that it takes to produce.
 */
const SKIPPED_ITEM_COST_CHARS = TARGET_SECTION_CHARS / 1024;

/**
 * Packs items into JSON sections, and skips null items. A long run of nulls produces an empty section, which gives the
 * caller a chance to yield to the event loop.
 */
export function* packSections<T>(
  name: string,
  items: Iterable<T | null>,
  flatten: (item: T) => readonly Scalar[],
): Generator<string, void, undefined> {
  let values: Scalar[] = [];
  let length = 0;
  for (const item of items) {
    if (item === null) length += SKIPPED_ITEM_COST_CHARS;
    for (const value of item === null ? [] : flatten(item)) {
      values.push(value);
      length += typeof value === "string" ? value.length + SCALAR_OVERHEAD_CHARS : SCALAR_OVERHEAD_CHARS;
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
  firstRevision,
  clusterTimeMs,
  sealedBlocksChecksum,
  newestBlock,
  lastBackwardJump,
}: StampState): readonly Scalar[] {
  return [
    firstRevision,
    clusterTimeMs,
    sealedBlocksChecksum,
    newestBlock.toString("base64"),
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
      firstRevision,
      clusterTimeMs: timeMs,
      sealedBlocksChecksum: checksum,
      newestBlock: Buffer.from(newest, "base64"),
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
