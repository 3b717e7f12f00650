/** Lists the past changes in a key range, with their times and authors, one page at a time. */
import { memoryShares } from "../../../base/process/memory-shares.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { invalidArgumentError } from "../../../base/received.ts";
import { isInRange, onlyKeyOf, type KeyRange } from "../key-range.ts";
import type { KeyVersion, Revision } from "../key-version.ts";
import { BYTES_PER_WORK_UNIT, type WorkBudget, type Steps } from "../steps.ts";
import { readWithoutBlocking } from "../cold-values.ts";
import type { ChangeNumber, StoreReader, VersionId } from "../store/store-reader.ts";
import { parseStamp } from "./author.ts";
import type { HistoryChange, ChangesPage, ChangesQuery, PastVersion } from "./history-types.ts";
import { ALGORITHM_THRESHOLDS } from "../store/tuning.ts";

/** The keys and client addresses that the caller of a history query is permitted to see. */
export interface HistoryVisibility {
  /** The key ranges that the reader may see, or null for all keys. */
  readonly readableRanges: readonly KeyRange[] | null;
  readonly showsClientAddresses: boolean;
}

export const FULL_VISIBILITY: HistoryVisibility = { readableRanges: null, showsClientAddresses: true };

const MAX_CHANGES_PER_PAGE = 4096;
/** The size overhead of a change in a page, excluding its key, values and author. */
const CHANGE_OVERHEAD_BYTES = 100;
/**
 * A page is cut short after this many steps (slices of a few milliseconds of work), so that the response is ready
 * within a second.
 */
const MAX_STEPS_PER_PAGE = 200;

/**
 * The part of the store's history that a query has yet to read. It is given both as an inclusive range of revisions,
 * and as the corresponding positions in the store's list of changes.
 */
interface HistoryRange {
  readonly firstRevision: Revision;
  readonly lastRevision: Revision;
  readonly firstChangeNumber: ChangeNumber;
  readonly exclusiveEndChangeNumber: ChangeNumber;
}

/**
 * Returns one page of changes. Throws RaftKvError "failedPrecondition" for compacted or future revisions,
 * "invalidArgument" for a bad cursor, and DamagedValueError.
 */
export function* readChangesPage(
  store: StoreReader,
  query: ChangesQuery,
  visibility: HistoryVisibility = FULL_VISIBILITY,
): Steps<ChangesPage> {
  const { revision, compactedRevision, history } = store;
  const span = unreadHistoryRange(store, query);
  const unpin = store.pin(compactedRevision);
  try {
    const pace = store.newWorkBudget();
    const limit = Math.min(query.limit || MAX_CHANGES_PER_PAGE, MAX_CHANGES_PER_PAGE);
    const maxBytes = Math.min(ALGORITHM_THRESHOLDS.pageBytes, memoryShares.get().answerPageBytes);
    const isVisible = (key: string): boolean =>
      isInRange(key, query.range) &&
      (visibility.readableRanges?.some((range) => isInRange(key, range)) ?? true);
    const candidates = yield* findKeyVersionsForPage(store, query, span, limit + 1, isVisible, pace);
    const changes: HistoryChange[] = [];
    let [cursor, bytes, skipped, steps] = ["", 0, 0, 0];
    for (const id of candidates) {
      const isWanted = isVisible(store.keyOf(id));
      const isFull = changes.length === limit || bytes >= maxBytes;
      if (
        (isWanted && isFull) ||
        skipped === ALGORITHM_THRESHOLDS.pageSkippedChanges ||
        steps === MAX_STEPS_PER_PAGE
      ) {
        const at = store.numericField(id, "modRevision");
        const position =
          at < compactedRevision || at === 1 ? 0 : history.changeNumberOf(id) - history.firstChangeSince(at);
        cursor = `${at}.${position}.${span.lastRevision}`;
        break;
      }
      const before = bytes;
      if (isWanted) {
        const change = yield* readWithoutBlocking(() =>
          toHistoryChange(store, id, query, visibility, compactedRevision),
        );
        changes.push(change);
        bytes += CHANGE_OVERHEAD_BYTES + change.key.length + change.value.length;
        bytes += (change.previous?.value.length ?? 0) + (change.stamp?.user.length ?? 0);
      } else skipped += 1;
      if (!pace.chargeAndCheckExhausted(isWanted ? 1 + (bytes - before) / BYTES_PER_WORK_UNIT : 1 / 4))
        continue;
      steps += 1;
      yield;
    }
    return { changes, cursor, revision, compactedRevision, isPartial: visibility.readableRanges !== null };
  } finally {
    unpin();
  }
}

/**
 * Returns the range of the history that the query has yet to read. A cursor has three numbers, separated by dots: the
 * next revision, the position within that revision, and the query's last revision.
 */
function unreadHistoryRange(store: StoreReader, query: ChangesQuery): HistoryRange {
  const { history, revision, compactedRevision } = store;
  const { firstRevision = 0, lastRevision = 0, newestFirst = false, cursor = "" } = query;
  const [, at = 0, position = 0, end = 0] =
    /^(\d{1,16})\.(\d{1,10})\.(\d{1,16})$/.exec(cursor)?.map(Number) ?? [];
  if (cursor !== "" && (at === 0 || at > end))
    throw invalidArgumentError("the cursor is not one of an earlier page");
  let [first, last] = [firstRevision, end || lastRevision || revision];
  // A reader that has seen all changes polls for new ones from `revision + 1`, so allow that value for `first`.
  if (last > revision || first > revision + 1) {
    const what = `revision ${Math.max(first, last)} is in the future: the present one is ${revision}`;
    throw new RaftKvError("failedPrecondition", what);
  }
  if (at > 0) [first, last] = newestFirst ? [first, at] : [at, last];
  const needed = first > 0 ? first : at > 0 ? Infinity : last;
  if (needed < compactedRevision) {
    const what = `revision ${needed} is compacted: the oldest one is ${compactedRevision}`;
    throw new RaftKvError("failedPrecondition", what);
  }
  const from = history.firstChangeSince(Math.max(first, compactedRevision));
  const span = {
    firstRevision: first,
    lastRevision: last,
    firstChangeNumber: from,
    exclusiveEndChangeNumber: Math.max(from, history.firstChangeSince(last + 1)),
  };
  if (at === 0) return span;
  const next = history.firstChangeSince(at) + position;
  return newestFirst
    ? { ...span, exclusiveEndChangeNumber: Math.min(span.exclusiveEndChangeNumber, next + 1) }
    : { ...span, firstChangeNumber: Math.max(from, next) };
}

/**
 * Returns ids of key versions, in the page's order. The result includes the first `count` versions whose keys pass
 * `isVisible`. It can also include versions of other keys, so the caller must still filter it.
 */
function* findKeyVersionsForPage(
  store: StoreReader,
  query: ChangesQuery,
  span: HistoryRange,
  count: number,
  isVisible: (key: string) => boolean,
  pace: WorkBudget,
): Steps<Iterable<VersionId>> {
  const { range, newestFirst = false } = query;
  const { history, compactedRevision } = store;
  const key = onlyKeyOf(range);
  const latest = store.latestVersionIds(range, ALGORITHM_THRESHOLDS.pageChainKeys);
  if (latest === null || (key === null && span.exclusiveEndChangeNumber - span.firstChangeNumber <= count))
    return scanHistory(store, span, newestFirst);
  // Walk each key's versions from the newest to the oldest. Keep only the `count` changes that come first in the page's
  // order.
  let found: ChangeNumber[] = [];
  const trimmed = (): ChangeNumber[] =>
    found.toSorted((a, b) => (newestFirst ? b - a : a - b)).slice(0, count);
  const oldest = Math.max(2, compactedRevision, span.firstRevision);
  const base =
    key !== null && span.firstRevision <= 1 ? store.versionIdAt(key, Math.max(1, compactedRevision)) : null;
  const baseRevision = base === null ? Infinity : store.numericField(base, "modRevision");
  // The walk must stop at versions written before revision `oldest`. The query's pin may not cover them, so a
  // compaction could free them whenever this generator yields.
  const isKept = (id: VersionId | null): id is VersionId =>
    id !== null && store.numericField(id, "modRevision") >= oldest;
  const starts = latest.filter((id) => isKept(id) && isVisible(store.keyOf(id)));
  let visitedCount = 0;
  // An oldest-first page needs each key's oldest versions, but versions are linked newest first. To avoid walking
  // through all the newer ones, search only a short window at the start of the history. `newestVersionIdAt` jumps to
  // each key's last version in that window. If the page is not full, go on to the next window, four times as wide.
  let width = newestFirst ? Infinity : 4 * count;
  for (
    let from = span.firstChangeNumber;
    from < span.exclusiveEndChangeNumber && found.length < count;
    from += width, width *= 4
  ) {
    const end = Math.min(span.exclusiveEndChangeNumber, from + width);
    for (const start of starts) {
      let id = store.newestVersionIdAt(start, history.revisionOf(end - 1));
      for (let taken = 0; isKept(id); id = store.previousVersionId(id)) {
        const change = history.changeNumberOf(id);
        if (change < from || (newestFirst && taken === count)) break;
        if (change < end) taken += 1;
        if (change < end && found.push(change) === 2 * count) found = trimmed();
        // Following each key's chain of versions has taken too long. For keys that change this often, a sequential scan
        // of the history is cheaper.
        if (++visitedCount === ALGORITHM_THRESHOLDS.pageSkippedChanges && baseRevision >= oldest)
          return scanHistory(store, span, newestFirst);
        if (pace.chargeAndCheckExhausted(1 / 8)) yield;
      }
      if (pace.shouldYield()) yield;
    }
  }
  const ids = trimmed().map((change) => history.versionIdOf(change));
  if (base === null || baseRevision >= oldest || baseRevision > span.lastRevision) return ids;
  return newestFirst ? [...ids, base] : [base, ...ids];
}

function* scanHistory(
  { history }: StoreReader,
  { firstChangeNumber, exclusiveEndChangeNumber }: HistoryRange,
  isBackwards: boolean,
): Generator<VersionId> {
  for (let n = 0; n < exclusiveEndChangeNumber - firstChangeNumber; n++)
    yield history.versionIdOf(isBackwards ? exclusiveEndChangeNumber - 1 - n : firstChangeNumber + n);
}

/** Builds a page's entry for the key version `id`. `compacted` is the compacted revision when the query began. */
function toHistoryChange(
  store: StoreReader,
  id: VersionId,
  { withValues = false, withPrevious = false }: ChangesQuery,
  visibility: HistoryVisibility,
  compacted: Revision,
): HistoryChange {
  const current = store.keyVersionById(id);
  const stored = store.stamps.at(current.modRevision);
  const stamp = stored === null ? null : parseStamp(stored);
  const isKept = current.modRevision > compacted;
  const previous = withPrevious && isKept ? versionBefore(store, current) : null;
  return {
    ...toPastVersion(current, withValues),
    key: current.key,
    isDeletion: current.version === 0,
    stamp: stamp === null || visibility.showsClientAddresses ? stamp : { ...stamp, address: "" },
    previous: previous === null ? null : toPastVersion(previous, withValues),
    isPreviousCompacted: withPrevious && !isKept && current.version !== 1,
  };
}

/** Returns the version that the key had just before the revision of `change`, or null if the key did not exist then. */
function versionBefore(store: StoreReader, change: KeyVersion): KeyVersion | null {
  let former = store.history.previousVersionOf(change);
  while (former?.modRevision === change.modRevision) former = store.history.previousVersionOf(former);
  return former?.version === 0 ? null : former;
}

function toPastVersion(found: KeyVersion, withValue: boolean): PastVersion {
  const { modRevision, createRevision, version, lease, valueLength } = found;
  const value = withValue ? (found.value ?? "") : "";
  return { revision: modRevision, createRevision, version, lease, value, valueLength };
}
