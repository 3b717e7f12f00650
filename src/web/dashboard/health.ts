import { type Problem } from "../../health/problems.ts";
import { countVotersAboveQuorum } from "../../health/advice.ts";
import { leaderOf } from "../../net/wire/leader-of.ts";
import type { MemberStatus } from "../../net/wire/wire.ts";
import { memberName } from "../../health/naming.ts";
import { pluralize } from "../../base/format.ts";

/** The CSS class that colours a status. */
export type StatusColour = "good" | "warning" | "bad" | "accent" | "muted";

export function problemColour({ severity }: Problem): StatusColour {
  return severity === "error" ? "bad" : "warning";
}

export function clusterHealthBadge(
  members: readonly MemberStatus[],
  [worst]: readonly Problem[],
): readonly [StatusColour, label: string, detail: string] {
  const [spare, leaderId] = [countVotersAboveQuorum(members), leaderOf({ members })];
  const tolerance =
    spare > 0
      ? `The cluster survives the loss of ${pluralize(spare, "member")}`
      : "The next failure stops the cluster";
  const detail = leaderId === null ? "" : `${memberName(members, leaderId)} leads. ${tolerance}.`;
  return worst === undefined ? ["good", "Healthy", detail] : [problemColour(worst), worst.title, detail];
}
