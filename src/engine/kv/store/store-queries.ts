/** Range queries on the index and the history: counting keys, visiting them, and listing their changes. */
import { onlyKeyOf, type KeyRange } from "../key-range.ts";
import type { Revision } from "../key-version.ts";
import type { WorkBudget, Steps } from "../steps.ts";
import type { ChangeNumber, ChangeHistory } from "./history.ts";
import type { KeyIndex } from "./index/key-index.ts";
import type { StoreTables } from "./stored-version.ts";
import {
  PREVIOUS_VERSION_ID_COLUMN,
  KEY_REF_COLUMN,
  MOD_REVISION_COLUMN,
  NO_VERSION,
  VERSION_COUNTER_COLUMN,
  type VersionId,
} from "./version-table.ts";
import { ALGORITHM_THRESHOLDS } from "./tuning.ts";

export interface QueryableStore extends StoreTables {
  readonly keyIndex: KeyIndex;
  readonly history: ChangeHistory;
  readonly revision: Revision;
  versionIdIfKeyExistedAt(latest: VersionId, revision: Revision): VersionId;
}

/** `WorkBudget` measures work in keys. Visiting this many versions costs as much as reading one key. */
const VERSIONS_PER_WORK_UNIT = 8;

/**
 * Returns how many keys the range had at a pinned revision. Normally it takes the current count and undoes the later
 * creations and deletions. If there are far more later changes than keys, it counts the keys directly.
 */
export function* countKeysAt(
  store: QueryableStore,
  range: KeyRange,
  revision: Revision,
  pace: WorkBudget,
): Steps<number> {
  const { keyIndex, history, versions, keys } = store;
  const { live, all } = keyIndex.count(range);
  const [first, end] = [history.firstChangeSince(revision + 1), history.end];
  let count = live;
  if (end - first <= 4 * all) {
    for (let change = first; change < end; change++) {
      const id = history.versionIdOf(change);
      const version = versions.getFloat64(id, VERSION_COUNTER_COLUMN);
      const isInRange = version <= 1 && keys.isInRange(versions.get(id, KEY_REF_COLUMN), range);
      if (isInRange) count += version === 0 ? 1 : -1;
      if (pace.chargeAndCheckExhausted(1 / 8)) yield;
    }
    return count;
  }
  count = 0;
  yield* visitKeysAt(store, range, revision, false, pace, () => ++count > 0);
  return count;
}

/**
 * Calls `found` with the version of each key that the range had at `revision`. Stops when `found` returns false. The
 * caller must pin `revision` if the store can change between steps.
 */
export function* visitKeysAt(
  store: QueryableStore,
  range: KeyRange,
  revision: Revision,
  isBackwards: boolean,
  pace: WorkBudget,
  found: (id: VersionId) => boolean,
): Steps<void> {
  let visitedCount = 0;
  const visit = (latest: VersionId): boolean => {
    const id = store.versionIdIfKeyExistedAt(latest, revision);
    visitedCount += 1;
    return id === NO_VERSION || found(id);
  };
  const key = onlyKeyOf(range);
  if (key !== null) return void visit(store.keyIndex.latestVersionIdOfKey(key));
  for (let rest: KeyRange | null = range; rest !== null; visitedCount = 0) {
    rest = store.keyIndex.visit(rest, pace.keysPerStep, isBackwards, visit);
    if (pace.chargeAndCheckExhausted(visitedCount)) yield;
  }
}

/**
 * Yields the committed changes of a range from revision `since` on, in order. Yields null when the caller should pause.
 * During a pause, revision `since - 1` must be pinned.
 *
 * There are two ways to find the changes. A scan of the history yields them in order, but also visits the changes of
 * all other keys. A walk of each key's version list visits only relevant changes, but must finish before it can yield
 * the oldest. This function starts with the scan. After skipping many unrelated changes, it tries the walk, limited to
 * about as much work as the scan has wasted.
 */
export function* findChangesInKeyRange(
  store: QueryableStore,
  range: KeyRange,
  since: Revision,
  pace: WorkBudget,
): Generator<ChangeNumber | null, void, undefined> {
  const { history, versions, keys, revision } = store;
  const end = history.firstChangeSince(revision + 1);
  let [skipped, maxRows] = [0, Math.ceil(pace.keysPerStep / 8)];
  for (let change = history.firstChangeSince(since); change < end; change++) {
    const isWanted = keys.isInRange(versions.get(history.versionIdOf(change), KEY_REF_COLUMN), range);
    if (isWanted) yield change;
    if ((isWanted || change % VERSIONS_PER_WORK_UNIT === 0) && pace.chargeAndCheckExhausted(1)) yield null;
    if (isWanted || ++skipped < maxRows || end - change < maxRows) continue;
    const found = yield* changesFromVersionChains(store, range, change, end, maxRows, pace);
    maxRows *= 4;
    if (found === null) continue;
    for (const each of found) {
      yield each;
      if (pace.chargeAndCheckExhausted(1)) yield null;
    }
    return;
  }
}

/**
 * Finds the changes to the keys in `range` by walking each key's version list. Returns their positions in the history,
 * sorted and limited to [from, end). Returns null if the walk visits more than `maxRows` versions, or finds too many
 * changes to sort in one step.
 */
function* changesFromVersionChains(
  { history, versions, keyIndex }: QueryableStore,
  range: KeyRange,
  from: ChangeNumber,
  end: ChangeNumber,
  maxRows: number,
  pace: WorkBudget,
): Generator<null, Float64Array | null, undefined> {
  const first = history.revisionOf(from);
  const maxFound = ALGORITHM_THRESHOLDS.chainChangesPerStepKey * pace.keysPerStep;
  const found: ChangeNumber[] = [];
  let rows = 0;
  const isTooMuch = (): boolean => rows > maxRows || found.length > maxFound;
  const visit = (latest: VersionId): boolean => {
    rows += 1;
    for (
      let id = latest;
      id !== NO_VERSION && versions.getFloat64(id, MOD_REVISION_COLUMN) >= first;
      id = versions.get(id, PREVIOUS_VERSION_ID_COLUMN)
    ) {
      const change = history.changeNumberOf(id);
      if (change >= from && change < end) found.push(change);
      rows += 1;
      if (isTooMuch()) break;
    }
    return !isTooMuch();
  };
  for (let rest: KeyRange | null = range; rest !== null;) {
    const before = rows;
    rest = keyIndex.visit(rest, VERSIONS_PER_WORK_UNIT * pace.keysPerStep, false, visit, first);
    if (pace.chargeAndCheckExhausted((rows - before) / VERSIONS_PER_WORK_UNIT)) yield null;
  }
  return isTooMuch() ? null : Float64Array.from(found).toSorted();
}
