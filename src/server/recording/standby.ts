/** Derives journal events from the change in a standby's state between two polls. */
import type { NewEvent } from "../../api/journal/journal.ts";
import { standbyPhaseOf } from "../../health/standby-phase.ts";
import { formatLoadOnSource, replicationHaltReason } from "../../health/standby.ts";
import type { StandbyState } from "../../net/wire/wire.ts";

export function eventsForStandbyStateChange(
  before: StandbyState | null,
  after: StandbyState | null,
): readonly NewEvent[] {
  if (after === null || after.notes === null) return [];
  const { loadReason, differentRevision, isTakingOver, isSourceLost, awaitsUsers, hasFrozenUsers, cost } =
    after.notes;
  const wasTakingOver = before?.notes?.isTakingOver === true;
  const phase = standbyPhaseOf(after).name;
  const formerPhase = before && standbyPhaseOf(before).name;
  const asked = cost ? `. Asked of the source so far: ${formatLoadOnSource(cost)}` : "";
  const all: readonly (readonly [hasHappened: boolean, cause: string, text: string])[] = [
    [
      after.loads > (before?.loads ?? 0),
      "loaded",
      `loaded a snapshot of its source, because ${loadReason}${asked}`,
    ],
    [
      differentRevision > 0 && !before?.notes?.differentRevision,
      "differs",
      `differs from its source at revision ${differentRevision}`,
    ],
    [phase === "held" && formerPhase !== "held", "held", `is held: ${replicationHaltReason(after)}`],
    [phase === "following" && formerPhase === "held", "resumed", "follows its source again"],
    [
      awaitsUsers && !before?.notes?.awaitsUsers,
      "usersWait",
      `waits for a snapshot with the changed users of its source${asked}`,
    ],
    [
      hasFrozenUsers && !before?.notes?.hasFrozenUsers,
      "usersFrozen",
      "copies no users until --reload: they have changed behind a fence that checks no rights",
    ],
    [isTakingOver && !wasTakingOver, "takingOver", "began to take over"],
    [phase === "sealed" && formerPhase !== "sealed", "sealed", "has everything of its fenced source"],
    [!isTakingOver && wasTakingOver && !after.isOpen, "aborted", "gave up its takeover"],
    [after.isOpen && !before?.isOpen, "opened", `took over${isSourceLost ? " from a lost source" : ""}`],
  ];
  return all
    .filter(([hasHappened]) => hasHappened)
    .map(([, cause, text]) => ({ kind: "standbyChanged", member: null, cause, text: `the standby ${text}` }));
}
