/**
 * Executes a range request with etcd's semantics for count, revision filters, order and limit. A request that is sorted
 * by key stops scanning at its limit.
 */
import { onlyKeyOf } from "../key-range.ts";
import type { Revision } from "../key-version.ts";
import { positionOfLowest, radixSortIndexesByValue } from "../sorting.ts";
import type { WorkBudget, Steps } from "../steps.ts";
import type { StoreReader, VersionId } from "../store/store-reader.ts";
import { VersionList, type IncludedFields, type VersionIds } from "../store/version-list.ts";
import type { RangeOperation, RangeResult } from "./transaction.ts";
import { sortByValue } from "./value-order.ts";

/** Returns why a revision cannot be read, or null if it is readable. Revision 0 means the current revision. */
export function revisionRefusal(
  { revision: latest, compactedRevision }: Pick<StoreReader, "revision" | "compactedRevision">,
  revision: Revision,
): "compacted" | "futureRevision" | null {
  if (revision > latest) return "futureRevision";
  return revision > 0 && revision < compactedRevision ? "compacted" : null;
}

/**
 * Executes a range request for a single key. Returns null if the range is not a single key. `present` is the store's
 * current revision, which goes into the response header and is the default revision to read.
 */
export function readSingleKey(
  store: StoreReader,
  operation: RangeOperation,
  present: Revision,
): RangeResult | null {
  const key = onlyKeyOf(operation.range);
  if (key === null) return null;
  const id = store.versionIdAt(key, operation.revision > 0 ? operation.revision : present);
  const isShown = id !== null && !operation.countOnly && passesRevisionFilters(store, id, operation);
  const versions = toVersionList(store, isShown ? [id] : [], operation);
  return { kind: "range", revision: present, versions, more: false, count: Number(id !== null) };
}

/** Reads any range, in steps. The caller must keep the revision being read pinned until the last step. */
export function* readRange(
  store: StoreReader,
  operation: RangeOperation,
  present: Revision,
  pace: WorkBudget,
): Steps<RangeResult> {
  const single = readSingleKey(store, operation, present);
  if (single !== null) return single;
  const { range, limit, countOnly, order, sortBy } = operation;
  const revision = operation.revision > 0 ? operation.revision : present;
  // Fetch one key beyond the limit, to compute the `more` flag.
  const enough = limit > 0 && canStopScanAtLimit(operation) ? limit + 1 : Infinity;
  let ids = countOnly ? [] : yield* findVersionIds(store, operation, revision, enough, pace);
  const hasAll = !countOnly && ids.length < enough && !hasRevisionFilters(operation);
  const count = hasAll ? ids.length : yield* store.countKeysAt(range, revision, pace);
  const direction = order === "descending" ? -1 : 1;
  const more = limit > 0 && ids.length > limit;
  const shown = more ? limit : ids.length;
  if (sortBy === "value") yield* sortByValue(store, ids, direction, shown, pace);
  else if (sortBy !== "key") {
    const all = ids;
    const numberAt = (at: number): number => direction * store.numericField(all[at] as VersionId, sortBy);
    const positions =
      shown === 1
        ? [yield* positionOfLowest(all.length, numberAt, pace)]
        : yield* radixSortIndexesByValue(all.length, numberAt, pace);
    ids = all.slice(0, shown);
    for (let at = 0; at < shown; at++) ids[at] = all[positions[at] as number] as VersionId;
  }
  if (ids.length > shown) ids = ids.slice(0, shown);
  return { kind: "range", revision: present, versions: toVersionList(store, ids, operation), more, count };
}

/** Returns up to `enough` versions that pass the revision filters. */
function* findVersionIds(
  store: StoreReader,
  operation: RangeOperation,
  revision: Revision,
  enough: number,
  pace: WorkBudget,
): Steps<VersionIds> {
  const { range, order, sortBy } = operation;
  let ids = [] as VersionIds;
  let length = 0;
  let capacity = pace.keysPerStep;
  const isFiltered = hasRevisionFilters(operation);
  const found = (id: VersionId): boolean => {
    if (isFiltered && !passesRevisionFilters(store, id, operation)) return true;
    if (length === capacity) {
      const expected = isFiltered ? 0 : store.count(range);
      capacity = Math.min(enough, Math.max(2 * length, expected));
      const larger = new Uint32Array(capacity);
      larger.set(ids);
      ids = larger;
    }
    ids[length++] = id;
    return length < enough;
  };
  yield* store.visitKeysAt(range, revision, sortBy === "key" && order === "descending", pace, found);
  return ids.length > length ? ids.slice(0, length) : ids;
}

/**
 * Returns whether a range should be read lazily: its result is probably long, and its keys can be counted without
 * visiting them.
 */
export function shouldDeferReadingRange(store: StoreReader, operation: RangeOperation): boolean {
  const { range, limit, countOnly, sortBy } = operation;
  // A sort needs a lot of memory, so it is never deferred. Deferred reads run while responses are sent, so many sorts
  // could run at once. A read that is not deferred runs while its log entry is applied, one entry at a time.
  if (countOnly || sortBy !== "key" || hasRevisionFilters(operation)) return false;
  return (limit <= 0 || limit > store.maxKeysPerStep) && store.count(range) > store.maxKeysPerStep;
}

/**
 * Reading a range while a write transaction's log entry is applied delays all later entries. So this only counts
 * the keys, and returns a result that looks them up on first use. Only the member that answers the client uses the
 * result, so the lookup never runs on other members or during log replay.
 */
export function* lazyRangeResult(
  store: StoreReader,
  operation: RangeOperation,
  present: Revision,
  pace: WorkBudget,
): Steps<RangeResult> {
  const { range, limit, revision, keysOnly } = operation;
  const count = yield* store.countKeysAt(range, revision > 0 ? revision : present, pace);
  const more = limit > 0 && count > limit;
  function* search(): Steps<VersionList> {
    return (yield* readRange(store, operation, present, store.newWorkBudget())).versions;
  }
  const versions = new VersionList(
    store,
    { length: more ? limit : count, lookUpVersions: search },
    keysOnly ? "keys" : "all",
  );
  return { kind: "range", revision: present, versions, more, count };
}

/**
 * Returns whether the scan can stop at the request's limit, instead of reading the whole range to sort it. It can if
 * the result is sorted by key. It also can if the request has no sort order and no revision filter, because etcd then
 * applies the limit first and sorts only the keys within the limit.
 */
export function canStopScanAtLimit(operation: RangeOperation): boolean {
  return operation.sortBy === "key" || (operation.order === "none" && !hasRevisionFilters(operation));
}

function toVersionList(store: StoreReader, ids: VersionIds, operation: RangeOperation): VersionList {
  // With `keys_only`, etcd also omits leases, unless it sorts by value.
  const withoutValues: IncludedFields = operation.sortBy === "value" ? "keysAndLeases" : "keys";
  return new VersionList(store, ids, operation.keysOnly ? withoutValues : "all");
}

function hasRevisionFilters(operation: RangeOperation): boolean {
  const { minModRevision, maxModRevision, minCreateRevision, maxCreateRevision } = operation;
  return minModRevision !== 0 || maxModRevision !== 0 || minCreateRevision !== 0 || maxCreateRevision !== 0;
}

function passesRevisionFilters(store: StoreReader, id: VersionId, operation: RangeOperation): boolean {
  const { minModRevision, maxModRevision, minCreateRevision, maxCreateRevision } = operation;
  const modRevision = store.numericField(id, "modRevision");
  const createRevision = store.numericField(id, "createRevision");
  return (
    modRevision >= minModRevision &&
    createRevision >= minCreateRevision &&
    (maxModRevision === 0 || modRevision <= maxModRevision) &&
    (maxCreateRevision === 0 || createRevision <= maxCreateRevision)
  );
}
