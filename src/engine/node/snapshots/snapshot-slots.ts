/**
 * Spreads the snapshots of the voters, whose logs reach the threshold with the same entry (S8). The indexes of the log are divided into
 * slots, which go to the voters in turn, with a gap after each. A voter takes a snapshot early, in a slot of its own. So the log never
 * exceeds the threshold for it, and no message or clock is needed.
 */
import type { LogIndex } from "../../raft/entry.ts";
import type { RaftStatus } from "../../raft/raft.ts";

/** A snapshot is early by at most this share of the threshold. */
const EARLY_SHARE = 1 / 8;

export interface LogGrowth {
  readonly appliedIndex: LogIndex;
  /** How many entries were applied since the last snapshot. */
  readonly newEntries: number;
  /** The share of the threshold that these entries have reached. */
  readonly progress: number;
}

/** Returns whether this member should take its snapshot now, before the threshold. */
export function isOwnSlot(
  { id, configuration }: Pick<RaftStatus, "id" | "configuration">,
  { appliedIndex, newEntries, progress }: LogGrowth,
): boolean {
  if (progress < 1 - EARLY_SHARE) return false;
  const voters = configuration.filter(({ voter }) => voter).map((member) => member.id);
  const slots = 2 * voters.length;
  // A power of two, so that members agree on it although their counts differ a little.
  const roundEntries = 2 ** Math.floor(Math.log2((EARLY_SHARE * newEntries) / progress));
  if (voters.length < 2 || roundEntries < slots) return false;
  return Math.floor((appliedIndex / roundEntries) * slots) % slots === 2 * voters.indexOf(id);
}

/** Returns the share of the voters whose turn comes before this member's. */
export function shareBefore({ id, configuration }: Pick<RaftStatus, "id" | "configuration">): number {
  const voters = configuration.filter(({ voter }) => voter).map((member) => member.id);
  return voters.includes(id) ? voters.indexOf(id) / voters.length : 0;
}
