/**
 * Groups per-key load into meaningful prefixes, such as /registry/pods/. A top-level prefix gets a row in the report. A
 * second-level prefix gets a row if its name looks like a word rather than an id. A deeper prefix gets a row only if it
 * has a large share of the load.
 */
import type { ByteString } from "../../base/byte-string.ts";
import { totalLoadOf } from "./load-counters.ts";
import { commonKeyPrefixLength, type PrefixRow } from "./prefix-table.ts";

export interface DisplayPrefixRow extends PrefixRow {
  /** Whether the row excludes longer prefixes that have rows of their own. */
  readonly isRest: boolean;
  /** Whether the row's load is also counted in the row of a shorter prefix. */
  readonly isNested: boolean;
}

interface PrefixGroup extends PrefixRow {
  readonly rows: readonly PrefixRow[];
}

/** With more sibling prefixes than this, only those with at least 1% of the total load get a row. */
const MAX_SIBLINGS_BEFORE_HIDING_SOME = 40;
const MIN_SHARE_OF_TOTAL_LOAD_TO_SHOW = 0.01;
/** A nested prefix is shown only if it has at least this share of its parent's load, and MIN_SHARE_OF_TOTAL_TO_SHOW_ROW of all load. */
const MIN_SHARE_OF_PARENT_TO_SHOW_ROW = 0.25;
const MIN_SHARE_OF_TOTAL_TO_SHOW_ROW = 0.05;
/** A longer prefix is shown in place of a shorter one if it covers at least this share of the shorter one's load. */
const DOMINANT_LOAD_FRACTION = 0.9;

const TRAILING_SEPARATOR_PATTERN = /[/:._|#-]$/;

/** Groups rows into prefixes for display. The rows must be sorted by key and must not overlap. */
export function groupPrefixesForDisplay(rows: readonly PrefixRow[]): readonly DisplayPrefixRow[] {
  const root = createPrefixGroup("", rows);
  const found: DisplayPrefixRow[] = [];
  const addBusyParts = (children: readonly PrefixGroup[], parentCost: number): void => {
    const least = Math.max(
      MIN_SHARE_OF_PARENT_TO_SHOW_ROW * parentCost,
      MIN_SHARE_OF_TOTAL_TO_SHOW_ROW * root.load.cost,
    );
    for (const child of children.filter(({ load }) => load.cost >= least)) {
      const parts = childPrefixGroups(child);
      // Skip a prefix if a longer, more specific one has nearly all of its load.
      if (!parts.some(({ load }) => load.cost >= DOMINANT_LOAD_FRACTION * child.load.cost))
        found.push({ prefix: child.prefix, load: child.load, isRest: false, isNested: true });
      addBusyParts(parts, parentCost);
    }
  };
  const visit = (group: PrefixGroup, depth: number): void => {
    const children = childPrefixGroups(group);
    const isKind = ({ prefix }: PrefixGroup): boolean =>
      (prefix.includes("/") ? prefix.endsWith("/") : TRAILING_SEPARATOR_PATTERN.test(prefix)) &&
      !/\d\d|\d.$|^\d/.test(prefix.slice(group.prefix.length));
    const candidates = depth === 0 ? children : children.filter((child) => depth === 1 && isKind(child));
    const own = candidates.filter(
      ({ load }) =>
        candidates.length <= MAX_SIBLINGS_BEFORE_HIDING_SOME ||
        load.cost >= MIN_SHARE_OF_TOTAL_LOAD_TO_SHOW * root.load.cost,
    );
    const taken = new Set(own.flatMap((child) => child.rows));
    const rest = group.rows.filter((row) => !taken.has(row));
    const load = totalLoadOf(rest);
    if (rest.length > 0) found.push({ prefix: group.prefix, load, isRest: own.length > 0, isNested: false });
    for (const child of own) visit(child, depth + 1);
    addBusyParts(
      children.filter((child) => !own.includes(child)),
      load.cost,
    );
  };
  visit(root, 0);
  return found;
}

function hasSlash({ prefix }: PrefixRow): boolean {
  return prefix.includes("/");
}

function createPrefixGroup(prefix: ByteString, rows: readonly PrefixRow[]): PrefixGroup {
  return { prefix, rows, load: totalLoadOf(rows) };
}

/** Splits a group into subgroups, one for each directory or key at the next level below its prefix. */
function childPrefixGroups({ prefix, rows }: PrefixGroup): readonly PrefixGroup[] {
  const longer = rows.filter((row) => row.prefix.length > prefix.length);
  const directories = Map.groupBy(longer.filter(hasSlash), ({ prefix: key }) => {
    // A leading slash does not count as a directory level.
    const end = key.indexOf("/", Math.max(1, prefix.length));
    return end < 0 ? key : key.slice(0, end + 1);
  });
  return [
    ...Array.from(directories, ([name, within]) => createPrefixGroup(name, within)),
    ...groupByFirstWordOfKey(
      longer.filter((row) => !hasSlash(row)),
      prefix.length,
      prefix.length,
    ),
  ];
}

/**
 * Groups keys by their first word, such as "user:" in "user:17". Used for keys that have no slashes. The word begins at
 * offset `start`. All the keys are known to agree in their first `equal` bytes.
 */
function groupByFirstWordOfKey(
  rows: readonly PrefixRow[],
  start: number,
  equal: number,
): readonly PrefixGroup[] {
  return [...groupByByteAt(rows, equal)].flatMap((same) => {
    const stem = dominantPrefix(same);
    const added = stem.slice(start);
    // Cut the prefix after a separator, as in "user:" or "job-", or before a number, as in "key0017".
    const word = /^.+?[:._|#-]|^\D{2,}(?=\d)/s.exec(added)?.[0] ?? added;
    if (
      same.length > 1 &&
      word.length < 3 &&
      !TRAILING_SEPARATOR_PATTERN.test(word) &&
      !/^\D\D\d/.test(added)
    )
      return equal - start < 2 ? groupByFirstWordOfKey(same, start, equal + 1) : [];
    const prefix = stem.slice(0, start + word.length);
    const [within, others] = [true, false].map((is) =>
      same.filter((row) => row.prefix.startsWith(prefix) === is),
    );
    return [createPrefixGroup(prefix, within ?? [])].concat(
      groupByFirstWordOfKey(others ?? [], start, equal + 1),
    );
  });
}

/** Returns the longest prefix that covers nearly all of the rows' load. */
function dominantPrefix(rows: readonly PrefixRow[]): ByteString {
  const least = DOMINANT_LOAD_FRACTION * totalLoadOf(rows).cost;
  for (let most = rows; ;) {
    const first = most[0]?.prefix ?? "";
    const length = commonKeyPrefixLength(first, most.at(-1)?.prefix ?? "");
    const next = groupByByteAt(most, length).find((same) => totalLoadOf(same).cost >= least);
    if (next === undefined) return first.slice(0, length);
    most = next;
  }
}

function groupByByteAt(rows: readonly PrefixRow[], at: number): IteratorObject<PrefixRow[]> {
  const longer = rows.filter(({ prefix }) => prefix.length > at);
  return Map.groupBy(longer, ({ prefix }) => prefix.charCodeAt(at)).values();
}
