/**
 * Computes the sizes of a prefix's children, as `du` does for the entries of a directory. Memory use does not grow with
 * the number of children.
 */
import type { ByteString } from "../../../base/byte-string.ts";
import { intersection, isEmptyRange, prefixKeyRange, type KeyRange } from "../key-range.ts";
import type { Steps } from "../steps.ts";
import type { StoreReader } from "../store/store-reader.ts";
import { visitKeySizes } from "./key-sizes.ts";
import type { PrefixChild, KeyspaceSize, SizeBreakdownUnderPrefix, PrefixSizesQuery } from "./size-types.ts";
import { ALGORITHM_THRESHOLDS } from "../store/tuning.ts";

class SizeTotal implements KeyspaceSize {
  keys = 0;
  bytes = 0;
  historyBytes = 0;

  add(keys: number, bytes: number, historyBytes: number): void {
    this.keys += keys;
    this.bytes += bytes;
    this.historyBytes += historyBytes;
  }
}

class KeyGroup extends SizeTotal {
  readonly name: ByteString;
  readonly isPrefix: boolean;
  firstKey: ByteString = "";
  lastKey: ByteString = "";

  constructor(name: ByteString, isPrefix: boolean) {
    super();
    this.name = name;
    this.isPrefix = isPrefix;
  }
}

/**
 * Returns the sizes of a prefix's children. Only keys in the `readable` ranges are counted, and the ranges may be
 * unsorted. A null `readable` means all keys.
 */
export function* prefixSizes(
  store: StoreReader,
  query: PrefixSizesQuery,
  readable: readonly KeyRange[] | null,
): Steps<SizeBreakdownUnderPrefix> {
  const { prefix, separator, containing } = query;
  const { revision } = store;
  const range = intersection(prefixKeyRange(prefix), query.range);
  const total = new SizeTotal();
  const ranking = new TopKeyGroups(query);
  let group: KeyGroup | null = null;
  yield* visitKeySizes(store, readableSubranges(range, readable ?? [range]), (key, bytes, historyBytes) => {
    if (containing !== "" && !key.includes(containing)) return;
    if (group === null || !group.isPrefix || !key.startsWith(group.name)) {
      if (group !== null) ranking.considerGroup(group);
      const at = key.indexOf(separator, prefix.length + 1);
      group = at < 0 ? new KeyGroup(key, false) : new KeyGroup(key.slice(0, at + separator.length), true);
    }
    const keys = Number(bytes > 0);
    if (keys > 0) group.lastKey = key;
    if (group.keys === 0) group.firstKey = group.lastKey;
    group.add(keys, bytes, historyBytes);
    total.add(keys, bytes, historyBytes);
  });
  if (group !== null) ranking.considerGroup(group);
  const children = ranking.trimToTop().map((each) => toPrefixChild(each, separator));
  const { sizeOfOmittedGroups, omittedGroupCount } = ranking;
  return {
    revision,
    total,
    children,
    others: sizeOfOmittedGroups,
    otherChildren: omittedGroupCount,
    partial: readable !== null,
  };
}

/** Keeps the largest key groups, or with `byName` the first ones, and sums up the rest. Pass the groups in name order. */
class TopKeyGroups {
  readonly sizeOfOmittedGroups: SizeTotal = new SizeTotal();
  omittedGroupCount = 0;
  readonly #query: PrefixSizesQuery;
  readonly #topGroups: KeyGroup[] = [];
  #stringBytesHeldByTopGroups = 0;
  /** The highest `#rankingScoreOf` among the groups dropped so far. A later group must exceed it to be kept. */
  #rankingScoreToBeat = -1;

  constructor(query: PrefixSizesQuery) {
    this.#query = query;
  }

  considerGroup(group: KeyGroup): void {
    if (this.#query.withoutDeleted && group.keys === 0) return;
    if (this.#rankingScoreOf(group) <= this.#rankingScoreToBeat) return this.#countAsOmittedGroup(group);
    this.#topGroups.push(group);
    this.#stringBytesHeldByTopGroups += stringBytesHeldByGroup(group);
    if (
      this.#topGroups.length > 2 * this.#query.limit ||
      this.#stringBytesHeldByTopGroups > 2 * ALGORITHM_THRESHOLDS.childNameBytes
    )
      this.trimToTop();
  }

  trimToTop(): readonly KeyGroup[] {
    // The sort is stable, so equal children stay in the order of their names.
    const kept = this.#topGroups;
    kept.sort((a, b) => this.#rankingScoreOf(b) - this.#rankingScoreOf(a));
    while (
      kept.length > this.#query.limit ||
      (kept.length > 1 && this.#stringBytesHeldByTopGroups > ALGORITHM_THRESHOLDS.childNameBytes)
    ) {
      const group = kept.pop() as KeyGroup;
      this.#stringBytesHeldByTopGroups -= stringBytesHeldByGroup(group);
      this.#rankingScoreToBeat = this.#rankingScoreOf(group);
      this.#countAsOmittedGroup(group);
    }
    return kept;
  }

  #rankingScoreOf({ bytes, historyBytes }: KeyGroup): number {
    return this.#query.byName ? 0 : bytes + historyBytes;
  }

  #countAsOmittedGroup({ keys, bytes, historyBytes }: KeyGroup): void {
    this.omittedGroupCount += 1;
    this.sizeOfOmittedGroups.add(keys, bytes, historyBytes);
  }
}

function stringBytesHeldByGroup({ name, firstKey }: KeyGroup): number {
  return name.length + Math.max(name.length, firstKey.length);
}

function toPrefixChild(group: KeyGroup, separator: ByteString): PrefixChild {
  const { name, isPrefix, keys, bytes, historyBytes } = group;
  return { name, isPrefix, stem: commonKeyPrefix(group, separator), size: { keys, bytes, historyBytes } };
}

function commonKeyPrefix({ name, keys, firstKey, lastKey }: KeyGroup, separator: ByteString): ByteString {
  if (keys <= 1) return firstKey || name;
  let shared = name.length;
  while (shared < firstKey.length && firstKey[shared] === lastKey[shared]) shared += 1;
  return firstKey.slice(0, firstKey.lastIndexOf(separator, shared - separator.length) + separator.length);
}

/** Returns the parts of `range` that `readable` covers, in order and without overlaps. */
function readableSubranges(range: KeyRange, readable: readonly KeyRange[]): readonly KeyRange[] {
  const parts: KeyRange[] = [];
  let rest = range;
  for (const each of readable.toSorted((a, b) => Number(a.start > b.start) - Number(a.start < b.start))) {
    const part = intersection(rest, each);
    if (isEmptyRange(part)) continue;
    parts.push(part);
    if (part.end === null) break;
    rest = { start: part.end, end: range.end };
  }
  return parts;
}
