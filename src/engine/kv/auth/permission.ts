import { binarySearchFirst } from "../../../base/bisect.ts";
import type { ByteString } from "../../../base/byte-string.ts";
import { isInRange, type KeyRange } from "../key-range.ts";

export const ACCESS_TYPES = ["read", "write", "readWrite"] as const;

export type Access = (typeof ACCESS_TYPES)[number];

/** What a role may do with the keys of a range. */
export interface Permission {
  readonly range: KeyRange;
  readonly access: Access;
}

/**
 * The keys that a list of permissions makes readable, or writable. They are stored as sorted ranges, with overlapping
 * and adjacent ranges merged.
 */
export class PermittedKeys {
  readonly #ranges: readonly KeyRange[];

  constructor(permissions: readonly Permission[], access: "read" | "write") {
    const ranges: { start: ByteString; end: ByteString | null }[] = [];
    for (const { range, access: granted } of permissions.toSorted(comparePermissionRanges)) {
      if (granted !== access && granted !== "readWrite") continue;
      const last = ranges.at(-1);
      if (last === undefined || isRangeEndBefore(last.end, range.start)) ranges.push({ ...range });
      else if (isRangeEndBefore(last.end, range.end)) last.end = range.end;
    }
    this.#ranges = ranges;
  }

  /** Returns whether every key of the range is in one of the sets. */
  static coverTogether(sets: readonly PermittedKeys[], range: KeyRange): boolean {
    if (sets.some((set) => set.covers(range))) return true;
    if (sets.length < 2) return false;
    const parts = sets.flatMap((set) => set.#rangesNear(range));
    return new PermittedKeys(
      parts.map((part) => ({ range: part, access: "read" })),
      "read",
    ).covers(range);
  }

  /** Returns whether every key of the range is permitted. `start` must be permitted even if the range is empty. */
  covers({ start, end }: KeyRange): boolean {
    const range = this.#ranges[this.#countBeginningUpTo(start) - 1];
    return range !== undefined && isInRange(start, range) && !isRangeEndBefore(range.end, end);
  }

  /** Returns all ranges that overlap the given one, and at most two others. */
  #rangesNear({ start, end }: KeyRange): readonly KeyRange[] {
    const first = Math.max(0, this.#countBeginningUpTo(start) - 1);
    return this.#ranges.slice(first, end === null ? undefined : this.#countBeginningUpTo(end));
  }

  #countBeginningUpTo(key: ByteString): number {
    const ranges = this.#ranges;
    return binarySearchFirst(0, ranges.length, (at) => (ranges[at] as KeyRange).start > key);
  }
}

/** Returns whether a range's end sorts before a key or another end. A null end is unbounded, and sorts last. */
function isRangeEndBefore(end: ByteString | null, other: ByteString | null): boolean {
  return end !== null && (other === null || end < other);
}

/** Orders permissions by the start of their ranges, then by the end. */
export function comparePermissionRanges({ range: a }: Permission, { range: b }: Permission): number {
  if (a.start !== b.start) return a.start < b.start ? -1 : 1;
  return Number(isRangeEndBefore(b.end, a.end)) - Number(isRangeEndBefore(a.end, b.end));
}

/** The right to read and write all keys, which the role root has. */
export const FULL_ACCESS: Permission = { range: { start: "", end: null }, access: "readWrite" };
