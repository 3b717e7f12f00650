/** Detects that a cluster with keys was replaced by an empty one, for example after all volumes were lost (K7 in RULES.md). */
import type { ArchivedHistory } from "./catalogue.ts";
import { findOriginMarker } from "./choice.ts";
import { lastKeyCount } from "./coverage-text.ts";

/**
 * If the cluster archived in `own` started empty and replaced a cluster that had keys, returns the replaced cluster's
 * history. If several histories qualify, returns the latest. Returns null if none does, or if `own` has no base
 * snapshot yet.
 */
export function findHistoryReplacedByEmptyCluster(
  all: readonly ArchivedHistory[],
  own: ArchivedHistory,
): ArchivedHistory | null {
  const base = own.spans[0]?.bases[0];
  // If there are more revisions than log entries, the cluster did not start empty. It started from a snapshot, such as
  // one that etcdutl restored.
  if (base === undefined || base.revision > base.index + 1) return null;
  const others = all.filter(({ clusterId }) => clusterId !== own.clusterId);
  if (others.some((other) => (findOriginMarker(own, other)?.index ?? 0) > 0)) return null;
  const lost = others.filter(
    (other) =>
      isSuccessorHistory(own, other) &&
      (lastKeyCount(other) ?? 0) > (base.trace?.keyCount ?? 0) &&
      other.objects.some((each) => each.kind !== "hash" && each.revision > base.revision),
  );
  return lost.find((other) => !lost.some((later) => isSuccessorHistory(later, other))) ?? null;
}

/** Returns whether `later` began after `earlier`, and no agent has recorded that the cluster of `earlier` kept running. */
function isSuccessorHistory(later: ArchivedHistory, earlier: ArchivedHistory): boolean {
  return (
    (findOriginMarker(later, earlier)?.parentLastIndex ?? 0) > 0 &&
    findOriginMarker(earlier, later)?.parentLastIndex !== 0
  );
}
