/** Questions about a range that cost less than visiting it. */
import { onlyKeyOf, type KeyRange } from "../key-range.ts";
import type { KeyVersion, Revision } from "../key-version.ts";
import type { Pace, Steps } from "../steps.ts";
import type { History } from "./history.ts";
import type { KeyIndex } from "./key-index.ts";
import { StoredVersion, type Tables } from "./stored-version.ts";
import { FORMER, KEY, MOD, NO_VERSION, ORDINAL, VERSION, type VersionId } from "./version-table.ts";

export interface QueriedStore extends Tables {
  readonly index: KeyIndex;
  readonly history: History;
  readonly revision: Revision;
  readonly historyStart: Revision;
  visible(latest: VersionId, revision: Revision): VersionId;
}

/** How many keys and versions `changesOf` looks at, at most and for each key of a step. */
const MAX_LOOKED = 1000;
const LOOKED_PER_STEP_KEY = 30;

/**
 * Returns how many keys the range had at a revision, which must be pinned. It corrects the present count by the changes since,
 * unless the range is smaller than those.
 */
export function* countAt(
  store: QueriedStore,
  range: KeyRange,
  revision: Revision,
  pace: Pace,
): Steps<number> {
  const { index, history, versions, keys } = store;
  const { live, all } = index.count(range);
  const [first, end] = [history.firstFrom(revision + 1), history.end];
  let count = live;
  if (end - first <= 4 * all) {
    for (let change = first; change < end; change++) {
      const id = history.idOf(change);
      const version = versions.wide(id, VERSION);
      const key = versions.get(id, KEY);
      const isInRange =
        version <= 1 &&
        keys.compare(key, range.start) >= 0 &&
        (range.end === null || keys.compare(key, range.end) < 0);
      if (isInRange) count += version === 0 ? 1 : -1;
      if (pace.spend(1 / 8)) yield;
    }
    return count;
  }
  count = 0;
  yield* visitAt(store, range, revision, false, pace, () => ++count > 0);
  return count;
}

/** Calls `found` with the live versions of a range at a revision, until it returns false. Between steps, the revision must be pinned. */
export function* visitAt(
  store: QueriedStore,
  range: KeyRange,
  revision: Revision,
  isBackwards: boolean,
  pace: Pace,
  found: (id: VersionId) => boolean,
): Steps<void> {
  let looked = 0;
  const visit = (latest: VersionId): boolean => {
    const id = store.visible(latest, revision);
    looked += 1;
    return id === NO_VERSION || found(id);
  };
  const key = onlyKeyOf(range);
  if (key !== null) return void visit(store.index.latest(key));
  for (let rest: KeyRange | null = range; rest !== null; looked = 0) {
    rest = store.index.visit(rest, pace.stepKeys, isBackwards, visit);
    if (pace.spend(looked)) yield;
  }
}

/**
 * Returns the committed changes from a revision on, in their order: at least those of the range. If its keys have few versions,
 * it finds them without reading the history, which may have a million changes.
 */
export function changesOf(store: QueriedStore, range: KeyRange, since: Revision): Iterable<KeyVersion> {
  const { versions, history, revision } = store;
  const first = Math.max(since, store.historyStart);
  const maxLooked = Math.min(MAX_LOOKED, LOOKED_PER_STEP_KEY * store.segments.tuning.stepKeys);
  const found: VersionId[] = [];
  let looked = 0;
  store.index.visit(range, Infinity, false, (latest) => {
    for (let id = latest; id !== NO_VERSION && looked <= maxLooked; id = versions.get(id, FORMER)) {
      const modRevision = versions.wide(id, MOD);
      if (modRevision < first) break;
      if (modRevision <= revision) found.push(id);
      looked += 1;
    }
    return ++looked <= maxLooked;
  });
  if (looked > maxLooked) return history.between(since, revision);
  // Ordinals have 32 bits, and begin again at 0.
  const order = (a: VersionId, b: VersionId): number =>
    versions.wide(a, MOD) - versions.wide(b, MOD) ||
    (versions.get(a, ORDINAL) - versions.get(b, ORDINAL)) | 0;
  return found.toSorted(order).map((id) => new StoredVersion(store, id));
}
