/**
 * Decides when a follower should discard its files to make space for the leader's snapshot (rule I9). starting-over.ts
 * discards them.
 */
import { waitForNextPoll, type Clock } from "../../../base/clock.ts";
import { diskBytesNeededForSnapshot } from "../../../engine/node/maintenance/disk-policy.ts";
import type { DiskSpace } from "../../../engine/node/maintenance/disk-space.ts";
import { majority } from "../../../engine/raft/quorum.ts";
import type { ServerStatus } from "../../../net/wire/wire.ts";
import { MIN_VOTERS_FOR_REJOIN } from "../../../health/advice.ts";

const DISK_FULL_POLL_MS = 1000;
/**
 * A follower with a full disk may discard its files only after it has been stalled for this long. In the meantime, a
 * checkpoint or garbage collection may free space.
 */
const APPLY_STALL_BEFORE_FILE_DISCARD_MS = 10_000;
/**
 * Limits how often a follower discards its files to free space, because each discard costs a full snapshot transfer. A
 * member starts empty after a discard, so this delay applies after every start without data.
 */
const MIN_TIME_BETWEEN_FILE_DISCARDS_MS = 600_000;

export type OtherVoterStatus = Pick<
  ServerStatus,
  | "id"
  | "role"
  | "abstains"
  | "diskFull"
  | "stall"
  | "lastApplied"
  | "damagedValues"
  | "alarms"
  | "snapshotIndex"
  | "snapshotBytes"
  | "firstLogIndex"
>;

export interface FullDiskRecoveryDependencies {
  readonly clock: Clock;
  readonly diskSpace: Pick<DiskSpace, "isFull" | "lackedSpaceForSnapshot">;
  readonly startedWithoutData: boolean;
  readonly appliedIndex: () => number;
  readonly voterCount: () => number;
  readonly freeBytes: () => Promise<number>;
  /** Resolves to the free space plus the size of the member's files. */
  readonly bytesFreeIfFilesDiscarded: () => Promise<number>;
  /** Resolves to the status of each other voter, with null for those that do not respond. */
  readonly fetchStatusesOfOtherVoters: () => Promise<readonly (OtherVoterStatus | null)[]>;
  /** Reads all values of the leader's checkpoint, and resolves to whether they are intact. */
  readonly verifyLeaderCheckpoint: () => Promise<boolean>;
  /**
   * Called when the snapshot does not fit on the disk, but the member must not discard its files. Called again only if
   * the reason changes.
   */
  readonly onCannotDiscardFiles: (reason: string) => void;
}

/**
 * Resolves to true when the member should discard its files to make space for the leader's snapshot, and to false after
 * `stop`.
 */
export async function waitUntilFilesMustBeDiscarded(
  follower: FullDiskRecoveryDependencies,
  stop: AbortSignal,
): Promise<boolean> {
  const { clock, diskSpace } = follower;
  const notBeforeMs = clock.nowMs() + (follower.startedWithoutData ? MIN_TIME_BETWEEN_FILE_DISCARDS_MS : 0);
  let stuck: { readonly index: number; readonly sinceMs: number } | null = null;
  let reason = "";
  for (; !stop.aborted; await waitForNextPoll(clock, DISK_FULL_POLL_MS)) {
    const index = follower.appliedIndex();
    if (!diskSpace.isFull && !diskSpace.lackedSpaceForSnapshot) continue;
    if (stuck === null || stuck.index !== index) stuck = { index, sinceMs: clock.nowMs() };
    if (clock.nowMs() < stuck.sinceMs + APPLY_STALL_BEFORE_FILE_DISCARD_MS) continue;
    const others = await follower.fetchStatusesOfOtherVoters();
    // Find out whether the leader's snapshot would fit on this disk. Take its size from the leader's status, instead of
    // waiting for a transfer. The leader may never begin one, because it keeps the log entries that a follower with a
    // full disk lacks.
    const { snapshotIndex = 0, snapshotBytes } = others.find((other) => other?.role === "leader") ?? {};
    if (snapshotBytes === undefined || snapshotIndex <= follower.appliedIndex()) continue;
    const neededBytes = diskBytesNeededForSnapshot(snapshotBytes);
    if (neededBytes <= (await follower.freeBytes())) continue;
    let obstacle: string | null;
    if (neededBytes > (await follower.bytesFreeIfFilesDiscarded()))
      obstacle =
        'the data would not fit without them either: enlarge the disk, or delete keys and run "raftkv compact"';
    else if (clock.nowMs() < notBeforeMs) obstacle = "it began empty less than 10 minutes ago";
    else obstacle = reasonToKeepFiles(others, follower.voterCount(), snapshotIndex);
    if (obstacle === null && (await follower.verifyLeaderCheckpoint())) return !stop.aborted;
    obstacle ??=
      "the leader's checkpoint could not be verified, and these files may have the last copy of a value";
    if (obstacle !== reason) follower.onCannotDiscardFiles(obstacle);
    reason = obstacle;
  }
  return false;
}

/**
 * Returns why this member must not discard its files, or null if the cluster can do without them. `index` is the index
 * of the leader's snapshot.
 */
function reasonToKeepFiles(
  others: readonly (OtherVoterStatus | null)[],
  voters: number,
  index: number,
): string | null {
  if (voters < MIN_VOTERS_FOR_REJOIN) return "the cluster has fewer than three voters";
  const voting = others.filter((other): other is OtherVoterStatus => other !== null && !other.abstains);
  if (voting.length < others.length) return "not all other voters are running and voting";
  if (voting.some(({ firstLogIndex }) => firstLogIndex <= 1))
    return "another member would send its whole log instead of a snapshot";
  if (voting.some(({ damagedValues = 0, alarms }) => damagedValues > 0 || alarms?.includes("CORRUPT")))
    return "another member has damaged data, and these files may have the last copy";
  // The other voters must also be able to elect a leader without this member.
  const able = voting.filter(
    ({ diskFull, stall, lastApplied }) => !diskFull && !stall && lastApplied >= index,
  );
  return able.length < majority(voters) ? "no majority has the data and can write without this member" : null;
}
