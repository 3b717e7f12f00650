/** Converts between revisions and times. */
import { readWithoutBlocking } from "../cold-values.ts";
import type { Revision } from "../key-version.ts";
import type { Steps } from "../steps.ts";
import type { StoreReader } from "../store/store-reader.ts";
import type { RevisionTimeLookupResult, RevisionTimeQuery } from "./history-types.ts";
import { isInFutureOrImplausiblyOld, PointInTimeSearch } from "./time-search.ts";

/**
 * Looks up the revision at a time, or the time of a revision. A time counts as being in the future only if it is after
 * both `nowMs` and the store's latest timestamp.
 *
 * Throws DamagedValueError if stored timestamps are damaged and cannot be repaired now. It stops throwing once the
 * timestamps are known to be lost on all members, and treats the affected revisions as having no timestamp.
 */
export function* convertBetweenRevisionAndTime(
  store: StoreReader,
  query: RevisionTimeQuery,
  nowMs: number,
): Steps<RevisionTimeLookupResult> {
  const { revision: present, compactedRevision: compacted, stamps } = store;
  const pace = store.newWorkBudget();
  function* timeOf(revision: Revision): Steps<number> {
    if (pace.shouldYield()) yield;
    return yield* readWithoutBlocking(() => stamps.at(revision)?.timeMs ?? 0);
  }
  function* answer(
    outcome: RevisionTimeLookupResult["outcome"],
    revision: Revision,
  ): Steps<RevisionTimeLookupResult> {
    return { outcome, revision, timeMs: yield* timeOf(revision) };
  }
  /** Returns the first revision at or after `from` that has a timestamp, or the current revision plus 1 if none has. */
  function* nextKnown(from: Revision): Steps<Revision> {
    if (stamps.firstStampedRevision === 0) return present + 1;
    let revision = Math.max(from, stamps.firstStampedRevision);
    while (revision <= present && (yield* timeOf(revision)) === 0) revision += 1;
    return revision;
  }
  const unpin = store.pin(compacted);
  try {
    if ("revision" in query) {
      if (query.revision > present) return yield* answer("future", present);
      return yield* query.revision < compacted
        ? answer("compacted", compacted)
        : answer("found", query.revision);
    }
    if (query.timeMs > Math.max(nowMs, stamps.clusterTimeMs)) return yield* answer("future", present);
    // Binary search invariant: revisions below `low` were committed at or before the query time. Revisions from `high`
    // on were committed after it.
    const oldest = Math.max(1, compacted);
    let [low, high] = [oldest, present + 1];
    const [stepped, fromMs] = stamps.lastBackwardJump ?? [0, 0];
    const firstKnown = yield* nextKnown(oldest);
    const ends = [yield* timeOf(firstKnown), yield* timeOf(present)] as const;
    const followsStep = stepped <= oldest && fromMs > ends[0] && !isInFutureOrImplausiblyOld(fromMs, nowMs);
    if (stepped > oldest || followsStep || ends.some((timeMs) => isInFutureOrImplausiblyOld(timeMs, nowMs))) {
      const search = new PointInTimeSearch(query.timeMs);
      if (followsStep) search.addTimestamp(oldest - 1, fromMs);
      for (let at = firstKnown; at <= present; at++) search.addTimestamp(at, yield* timeOf(at));
      const { first, last, isUnambiguous } = search.result(nowMs);
      if (!isUnambiguous && last >= oldest)
        return { ...(yield* answer("ambiguous", Math.max(first, oldest))), lastCandidate: last };
      low = high = Math.max(first + 1, oldest);
    }
    while (low < high) {
      const middle = low + Math.floor((high - low) / 2);
      const known = yield* nextKnown(middle);
      if (known < high && (yield* timeOf(known)) <= query.timeMs) low = known + 1;
      else high = middle;
    }
    if (low > present) return yield* answer("found", present);
    const known = yield* nextKnown(low);
    if (known > present) return { outcome: "unknown", revision: 0, timeMs: 0 };
    if (known > low) return yield* answer("unknown", known);
    return yield* low === oldest ? answer("compacted", oldest) : answer("found", low - 1);
  } finally {
    unpin();
  }
}
