/**
 * One fault at a time in a healthy cluster. Each must be handled as listed (the codes name rules in src/RULES.md):
 *
 *   a follower is cut off, cut off from the leader, or paused   the leader stays (E7, E9, E11)
 *   a follower falls behind the leader's log                    it gets a snapshot, stays a follower during the transfer
 *                                                               (S6), and catches up although clients write. Then the leader
 *                                                               uses the full in-flight window for it again (R7)
 *   a follower loses the end of its log                         the leader sends it again (R5)
 *   a follower gets its own forwarded put via a snapshot        the follower answers its client (F7)
 *   a follower gets no reply to its forwarded put               it does not report the put as failed (C2)
 *   there is no disk space for a snapshot                       no partial snapshot is left (see idle-servers.ts)
 *   the leader's disk fills up                                  a server with free space takes over; if none can, the
 *                                                               leader still serves reads (P6)
 *   the leader's disk fills during a checkpoint                 lagging followers still get the checkpoint, and a
 *                                                               follower takes over (P6)
 *   the store fills all disks                                   space is freed by deletions and a compaction (I8)
 *   a follower loses its disk, or its latest state file,        it is rebuilt or rejoins, and votes again (P9)
 *     or the end of its log is damaged, also after a power loss
 *   two leaders are cut off, one after the other, each with     the first one's entry replaces the later one (Raft figure 8)
 *     an entry that no other server has
 *   the leader is killed                                        another server is elected soon (E10)
 *   the leader is killed between two fragments of a watch       a frontend resumes the watch without gaps or repeats
 *   the leader is paused while clients write                    it reports no write as done that the next leader has replaced
 *                                                               (C2)
 *   the leader pauses before replicating a removal and a put    it reports neither as done (C2)
 *
 *   the leader cannot be called, or its entries are lost        it steps down (E13)
 *   the leader's bandwidth is very low                          it commits a large put, and keeps its term (R12)
 *   reads from the leader's disk are slow                       it answers a long read, and keeps its term (E14)
 *   leadership is transferred, and members change               see targeted-membership-changes.ts
 *   the only voter restarts with a slow disk                    it leads, although it takes longer to save its vote than an
 *                                                               election timeout
 *   syncs are slow, and the leader fails or all restart         a leader is elected, and commits (E17)
 *   a frontend repeats calls that the servers have forgotten    they do not take effect again (C1)
 *   a write is sent again after its key has changed             it takes effect once, and gets no other answer (C1)
 *   members and frontends fail while programs work              see targeted/failovers.ts
 *   clients wait for leases and locks                           see waiting-clients.ts
 *   keys are compacted while a server reads them slowly         see slow-readers.ts
 *   a watched deletion overfills the index                      see full-index.ts
 *   clients reach quotas and rates                              see targeted/limits.ts
 *   the cluster is idle                                         see idle-servers.ts
 */
import type { Random } from "../../base/random.ts";
import type { TargetedFault } from "./fault-kinds.ts";
import { deleteFromFullIndex } from "./full-index.ts";
import { fillQuota } from "./full-quota.ts";
import type { HealedCluster } from "./healed-cluster.ts";
import { checkIdleServers } from "./idle-servers.ts";
import { throttleLeaderLinks } from "./narrow-links.ts";
import { slowDownLeaderDiskReads } from "./slow-disk.ts";
import { compactDuringSlowReads } from "./slow-readers.ts";
import { damageMajority } from "./damage/rebuilds.ts";
import { injectBitRot } from "./damage/rotting-files.ts";
import { stallDisk } from "./stalled-disk.ts";
import { makeTargetedMembershipChanges, tryRemovalThatBreaksQuorum } from "./targeted-membership-changes.ts";
import { partiallyIsolateLeader } from "./disabled-leader.ts";
import { runLeaseOrLockScenario } from "./waiting-clients.ts";
import {
  truncateFollowerLogTail,
  damageLogTailAfterPowerLoss,
  disturbFollowers,
  leaveFollowerBehind,
  loseFollowersDisk,
} from "./targeted/followers.ts";
import {
  killLeader,
  isolateTwoSuccessiveLeaders,
  pauseLeader,
  deposeLeaderWithPendingProposals,
  restartOnSlowDisk,
} from "./targeted/leaders.ts";
import { hitQuotaAndRateLimits } from "./targeted/limits.ts";
import { fillDisksWithKeys } from "./targeted/full-store.ts";
import { fillDiskAtCheckpoint, fillLeadersDisk, takeSnapshotOnFullDisk } from "./targeted/full-disks.ts";
import { retryEvictedCalls } from "./targeted/forgotten-calls.ts";
import { forwardPutThenCatchUpBySnapshot } from "./targeted/skipped-write.ts";
import { serveThroughFailovers } from "./targeted/failovers.ts";
import { electWithSlowSyncs } from "./targeted/slow-syncs.ts";
import { loseReplyToForward } from "./targeted/lost-forward.ts";
import { resendWrites } from "./targeted/resent-writes.ts";
import { killLeaderBetweenFragments } from "./targeted/watch-fragments.ts";

/** The probability that a run makes a follower lose its disk or files. It is low because resending all data can take long. */
const LOST_DISK_CHANCE = 0.2;
const STALLED_DISK_CHANCE = 0.1;
const PARTIALLY_ISOLATE_LEADER_CHANCE = 0.15;
const CHANCE_OF_DAMAGING_MAJORITY = 0.3;
const THROTTLED_LINKS_CHANCE = 0.1;
const FILL_DISKS_WITH_KEYS_CHANCE = 0.1;
const SLOW_READS_CHANCE = 0.15;
const SLOW_SYNCS_CHANCE = 0.4;
const LOST_REPLY_CHANCE = 0.25;
const KILL_BETWEEN_FRAGMENTS_CHANCE = 0.4;
/** The fraction of runs in which the files of all running members are damaged. */
const BIT_ROT_CHANCE = 0.2;
/** The fraction of runs in which clients fill the quota. */
const FILL_STORAGE_QUOTA_CHANCE = 0.3;
/** The probability of the fault in which clients reach the quota and the rate limit of a key prefix. */
const REACH_PREFIX_LIMITS_CHANCE = 0.4;
const ISOLATE_SUCCESSIVE_LEADERS_CHANCE = 0.5;
/** The probability that the leader is paused instead of killed. It is low because a pause takes longer to simulate. */
const LEADER_PAUSE_CHANCE = 0.3;

const FAULT_INJECTORS: Readonly<Record<TargetedFault, (healed: HealedCluster) => void>> = {
  disturbFollowers,
  leaveFollowerBehind,
  cutFollowersLog: truncateFollowerLogTail,
  takeSnapshotOnFullDisk,
  fillLeadersDisk,
  makeTargetedMembershipChanges,
  loseFollowersDisk,
  loseTwoLeaders: isolateTwoSuccessiveLeaders,
  pauseLeader,
  killLeader,
  restartOnSlowDisk,
  electWithSlowSyncs,
  repeatForgottenCalls: retryEvictedCalls,
  serveWaitingClients: runLeaseOrLockScenario,
  compactUnderReaders: compactDuringSlowReads,
  checkIdleServers,
  fillQuota,
  fillIndex: deleteFromFullIndex,
  disableLeader: partiallyIsolateLeader,
  stallDisk,
  narrowLinks: throttleLeaderLinks,
  rotFiles: injectBitRot,
  slowDownReads: slowDownLeaderDiskReads,
  damageMajority,
  fillWithStore: fillDisksWithKeys,
  reachLimits: hitQuotaAndRateLimits,
  replaceProposals: deposeLeaderWithPendingProposals,
  damageEndAfterPowerLoss: damageLogTailAfterPowerLoss,
  removeNeededVoter: tryRemovalThatBreaksQuorum,
  skipForwardedWrite: forwardPutThenCatchUpBySnapshot,
  loseReplyToForward,
  resendWrites,
  killLeaderBetweenFragments,
  fillDiskAtCheckpoint,
  serveThroughFailovers,
};

/**
 * Injects the faults in `settings.targeted`, or a random selection by default. Throws a Violation if the cluster
 * mishandles a fault.
 */
export function injectTargetedFaults(healed: HealedCluster): void {
  const { settings, random } = healed.cluster;
  for (const fault of settings.targeted ?? chooseFaultsForRun(random)) {
    FAULT_INJECTORS[fault](healed);
    healed.auditQuietCluster(`after the fault ${fault}`);
  }
}

function* chooseFaultsForRun(random: Random): Generator<TargetedFault> {
  yield "disturbFollowers";
  yield "leaveFollowerBehind";
  yield "cutFollowersLog";
  yield "takeSnapshotOnFullDisk";
  yield "fillLeadersDisk";
  yield "makeTargetedMembershipChanges";
  if (random.chance(LOST_DISK_CHANCE)) yield "loseFollowersDisk";
  if (random.chance(ISOLATE_SUCCESSIVE_LEADERS_CHANCE)) yield "loseTwoLeaders";
  if (random.chance(LEADER_PAUSE_CHANCE)) yield "pauseLeader";
  else yield "killLeader";
  yield "restartOnSlowDisk";
  if (random.chance(LOST_REPLY_CHANCE)) yield "loseReplyToForward";
  if (random.chance(KILL_BETWEEN_FRAGMENTS_CHANCE)) yield "killLeaderBetweenFragments";
  yield "repeatForgottenCalls";
  yield "resendWrites";
  yield "serveThroughFailovers";
  yield "serveWaitingClients";
  yield "compactUnderReaders";
  yield "checkIdleServers";
  if (random.chance(FILL_STORAGE_QUOTA_CHANCE)) yield "fillQuota";
  if (random.chance(PARTIALLY_ISOLATE_LEADER_CHANCE)) yield "disableLeader";
  if (random.chance(STALLED_DISK_CHANCE)) yield "stallDisk";
  if (random.chance(THROTTLED_LINKS_CHANCE)) yield "narrowLinks";
  if (random.chance(BIT_ROT_CHANCE)) yield "rotFiles";
  if (random.chance(SLOW_SYNCS_CHANCE)) yield "electWithSlowSyncs";
  if (random.chance(SLOW_READS_CHANCE)) yield "slowDownReads";
  if (random.chance(CHANCE_OF_DAMAGING_MAJORITY)) yield "damageMajority";
  if (random.chance(FILL_DISKS_WITH_KEYS_CHANCE)) yield "fillWithStore";
  else if (random.chance(REACH_PREFIX_LIMITS_CHANCE)) yield "reachLimits";
  else
    yield random.pick<TargetedFault>([
      "replaceProposals",
      "damageEndAfterPowerLoss",
      "removeNeededVoter",
      "skipForwardedWrite",
      "fillDiskAtCheckpoint",
    ]);
  yield "fillIndex";
}
