/**
 * Staggers the voters' snapshots, which would otherwise all be due at the same entry (rule S8). Log indexes are divided
 * into slots. Every second slot is unused, and the others go to the voters in turn. A voter takes its snapshot in its
 * own slot, shortly before the log reaches the snapshot threshold. So the log never exceeds the threshold, and no
 * coordination is needed.
 *
 * Example: with 3 voters and a threshold of 8,192 entries, the six slots repeat every 1,024 indexes (an eighth of the
 * threshold), counted from index 0. Starting from an empty log, the voters snapshot at about 7,168, 7,510 and 7,851.
 *
 * Two voters take a snapshot at the same index only if the threshold is too small to give each a slot, or if one batch
 * of entries spans a whole slot. Snapshots that only free disk space are staggered by time instead, by up to a second
 * (snapshot-taker.ts). A voter does not wait for that if its disk is nearly full, or if it must make a repaired value
 * durable.
 */
import type { LogIndex } from "../../raft/entry.ts";
import type { RaftStatus } from "../../raft/status.ts";

/**
 * Voters take their snapshots slightly early, so that they do not all take one at once. They are early by at most this
 * fraction of the snapshot threshold.
 */
const MAX_STAGGER_SHARE_OF_THRESHOLD = 1 / 8;

export interface LogGrowth {
  readonly appliedIndex: LogIndex;
  /** How many entries were applied since the last snapshot. */
  readonly newEntryCount: number;
  /** The log growth since the last snapshot, as a fraction of the snapshot threshold. */
  readonly fractionOfSnapshotThreshold: number;
}

/** Returns whether this member's slot has come, so that it should take its snapshot slightly ahead of schedule. */
export function isStaggeredSnapshotDue(
  { id, configuration }: Pick<RaftStatus, "id" | "configuration">,
  { appliedIndex, newEntryCount, fractionOfSnapshotThreshold }: LogGrowth,
): boolean {
  if (fractionOfSnapshotThreshold < 1 - MAX_STAGGER_SHARE_OF_THRESHOLD) return false;
  const voters = configuration.filter(({ voter }) => voter).map((member) => member.id);
  const slots = 2 * voters.length;
  // The slots repeat every `roundEntries` log indexes. Each member derives that length from its own log growth, which
  // differs slightly between members. Rounding down to a power of two makes them agree.
  const roundEntries =
    2 **
    Math.floor(Math.log2((MAX_STAGGER_SHARE_OF_THRESHOLD * newEntryCount) / fractionOfSnapshotThreshold));
  if (voters.length < 2 || roundEntries < slots) return false;
  return Math.floor((appliedIndex / roundEntries) * slots) % slots === 2 * voters.indexOf(id);
}

/** Returns this member's position among the voters as a fraction from 0 to 1, to stagger work by time. */
export function fractionalRankAmongVoters({
  id,
  configuration,
}: Pick<RaftStatus, "id" | "configuration">): number {
  const voters = configuration.filter(({ voter }) => voter).map((member) => member.id);
  return voters.includes(id) ? voters.indexOf(id) / voters.length : 0;
}
