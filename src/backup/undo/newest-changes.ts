import type { ChangesQuery, HistoryChange } from "../../engine/kv/history/history-types.ts";
import { ClusterHistorySource } from "./cluster-history-source.ts";
import type { ChangeBatch, RevisionHistorySource } from "./history-source.ts";

/** Resolves to the newest `limit` changes that match the query, the oldest first. Rejects with RaftKvError. */
export async function newestChanges(
  past: RevisionHistorySource,
  query: Omit<ChangesQuery, "cursor" | "newestFirst" | "limit">,
  limit: number,
): Promise<ChangeBatch> {
  const changes: HistoryChange[] = [];
  let isPartial = false;
  if (past instanceof ClusterHistorySource) {
    for await (const page of past.changes({ ...query, newestFirst: true, limit })) {
      changes.push(...page.changes);
      isPartial ||= page.isPartial;
      if (changes.length >= limit) break;
    }
    return { changes: changes.slice(0, limit).toReversed(), isPartial };
  }
  // An archive is read by replaying its log, which only goes forwards.
  for await (const page of past.changes(query)) {
    changes.push(...page.changes);
    isPartial ||= page.isPartial;
    changes.splice(0, changes.length - limit);
  }
  return { changes, isPartial };
}
