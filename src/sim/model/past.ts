/** Computes the expected responses of the History and Sizes services from the model's list of changes. */
import type {
  HistoryChange,
  ChangesQuery,
  PastVersion,
  Stamp,
} from "../../engine/kv/history/history-types.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import type { PrefixChild, KeyspaceSize, PrefixSizesQuery } from "../../engine/kv/sizes/size-types.ts";
import { rangeContains, type KeyspaceHistory, type KeyValue } from "./key-history.ts";
import type { ModelSnapshot, StoreModel } from "./store-model.ts";

type ReadableRevisionBounds = Pick<ModelSnapshot, "revision" | "compactedRevision">;

/** Returns the changes that a history query must yield across all of its pages. */
export function expectedHistoryChanges(
  history: KeyspaceHistory,
  query: ChangesQuery,
  { revision, compactedRevision }: ReadableRevisionBounds,
): readonly Omit<HistoryChange, "stamp">[] {
  const { range, firstRevision = 0, lastRevision, withValues, withPrevious = false } = query;
  const base =
    range.end === `${range.start}\0` && firstRevision <= 1
      ? history.versionAt(range.start, compactedRevision)
      : null;
  const versionOf = ({ modRevision, createRevision, version, lease, value }: KeyValue): PastVersion => {
    return {
      revision: modRevision,
      createRevision,
      version,
      lease,
      value: withValues ? value : "",
      valueLength: value.length,
    };
  };
  const changes = history.changes
    .filter(({ key, modRevision }) => rangeContains(range, key) && modRevision <= (lastRevision || revision))
    .filter((change) => change === base || change.modRevision >= Math.max(firstRevision, compactedRevision))
    .map((change) => {
      const { key, version, previousVersion, modRevision } = change;
      const isKept = modRevision > compactedRevision;
      return Object.assign(versionOf(change), {
        key,
        isDeletion: version === 0,
        previous: withPrevious && isKept && previousVersion !== null ? versionOf(previousVersion) : null,
        isPreviousCompacted: withPrevious && !isKept && previousVersion !== null,
      });
    });
  return query.newestFirst ? changes.toReversed() : changes;
}

export function authorOfRevision({ appliedEntries }: StoreModel, revision: Revision): Omit<Stamp, "timeMs"> {
  const command = appliedEntries.find((entry) => entry.revision === revision)?.command;
  const [address = "", user = ""] = command?.author?.split(" ") ?? [];
  const lease = command?.kind === "revokeLease" ? command.lease : 0n;
  return { address, user, lease, isExpiry: lease !== 0n && command?.routed === null };
}

/**
 * Returns the keys and sub-prefixes that a Sizes query must list, in order. Deleted keys count until their old versions
 * are compacted.
 */
export function expectedKeysAndSubPrefixes(
  history: KeyspaceHistory,
  query: PrefixSizesQuery,
  { revision, compactedRevision }: ReadableRevisionBounds,
  isVisible: (key: string) => boolean,
): readonly Omit<PrefixChild, "stem" | "isPrefix">[] {
  const { prefix, separator, containing, range } = query;
  const kept = history.changes
    .filter(
      ({ key }) =>
        key.startsWith(prefix) && key.includes(containing) && rangeContains(range, key) && isVisible(key),
    )
    .filter((change) =>
      change.modRevision > compactedRevision
        ? change.modRevision <= revision
        : change === history.versionAt(change.key, compactedRevision),
    );
  const groups = Map.groupBy(kept, ({ key }) => {
    const at = key.indexOf(separator, prefix.length + 1);
    return at < 0 ? key : key.slice(0, at + separator.length);
  });
  const sizeOf = (change: KeyValue): KeyspaceSize => {
    const bytes = change.key.length + change.value.length;
    return change === history.versionAt(change.key, revision)
      ? { keys: 1, bytes, historyBytes: 0 }
      : { keys: 0, bytes: 0, historyBytes: bytes };
  };
  const score = ({ bytes, historyBytes }: KeyspaceSize): number => (query.byName ? 0 : bytes + historyBytes);
  return Array.from(groups, ([name, changes]) => ({ name, size: sumSizes(changes.map(sizeOf)) })).toSorted(
    (a, b) => score(b.size) - score(a.size) || (a.name < b.name ? -1 : 1),
  );
}

export function sumSizes(sizes: readonly KeyspaceSize[]): KeyspaceSize {
  const sum = (field: keyof KeyspaceSize): number => sizes.reduce((total, size) => total + size[field], 0);
  return { keys: sum("keys"), bytes: sum("bytes"), historyBytes: sum("historyBytes") };
}
