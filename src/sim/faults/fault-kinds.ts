/**
 * Lists the faults and rare events of a simulation, and counts how often each happens in a run.
 *
 * A campaign fails if 500 seeds allow one of the `MEETINGS` or `ACCESS_MEETINGS`, and none has it. A stranger is a
 * caller without any proof, at a member that takes plain text from other machines.
 */

import type { Timeline } from "../world/timeline.ts";

/** Faults and operator actions that happen at random times. Each seed enables some of them. */
export const RANDOM_FAULTS = [
  /** The servers are split into two groups that cannot reach each other. */
  "partition",
  /** One server receives nothing, or nothing that it sends arrives. */
  "oneWayPartition",
  /** Two servers cannot reach each other; all others reach both. */
  "partialPartition",
  /** A server is stopped with SIGTERM. */
  "stop",
  /** A server is killed with SIGKILL. */
  "kill",
  "powerLoss",
  /** All servers lose power at once. */
  "totalPowerLoss",
  /** A server gets SIGSTOP, and SIGCONT later. */
  "pause",
  /**
   * A server crashes at a chosen event, such as just after a vote (crash-points.ts). If "diskFull" is enabled, its disk
   * may fill up instead.
   */
  "crashPoint",
  "bitFlip",
  "truncation",
  /** The last synced writes to the log are lost. A server cannot always notice that, because its end mark may lag. */
  "logEndLost",
  "diskLost",
  "diskFull",
  /** An operator adds, promotes or removes a member. */
  "membership",
  /** An operator asks the leader to transfer leadership. */
  "transfer",
  /** An operator requests a snapshot from a server, as for a backup. */
  "backup",
  /** A file of a value segment gets a flipped bit, or is deleted, while its server runs. */
  "segmentDamage",
] as const;

export type RandomFault = (typeof RANDOM_FAULTS)[number];

/** The faults of targeted-faults.ts, by the names of their functions. */
export const TARGETED_FAULTS = [
  "disturbFollowers",
  "leaveFollowerBehind",
  "cutFollowersLog",
  "takeSnapshotOnFullDisk",
  "fillLeadersDisk",
  "makeTargetedMembershipChanges",
  "loseFollowersDisk",
  "loseTwoLeaders",
  "pauseLeader",
  "killLeader",
  "restartOnSlowDisk",
  "electWithSlowSyncs",
  "repeatForgottenCalls",
  "serveWaitingClients",
  "compactUnderReaders",
  "checkIdleServers",
  "fillQuota",
  "fillIndex",
  "disableLeader",
  "stallDisk",
  "narrowLinks",
  "rotFiles",
  "slowDownReads",
  "damageMajority",
  "fillWithStore",
  "reachLimits",
  "replaceProposals",
  "damageEndAfterPowerLoss",
  "removeNeededVoter",
  "skipForwardedWrite",
  "loseReplyToForward",
  "resendWrites",
  "killLeaderBetweenFragments",
  "fillDiskAtCheckpoint",
  "serveThroughFailovers",
] as const;

export type TargetedFault = (typeof TARGETED_FAULTS)[number];

/** The faults of lifecycle/disk-faults.ts. */
export const DISK_FAULTS = [
  "zeroedBlock",
  "staleBlock",
  "misdirectedBlock",
  "shortFile",
  "missingFile",
  "lastCopy",
  "lostWrites",
  "lostCache",
  "olderStateFile",
  "EIO",
  "EACCES",
  "EROFS",
  "EMFILE",
  "ENOSPC",
] as const;
/** The operator mistakes that lifecycle/mistakes.ts injects. */
export const OPERATOR_MISTAKES = [
  "missingVolume",
  "emptiedVolume",
  "olderCopy",
  "clonedVolume",
  "swappedVolumes",
] as const;
export const OUTAGES = ["memberDown", "powerCut", "memberCutOff"] as const;
export const LIFECYCLE_FAULTS = [
  ...DISK_FAULTS,
  ...OPERATOR_MISTAKES,
  "forcedCluster",
  "repeatedRestore",
  "restoreTakenBack",
  "restoreBesideData",
  "snapshotWithoutMajority",
  "rolledBackMajority",
  "damagedWitness",
  "fileCopies",
  "mixedDamage",
  "forcedBesideLeader",
  "majorityUnmounted",
  "firstDiskLost",
  "startInterrupted",
  "plainText",
] as const;
/** The faults of backup/backup-rounds.ts. Enabling any of them makes the run a backup test, with faults from this list only. */
export const BACKUP_FAULTS = [
  "objectDamaged",
  "objectMissing",
  "objectUnreadable",
  "archiveEmptied",
  "deletesRefused",
  "archiveFull",
  "archiveUnmounted",
  "archiveSwapped",
  "archiveFlaky",
  "otherKey",
  "agentDown",
  "secondAgent",
  "twoKeys",
  "secondArchive",
  "clockJump",
  "memberRestart",
  "allRolledBack",
  "archivesMixed",
  "twoHistories",
  "emptyReturn",
  "partitioned",
  "clusterReplaced",
] as const;
/**
 * The faults that hit a standby cluster while it copies its source (standby/standby-rounds.ts). In these names,
 * "follower" means the standby's agent, and "load" means a bulk copy of all keys.
 */
export const STANDBY_REPLICATION_FAULTS = [
  "followerKilled",
  "secondFollower",
  "sideCrashed",
  "sideCutOff",
  "standbyDiskFull",
  "loadDisturbed",
  "rejoinDuringLoad",
  "stagedPartDamaged",
  "compactionMissed",
  "farBehind",
  "followerLoops",
  "standbyFull",
  "sourceRestored",
  "sourceRolledBack",
  "sourceEmptied",
] as const;
/** The faults of standby/takeovers.ts. */
export const TAKEOVER_FAULTS = [
  "takeoverKilled",
  "takeoverAborted",
  "fenceLifted",
  "stoppedTooEarly",
  "changedBehindFence",
  "sourceReturned",
  "stopOnlySeeming",
  "sourceRestarted",
  "fenceOutOfSight",
  "sourceLost",
] as const;
/** If the settings enable any fault in this list, the run tests a standby cluster, and injects no fault from outside the list. */
export const STANDBY_FAULTS = [...STANDBY_REPLICATION_FAULTS, ...TAKEOVER_FAULTS] as const;
/** The faults of outages/network-faults.ts. If the settings enable one, the run injects only these faults. */
export const NETWORK_FAULTS = [
  "namesSilent",
  "namesSlow",
  "namesUnknown",
  "deadAddressBeside",
  "oneMoved",
  "allMoved",
  "addressesSwapped",
  "addressReused",
  "connectionsForgotten",
  "connectionsReset",
  "rebooted",
] as const;
/** The faults of sites/site-rounds.ts. If the settings enable one, the members are far apart, and meet only these faults. */
export const SITE_FAULTS = [
  "distancesChanged",
  "farLeaderSilent",
  "farLeaderKilled",
  "farLeaderStopped",
  "allSitesRestarted",
] as const;
/** The fault of sites/placement-round.ts. If the settings enable it, the run consists of that round. */
export const PLACEMENT_FAULTS = ["sickLeader"] as const;
/** The scenarios that test cluster resizing. Each round of resizing/resizing-rounds.ts runs one of them. */
export const RESIZING_EVENTS = [
  "resized",
  "scaledToZero",
  "rolledOut",
  "podSilent",
  "recordDeleted",
  "volumeDeleted",
  "volumeReturned",
  "shrunkTooFar",
  "majorityLost",
  "allVolumesLost",
] as const;
/** Enabling any of these faults makes the run a resizing test, with faults from this list only. */
export const RESIZING_FAULTS = [
  ...RESIZING_EVENTS,
  "founderCrashed",
  "podCrashed",
  "platformDown",
  "answersLost",
  "lookupsFail",
  "nameMisleads",
  "orderOutdated",
  "orderForSome",
  "withoutPlatform",
] as const;
/**
 * Two things that must meet before a certain rule is used at all. Chance hardly ever brings them together, so a targeted
 * fault aims at each. The summary counts them with the faults.
 */
const MEETINGS = [
  /** A leader was killed while a client had only some fragments of a revision. */
  "killedInFragments",
  /** A write of this kind was sent again after another client had put its key. */
  "resentPut",
  "resentDelete",
  "resentTxn",
  /** A write was sent again to a member that had not kept its answer. */
  "resentNoAnswer",
  /** A write was sent again after the leader had changed, or after all members had loaded it from a snapshot. */
  "resentToNewLeader",
  "resentAfterLoad",
] as const;
/** The meetings of access/plain-text.ts: what a member was like when a stranger on another machine called it. */
export const ACCESS_MEETINGS = [
  "strangerAlone",
  "strangerInCluster",
  "strangerWithAuth",
  "strangerAndSecret",
  "strangerAtLoopback",
] as const;
/** The outcomes of a round of faults: the cluster recovered, or the faults destroyed too much for any recovery. */
export const ROUND_OUTCOMES = ["recovered", "beyondRepair"] as const;

export type DiskFault = (typeof DISK_FAULTS)[number];
export type OperatorMistake = (typeof OPERATOR_MISTAKES)[number];
export type Outage = (typeof OUTAGES)[number];
export type BackupFault = (typeof BACKUP_FAULTS)[number];
export type StandbyReplicationFault = (typeof STANDBY_REPLICATION_FAULTS)[number];
export type TakeoverFault = (typeof TAKEOVER_FAULTS)[number];
export type NetworkFault = (typeof NETWORK_FAULTS)[number];
export type SiteFault = (typeof SITE_FAULTS)[number];
export type ResizingFault = (typeof RESIZING_FAULTS)[number];
export type LifecycleFault =
  | ResizingFault
  | NetworkFault
  | SiteFault
  | (typeof PLACEMENT_FAULTS)[number]
  | BackupFault
  | StandbyReplicationFault
  | TakeoverFault
  | (typeof LIFECYCLE_FAULTS)[number];
export type LifecycleEventKind =
  LifecycleFault | Outage | (typeof ACCESS_MEETINGS)[number] | (typeof ROUND_OUTCOMES)[number];

/** The faults that cut links. */
export const PARTITION_FAULTS: readonly RandomFault[] = ["partition", "oneWayPartition", "partialPartition"];

/**
 * All events that a run counts. Besides faults, these include rare situations that the faults should provoke, so that
 * the report shows which of them were tested.
 */
export const FAULT_KINDS = [
  "messageLost",
  "messageDuplicated",
  "messageDelayed",
  /** A message arrived after the end of a partition that held it back. */
  "messageLate",
  "fsyncError",
  "slowDisk",
  "clockDrift",
  ...RANDOM_FAULTS,
  /** A server whose files were damaged or lost got new files under its old id. */
  "serverReplaced",
  "snapshotTaken",
  "snapshotInstalled",
  /** An entry took more than one turn to apply. */
  "appliedInSteps",
  "segmentDeleted",
  /** A server took a second checkpoint at the same log index, to free disk space. */
  "checkpointRepeated",
  /** During a snapshot transfer, a follower skipped a segment that it already had. */
  "segmentReused",
  /** A leader read entries from its disk for a follower, in place of sending a checkpoint. */
  "oldEntriesSent",
  /** A running server found damage, and repaired it. */
  "damageFound",
  "memberAdded",
  "memberPromoted",
  "memberRemoved",
  "leaderRemoved",
  /** A removed server was added again, with the files that it had when it was removed. */
  "readdedOldFiles",
  "readdedNewFiles",
  "removedWhileDown",
  /** A server got new files because its old ones were damaged, and was later removed from the cluster. */
  "replacedRemoved",
  /** Two consecutive membership changes were made in different terms. */
  "changeNextLeader",
  "transferDone",
  "transferFailed",
  /** A leader transferred leadership while it was shutting down. */
  "transferOnStop",
  /** A write was refused because it exceeded a quota, or because a rate limit delayed it until its deadline. */
  "refusedByQuota",
  "refusedByRate",
  ...MEETINGS,
  ...ACCESS_MEETINGS,
  ...LIFECYCLE_FAULTS,
  ...BACKUP_FAULTS,
  ...STANDBY_FAULTS,
  ...NETWORK_FAULTS,
  ...SITE_FAULTS,
  ...PLACEMENT_FAULTS,
  ...RESIZING_FAULTS,
  ...OUTAGES,
  ...ROUND_OUTCOMES,
] as const;

export type FaultKind = (typeof FAULT_KINDS)[number];

/**
 * The events whose overlaps are counted: random faults, and the snapshot work that they may interrupt. Most hard bugs
 * need two such events at once.
 */
const FAULT_KINDS_FOR_PAIRWISE_COVERAGE: readonly FaultKind[] = [
  ...RANDOM_FAULTS,
  "snapshotTaken",
  "snapshotInstalled",
];

/** Two of FAULT_KINDS_FOR_PAIRWISE_COVERAGE, as "kill + pause". */
export type FaultPair = `${FaultKind} + ${FaultKind}`;

/** All pairs of `FAULT_KINDS_FOR_PAIRWISE_COVERAGE`. */
export const FAULT_PAIRS_TO_COVER: readonly FaultPair[] = FAULT_KINDS_FOR_PAIRWISE_COVERAGE.flatMap(
  (first, i) =>
    FAULT_KINDS_FOR_PAIRWISE_COVERAGE.slice(i + 1).map((second): FaultPair => `${first} + ${second}`),
);

/**
 * Two faults count as overlapping if they begin within this time of each other. This is only an approximation: most
 * faults end sooner, and some last up to 3 s.
 */
const FAULT_OVERLAP_WINDOW_US = 500_000;

/** Counts how often each `FaultKind` happened, and notes which kinds happened together. */
export class FaultCounter {
  readonly #timeline: Pick<Timeline, "nowUs">;
  readonly #counts = new Map<FaultKind, number>();
  readonly #lastInjectedAtUsByKind = new Map<FaultKind, number>();
  readonly #overlappingPairs = new Set<FaultPair>();

  constructor(timeline: Pick<Timeline, "nowUs">) {
    this.#timeline = timeline;
  }

  increment(kind: FaultKind): void {
    this.#counts.set(kind, this.countOf(kind) + 1);
    const place = FAULT_KINDS_FOR_PAIRWISE_COVERAGE.indexOf(kind);
    if (place === -1) return;
    const { nowUs } = this.#timeline;
    this.#lastInjectedAtUsByKind.set(kind, nowUs);
    for (const [other, lastUs] of this.#lastInjectedAtUsByKind) {
      if (other === kind || lastUs < nowUs - FAULT_OVERLAP_WINDOW_US) continue;
      const isFirst = place < FAULT_KINDS_FOR_PAIRWISE_COVERAGE.indexOf(other);
      this.#overlappingPairs.add(isFirst ? `${kind} + ${other}` : `${other} + ${kind}`);
    }
  }

  countOf(kind: FaultKind): number {
    return this.#counts.get(kind) ?? 0;
  }

  /** The pairs of faults that overlapped in this run. */
  get overlappingPairs(): readonly FaultPair[] {
    return [...this.#overlappingPairs];
  }
}
