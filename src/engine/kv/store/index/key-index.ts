/**
 * The sorted in-memory index from each key to its latest version, which may be a deletion. It is a list of leaves of up
 * to 128 keys. Each leaf records its live key count and newest revision, so counting a range and skipping unchanged
 * leaves are cheap.
 */
import type { ByteString } from "../../../../base/byte-string.ts";
import type { KeyRange } from "../../key-range.ts";
import type { Revision } from "../../key-version.ts";
import { KeyTable, type KeyRef } from "../key-table.ts";
import { ALGORITHM_THRESHOLDS } from "../tuning.ts";
import {
  KEY_REF_COLUMN,
  MOD_REVISION_COLUMN,
  NO_VERSION,
  unusedResultOfCpuPrefetch,
  type VersionId,
  type VersionTable,
} from "../version-table.ts";

const LOG2_MAX_KEYS_PER_LEAF = 7;
const MAX_KEYS_PER_LEAF = 1 << LOG2_MAX_KEYS_PER_LEAF;
const SLOT_MASK = 2 * MAX_KEYS_PER_LEAF - 1;
const MAX_LINEAR_SEARCH_KEYS = 2;
const ROWS_PER_PREFETCH = 32;

/** A position in the index: a leaf number and a slot, possibly one past the end. Valid until a key is inserted or removed. */
export type IndexPosition = number;

export class KeyIndex {
  /** A leaf is split when it reaches this many keys. The value must be between 2 and 128. Only the simulator lowers it. */
  maxKeysPerLeaf: number = MAX_KEYS_PER_LEAF;
  readonly #keys: KeyTable;
  readonly #versions: VersionTable;
  /** The leaves of the index. Each holds pairs of a KeyRef and the key's latest VersionId, sorted by key. */
  readonly #leaves: Uint32Array[] = [new Uint32Array(2 * MAX_KEYS_PER_LEAF)];
  /**
   * Holds the key bytes of each leaf's lower bound. They are stored apart from the other keys so that they lie close
   * together in memory, which reduces CPU cache misses.
   */
  readonly #lowerBoundKeys = new KeyTable();
  /** The inclusive lower bound of each leaf's keys. The first leaf's bound is never read. */
  readonly #leafLowerBounds: KeyRef[] = [0];
  readonly #leafSizes: number[] = [0];
  readonly #liveKeyCountByLeaf: number[] = [0];
  /** For each leaf, an upper bound on the revisions of its versions. */
  readonly #maxRevisionByLeaf: Revision[] = [0];
  #didLastSeekFindKey = false;
  /** Caches the last `seek`, because a transaction often compares a key and then sets it. */
  #lastSeekKey: ByteString | null = null;
  #lastSeekPosition: IndexPosition = 0;

  constructor(keys: KeyTable, versions: VersionTable) {
    this.#keys = keys;
    this.#versions = versions;
  }

  get usedBytes(): number {
    return 8 * MAX_KEYS_PER_LEAF * this.#leaves.length;
  }

  /** Returns where the key is, or would be inserted. */
  seek(key: ByteString): IndexPosition {
    if (key !== this.#lastSeekKey) this.#lastSeekPosition = this.#binarySearch(key);
    this.#lastSeekKey = key;
    return this.#lastSeekPosition;
  }

  #keyAt(place: IndexPosition): KeyRef {
    return (this.#leaves[leafOf(place)] as Uint32Array)[2 * (place & SLOT_MASK)] as KeyRef;
  }

  #binarySearch(key: ByteString): IndexPosition {
    const bounds = this.#leafLowerBounds;
    let number = 0;
    // Every key between the two search bounds starts with the bounds' common prefix, so comparisons skip that prefix.
    let sharedBelow = 0;
    let sharedAbove = 0;
    for (let end = bounds.length; end - number > 1;) {
      const middle = (number + end) >>> 1;
      const order = this.#lowerBoundKeys.compare(
        bounds[middle] as KeyRef,
        key,
        Math.min(sharedBelow, sharedAbove),
      );
      if (order <= 0) {
        number = middle;
        sharedBelow = order === 0 ? key.length : ~order;
      } else {
        end = middle;
        sharedAbove = order - 1;
      }
    }
    const leaf = this.#leaves[number] as Uint32Array;
    let slot = 0;
    for (let end = this.#leafSizes[number] as number; slot < end;) {
      const middle = (slot + end) >>> 1;
      const order = this.#keys.compare(leaf[2 * middle] as KeyRef, key, Math.min(sharedBelow, sharedAbove));
      if (order === 0) {
        this.#didLastSeekFindKey = true;
        return packPosition(number, middle);
      }
      if (order < 0) {
        slot = middle + 1;
        sharedBelow = ~order;
      } else {
        end = middle;
        sharedAbove = order - 1;
      }
    }
    this.#didLastSeekFindKey = false;
    return packPosition(number, slot);
  }

  /**
   * Returns the latest version of the key that was last passed to `seek`, or NO_VERSION if the key is not in the index.
   * `place` must be the position that `seek` returned.
   */
  versionFoundBySeek(place: IndexPosition): VersionId {
    return this.#didLastSeekFindKey ? this.latestVersionIdAtPosition(place) : NO_VERSION;
  }

  /** Returns the latest version of the key at `place`, which must be occupied. */
  latestVersionIdAtPosition(place: IndexPosition): VersionId {
    return (this.#leaves[leafOf(place)] as Uint32Array)[2 * (place & SLOT_MASK) + 1] as VersionId;
  }

  latestVersionIdOfKey(key: ByteString): VersionId {
    return this.versionFoundBySeek(this.seek(key));
  }

  /** Makes `id` the latest version of the key at `place`. */
  replace(place: IndexPosition, id: VersionId): void {
    const number = leafOf(place);
    const leaf = this.#leaves[number] as Uint32Array;
    const at = 2 * (place & SLOT_MASK) + 1;
    this.#adjustLiveKeyCountOfLeaf(
      number,
      Number(this.#versions.versionHasValue(id)) -
        Number(this.#versions.versionHasValue(leaf[at] as VersionId)),
    );
    leaf[at] = id;
    this.#raiseLeafMaxRevision(number, id);
  }

  insert(place: IndexPosition, id: VersionId): void {
    const number = leafOf(place);
    const leaf = this.#leaves[number] as Uint32Array;
    const at = 2 * (place & SLOT_MASK);
    const size = this.#leafSizes[number] as number;
    this.#lastSeekKey = null;
    leaf.copyWithin(at + 2, at, 2 * size);
    leaf[at] = this.#versions.get(id, KEY_REF_COLUMN);
    leaf[at + 1] = id;
    this.#leafSizes[number] = size + 1;
    this.#adjustLiveKeyCountOfLeaf(number, Number(this.#versions.versionHasValue(id)));
    this.#raiseLeafMaxRevision(number, id);
    if (size + 1 >= this.maxKeysPerLeaf) this.#split(number, size + 1);
  }

  /**
   * Bulk-loads an empty index from (KeyRef, latest VersionId) pairs that are sorted by key. Leaves are filled to three
   * quarters, to leave room for inserts.
   */
  bulkLoad(pairs: Uint32Array): void {
    const leafKeys = Math.floor((3 / 4) * this.maxKeysPerLeaf);
    this.#lastSeekKey = null;
    for (let first = 0, number = 0; first < pairs.length; first += 2 * leafKeys, number++) {
      const leaf = (this.#leaves[number] = new Uint32Array(2 * MAX_KEYS_PER_LEAF));
      const size = (this.#leafSizes[number] = Math.min(leafKeys, (pairs.length - first) >> 1));
      leaf.set(pairs.subarray(first, first + 2 * size));
      this.#leafLowerBounds[number] =
        number === 0 ? 0 : this.#lowerBoundKeys.add(this.#keys.keyString(leaf[0] as KeyRef));
      this.#liveKeyCountByLeaf[number] = this.#countLiveBefore(packPosition(number, size));
      this.#maxRevisionByLeaf[number] = 0;
      for (let slot = 0; slot < size; slot++)
        this.#raiseLeafMaxRevision(number, leaf[2 * slot + 1] as VersionId);
    }
  }

  /** Removes a key whose latest version is a deletion. */
  remove(place: IndexPosition): void {
    const number = leafOf(place);
    const at = 2 * (place & SLOT_MASK);
    const size = this.#leafSizes[number] as number;
    this.#lastSeekKey = null;
    (this.#leaves[number] as Uint32Array).copyWithin(at, at + 2, 2 * size);
    this.#leafSizes[number] = size - 1;
    if (size > 1 || number === 0) return;
    this.#lowerBoundKeys.free(this.#leafLowerBounds[number] as KeyRef);
    for (const list of [
      this.#leaves,
      this.#leafLowerBounds,
      this.#leafSizes,
      this.#liveKeyCountByLeaf,
      this.#maxRevisionByLeaf,
    ])
      list.splice(number, 1);
  }

  /**
   * Calls `visit` for up to `maxKeys` keys of the range, in descending order if `isBackwards`. Keys last changed before
   * revision `since` may be skipped. The callback may call `replace`, and can stop the scan by returning false. Returns
   * the unvisited rest of the range if `maxKeys` was reached, and otherwise null.
   */
  visit(
    range: KeyRange,
    maxKeys: number,
    isBackwards: boolean,
    visit: (latest: VersionId, place: IndexPosition) => boolean,
    since: Revision = 0,
  ): KeyRange | null {
    const [start, end] = this.#positionsOf(range);
    if (end <= start) return null;
    const step = isBackwards ? -1 : 1;
    const prefetches = this.#versions.count > ALGORITHM_THRESHOLDS.cachedRows;
    let left = maxKeys;
    for (let number = leafOf(isBackwards ? end : start); ; number += step) {
      const leaf = this.#leaves[number] as Uint32Array;
      const first = number === leafOf(start) ? start & SLOT_MASK : 0;
      const size = number === leafOf(end) ? end & SLOT_MASK : (this.#leafSizes[number] as number);
      const last = (this.#maxRevisionByLeaf[number] as Revision) < since ? -1 : size - 1;
      for (let slot = isBackwards ? last : first; slot >= first && slot <= last; slot += step) {
        if (left-- === 0) {
          const key = this.#keys.keyString(leaf[2 * slot] as KeyRef);
          return isBackwards ? { start: range.start, end: `${key}\0` } : { start: key, end: range.end };
        }
        if (prefetches && slot % ROWS_PER_PREFETCH === (isBackwards ? ROWS_PER_PREFETCH - 1 : 0))
          this.#prefetchRows(leaf, slot & -ROWS_PER_PREFETCH, size);
        if (!visit(leaf[2 * slot + 1] as VersionId, packPosition(number, slot))) return null;
      }
      if (number === leafOf(isBackwards ? start : end)) return null;
    }
  }

  /** The rows of neighbouring keys are scattered in memory. A tight loop lets the CPU overlap the cache misses. */
  #prefetchRows(leaf: Uint32Array, firstSlot: number, size: number): void {
    let fetched = 0;
    for (let slot = firstSlot; slot < Math.min(size, firstSlot + ROWS_PER_PREFETCH); slot++)
      fetched ^= this.#versions.readToWarmCpuCache(leaf[2 * slot + 1] as VersionId);
    unusedResultOfCpuPrefetch[0] = fetched;
  }

  /** Counts the keys in a range. `live` counts existing keys, and `all` also counts deleted keys that are still in the index. */
  count(range: KeyRange): { readonly live: number; readonly all: number } {
    const [start, end] = this.#positionsOf(range);
    if (end <= start) return { live: 0, all: 0 };
    let all = (end & SLOT_MASK) - (start & SLOT_MASK);
    if (leafOf(start) === leafOf(end)) return { live: this.#countLiveBefore(end, start & SLOT_MASK), all };
    let live = this.#countLiveBefore(end) - this.#countLiveBefore(start);
    for (let number = leafOf(start); number < leafOf(end); number++) {
      live += this.#liveKeyCountByLeaf[number] as number;
      all += this.#leafSizes[number] as number;
    }
    return { live, all };
  }

  #positionsOf({ start, end }: KeyRange): readonly [start: IndexPosition, end: IndexPosition] {
    const last = this.#leaves.length - 1;
    const first = this.seek(start);
    if (end === null) return [first, packPosition(last, this.#leafSizes[last] as number)];
    // Look for the range's end in the next few slots first, which saves a second binary search for short ranges.
    const near = Math.min(
      first + MAX_LINEAR_SEARCH_KEYS,
      packPosition(leafOf(first), this.#leafSizes[leafOf(first)] as number),
    );
    for (let place = first; place < near; place++)
      if (this.#keys.compare(this.#keyAt(place), end, 0) >= 0) return [first, place];
    return [first, this.seek(end)];
  }

  /** Counts the live keys in one leaf, from slot `first` up to `place`. */
  #countLiveBefore(place: IndexPosition, first = 0): number {
    const leaf = this.#leaves[leafOf(place)] as Uint32Array;
    let live = 0;
    for (let slot = first; slot < (place & SLOT_MASK); slot++) {
      if (this.#versions.versionHasValue(leaf[2 * slot + 1] as VersionId)) live += 1;
    }
    return live;
  }

  #adjustLiveKeyCountOfLeaf(number: number, change: number): void {
    this.#liveKeyCountByLeaf[number] = (this.#liveKeyCountByLeaf[number] as number) + change;
  }

  #raiseLeafMaxRevision(number: number, id: VersionId): void {
    const revision = this.#versions.getFloat64(id, MOD_REVISION_COLUMN);
    if (revision > (this.#maxRevisionByLeaf[number] as Revision)) this.#maxRevisionByLeaf[number] = revision;
  }

  #split(number: number, size: number): void {
    const half = size >> 1;
    const next = new Uint32Array(2 * MAX_KEYS_PER_LEAF);
    next.set((this.#leaves[number] as Uint32Array).subarray(2 * half));
    const live =
      this.#liveKeyCountByLeaf[number] === size ? half : this.#countLiveBefore(packPosition(number, half));
    this.#leaves.splice(number + 1, 0, next);
    this.#leafLowerBounds.splice(
      number + 1,
      0,
      this.#lowerBoundKeys.add(this.#keys.keyString(next[0] as KeyRef)),
    );
    this.#leafSizes.splice(number, 1, half, size - half);
    this.#liveKeyCountByLeaf.splice(number, 1, live, (this.#liveKeyCountByLeaf[number] as number) - live);
    this.#maxRevisionByLeaf.splice(number, 0, this.#maxRevisionByLeaf[number] as Revision);
  }
}

function packPosition(leaf: number, slot: number): IndexPosition {
  return (leaf << (LOG2_MAX_KEYS_PER_LEAF + 1)) | slot;
}

function leafOf(place: IndexPosition): number {
  return place >>> (LOG2_MAX_KEYS_PER_LEAF + 1);
}
