/**
 * Plans the writes that take changes back.
 *
 * Example: revision 7 wrote a and b, and revision 9 wrote b again. Undoing 7 requires mod_revision = 7 for each key, so
 * it restores a in revision 10 and reports b as changed again.
 */
import { RaftKvError } from "../../base/errors.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import { NO_LEASE, type Revision } from "../../engine/kv/key-version.ts";
import { diffKeysIntoWrites, hasLease, type PlannedWrite } from "../plan/planned-write.ts";
import { WritePlan, type PlanContext } from "../plan/write-plan.ts";
import { newestRevision, USE_ARCHIVE_HINT, type RevisionHistorySource } from "./history-source.ts";

export interface UndoGoal {
  /** "revision" reverts the changes of that one revision. "to" resets the key range to its state at that revision. */
  readonly kind: "revision" | "to";
  readonly revision: Revision;
  readonly range: KeyRange;
  /** The source of the old values: the cluster, or its archive. */
  readonly oldValueSource: RevisionHistorySource;
}

/**
 * Works out which writes the undo needs, without changing any key. Calls `onPartial` if the user lacks read permission
 * for part of the range. Rejects with RaftKvError.
 */
export async function planUndo(
  context: PlanContext,
  { kind, revision, range, oldValueSource }: UndoGoal,
  onPartial: () => void = () => {},
): Promise<WritePlan> {
  const { clusterHistory } = context;
  if (kind === "revision")
    return WritePlan.create(context, {
      writes: writesToRevertRevision(oldValueSource, range, revision, onPartial),
      isStale: true,
      keptDeletions: { since: revision, histories: [...new Set([oldValueSource, clusterHistory])] },
    });
  const since = await newestRevision(clusterHistory);
  return WritePlan.create(context, {
    writes: diffKeysIntoWrites(
      clusterHistory.keys({ range, revision: since }),
      oldValueSource.keys({ range, revision }),
    ),
    isStale: false,
    keptDeletions: { since, histories: [clusterHistory] },
  });
}

/**
 * Yields the puts and deletes that revert a revision. Calls `onPartial` if the user lacks read permission for part of
 * the range.
 */
async function* writesToRevertRevision(
  past: RevisionHistorySource,
  range: KeyRange,
  revision: Revision,
  onPartial: () => void,
): AsyncGenerator<readonly PlannedWrite[]> {
  const query = {
    range,
    firstRevision: revision,
    lastRevision: revision,
    withValues: true,
    withPrevious: true,
  };
  for await (const { changes, isPartial } of past.changes(query)) {
    if (isPartial) onPartial();
    if (changes.some(({ isPreviousCompacted }) => isPreviousCompacted)) {
      const problem =
        past.kind === "cluster"
          ? `are compacted. ${USE_ARCHIVE_HINT}`
          : "are older than the archive's beginning";
      throw new RaftKvError("failedPrecondition", `the values before revision ${revision} ${problem}`);
    }
    // A transaction can put a key and then delete it. Only the last change of each key has lasted.
    const lasting = [...new Map(changes.map((change) => [change.key, change])).values()];
    // Skip changes that left the key as it was before the revision.
    const real = lasting.filter(({ previous, isDeletion, value, lease }) =>
      isDeletion ? previous !== null : previous?.value !== value || previous.lease !== lease,
    );
    yield real.map(({ key, lease, previous, isDeletion }) => ({
      key,
      value: previous?.value ?? null,
      isLeased: lease !== NO_LEASE || hasLease(previous),
      expectedModRevision: isDeletion ? 0 : revision,
    }));
  }
}
