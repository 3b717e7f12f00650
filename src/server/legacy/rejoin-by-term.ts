/**
 * How a member rejoins below cluster version 4, the version that adds incarnations (lifecycle/steps/rejoin.ts).
 *
 * All other voters must report the same configuration, and none may be abstaining. Let M be their highest term. The
 * member's new files get currentTerm = M + 1 and votedFor = the member itself. The member then abstains until its log
 * has an entry of term M + 1 or later.
 *
 * Why this is safe:
 * 1. Candidates and voters save a term before they exchange votes in it, and no other voter has saved a term after M.
 * 2. So before the member lost its files, it neither gave nor received a vote in a term after M.
 * 3. So the leader of a term after M is elected by other members alone, and has every committed entry (Raft §5.4.1).
 *
 * The protocol has one weakness: if the lost files turn up again, a process that starts from them can still vote.
 */
import { isSameConfiguration } from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { hardStateAfterDiskLoss, type HardState } from "../../engine/raft/hard-state.ts";
import type { ServerStatus } from "../../net/wire/wire.ts";

/**
 * Returns the initial state of the rejoining member `id`, given the statuses of all other voters. Returns an error
 * message instead if a rejoin is not safe now.
 */
export function legacyRejoinState(
  id: MemberId,
  statuses: readonly ServerStatus[],
): { readonly hardState: HardState; readonly membersFrom: number } | string {
  // No other voter may be abstaining, or a majority could consist of servers that have forgotten entries.
  const abstaining = statuses.find(({ abstains }) => abstains);
  if (abstaining !== undefined)
    return `server ${abstaining.id} was replaced and is still catching up: try again later`;
  // A configuration that only some voters have might still be rolled back, so all of them must report the same one.
  if (!statuses.every(({ members }) => isSameConfiguration(members, statuses[0]?.members ?? [])))
    return "a membership change is in progress: try again";
  return {
    hardState: hardStateAfterDiskLoss(Math.max(...statuses.map(({ term }) => term)), id),
    membersFrom: Math.max(...statuses.map(({ configurationIndex }) => configurationIndex)),
  };
}
