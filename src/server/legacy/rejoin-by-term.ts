/**
 * How a member rejoins below cluster version 4, which has no incarnations (lifecycle/steps/rejoin.ts).
 *
 * All other voters must be voting, with equal configurations. M is their highest term. The new files get currentTerm = M + 1 and
 * votedFor = the member itself, and abstain until the log has an entry of term M + 1 or later.
 *
 * Why this is safe: a candidate saves its term before it asks for votes, so the old server neither gave nor received a vote in a term
 * after M. So the leader of a later term is elected by other members alone, and has every committed entry (Raft
 * §5.4.1). This protocol has one weakness: nothing keeps
 * the old files from voting if they come back.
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
