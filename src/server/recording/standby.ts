/** Describes what has happened to a standby between two looks. */
import type { NewEvent } from "../../api/journal/journal.ts";
import type { StandbyState } from "../../net/wire/wire.ts";

export function standbyEvents(before: StandbyState | null, after: StandbyState | null): readonly NewEvent[] {
  if (after === null || after.notes === null) return [];
  const { loadReason, differentRevision, isTakingOver, isSourceLost } = after.notes;
  const wasTakingOver = before?.notes?.isTakingOver === true;
  const all: readonly (readonly [hasHappened: boolean, cause: string, text: string])[] = [
    [after.loads > (before?.loads ?? 0), "loaded", `loaded a snapshot of its source, because ${loadReason}`],
    [
      differentRevision > 0 && !before?.notes?.differentRevision,
      "differs",
      `differs from its source at revision ${differentRevision}`,
    ],
    [isTakingOver && !wasTakingOver, "takingOver", "began to take over"],
    [!isTakingOver && wasTakingOver && !after.isOpen, "aborted", "gave up its takeover"],
    [after.isOpen && !before?.isOpen, "opened", `took over${isSourceLost ? " from a lost source" : ""}`],
  ];
  return all
    .filter(([hasHappened]) => hasHappened)
    .map(([, cause, text]) => ({ kind: "standbyChanged", member: null, cause, text: `the standby ${text}` }));
}
