/** Faults that hit a single follower. The leader must not change, and the follower must catch up afterwards. */
import { votersOf } from "../../../engine/raft/configuration.ts";
import { ELECTION_TIMEOUT_US } from "../../checks/raft/timeouts.ts";
import { check } from "../../checks/violation.ts";
import { MIN_CLUSTER_SIZE_TO_REPLACE_SERVER } from "../../settings.ts";
import { range } from "../../world/cluster.ts";
import type { SimServer } from "../../world/server.ts";
import { flipBitAtLogEnd, loseDisk, loseLogTail, restoreOldStateFile } from "../file-damage.ts";
import {
  CONVERGENCE_TIMEOUT_US,
  executeAt,
  leadsTerm,
  putEndKey,
  type HealedCluster,
  type ServerWithNode,
} from "../healed-cluster.ts";
import { pipelinesOnlyFullBatches } from "../../world/node-options.ts";
import { HEAVY_LOAD_THINK_TIME_US, FAULT_DURATION_US } from "./durations.ts";

/** The size of the value that `leaveFollowerBehind` writes. It makes a snapshot transfer take several messages. */
const SNAPSHOT_SIZE_IN_CHUNKS = 10;
/**
 * While clients write, a follower must catch up after at most this many snapshots. More would suggest an endless cycle.
 *
 * One is not always enough. The leader may pick the snapshot to send while the follower is still unreachable. Log
 * compaction does not wait for unreachable followers, so the entries after that snapshot can be gone when it arrives.
 */
const MAX_SNAPSHOTS_TO_CATCH_UP = 3;
/** The delay between two puts that must go into separate messages: a few turns of the event loop. */
const PUT_INTERVAL_US = 100;
/**
 * How many times to try filling the in-flight window. An attempt can fail because, after reordered messages, the leader
 * probes the follower with one message at a time.
 */
const MAX_TRIES_TO_FILL_INFLIGHT_WINDOW = 3;
/** How long it may take until the leader discards the entries that a missing follower needs. */
const LOG_COMPACTION_TIMEOUT_US = 60_000_000;
const FOLLOWER_DISK_FULL_CHANCE = 0.3;

/** A fault of one follower that must not affect the others. */
interface FollowerFault {
  readonly description: string;
  readonly inject: (follower: SimServer, leader: SimServer) => void;
  readonly undo: (follower: SimServer) => void;
  /** Whether the follower is allowed to start a pre-vote after the fault ends. The other servers reject that pre-vote. */
  readonly followerMayStartPreVote: boolean;
}

export function disturbFollowers(healed: HealedCluster): void {
  for (const fault of followerFaults(healed)) disturbFollower(healed, fault);
}

function followerFaults(healed: HealedCluster): readonly FollowerFault[] {
  const { network } = healed.cluster;
  return [
    {
      description: "is cut off",
      inject: (follower) => healed.isolate(follower),
      undo: () => network.heal(),
      followerMayStartPreVote: true,
    },
    {
      description: "is cut off from the leader",
      inject: (follower, leader) => network.cutBothWays(follower, [leader]),
      undo: () => network.heal(),
      followerMayStartPreVote: true,
    },
    {
      description: "is paused",
      inject: (follower) => follower.pause(),
      undo: (follower) => follower.resume(),
      followerMayStartPreVote: false,
    },
  ];
}

function disturbFollower(
  healed: HealedCluster,
  { description, inject, undo, followerMayStartPreVote }: FollowerFault,
): void {
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const { server: leader } = picked.leader;
  const { server: follower } = picked.follower;
  const term = leader.node?.status().currentTerm;
  healed.beginPhase(`server ${follower.id} ${description} for a while: the leader must stay`);
  inject(follower, leader);
  healed.runFor(FAULT_DURATION_US);
  undo(follower);
  const askedForVotes = healed.runAtMost(
    FAULT_DURATION_US,
    () => !followerMayStartPreVote && follower.node?.status().role !== "follower",
    "the follower has started no election",
  );
  check("Stable leader", !askedForVotes && leadsTerm(leader.node, term), () => {
    return `server ${follower.id} ${description} for ${FAULT_DURATION_US / 1e6} s; server ${leader.id} led term ${term}: ${healed.describe()}`;
  });
  // The follower may not have caught up yet: the leader resends the entries of a lost message only after a timeout.
  healed.runUntilConverged(`after server ${follower.id} ${description}`);
}

/** Removes a follower's log tail, which the leader must resend. That is safe because all other servers have the whole log. */
export function truncateFollowerLogTail(healed: HealedCluster): void {
  const { random, checks } = healed.cluster;
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const { server } = picked.follower;
  if (checks.configurationTracker.isLatestConfigurationStillInLog(server.id)) return;
  healed.beginPhase(`server ${server.id} loses the end of its log: the leader must send it again`);
  server.kill();
  if (loseLogTail({ disk: server.disk, serverId: server.id, random }) !== null) {
    checks.expectedDiskOf(server.id).onLogTailLost();
    server.isDamaged = true;
  }
  server.start();
  healed.runUntilConverged(`after server ${server.id} lost the end of its log`);
  healed.repairDamagedMembers();
}

/**
 * Cuts off a follower until the leader has discarded log entries that the follower lacks. Then reconnects the follower,
 * which must catch up while clients keep writing.
 */
export function leaveFollowerBehind(healed: HealedCluster): void {
  const { clients, cluster } = healed;
  const { settings, network, timeline, checks, random } = cluster;
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null || settings.snapshot.everyEntries === 0 || clients.length === 0) return;
  const { server: leader } = picked.leader;
  const { server: follower } = picked.follower;
  const term = leader.node?.status().currentTerm;
  const { installedSnapshotCount } = follower;
  const lastIndex = follower.node?.status().lastLogIndex ?? 0;
  healed.beginPhase(`server ${follower.id} falls behind: it must get a snapshot, or old entries`);
  const value = "-".repeat(SNAPSHOT_SIZE_IN_CHUNKS * settings.snapshot.maxChunkBytes);
  void executeAt(leader.node, { kind: "put", key: "large", value });
  healed.isolate(follower);
  for (const client of clients) client.resume(HEAVY_LOAD_THINK_TIME_US);
  const discards = (): boolean =>
    healed.runAtMost(
      LOG_COMPACTION_TIMEOUT_US,
      () => (leader.node?.status().firstLogIndex ?? 0) > lastIndex + 1,
      "the leader has kept its log",
    );
  // Wait once more if too few entries were written to trigger a snapshot. This happens if the run has a single client,
  // which spends seconds waiting for the isolated follower.
  const isShort = (): boolean =>
    (leader.node?.status().lastLogIndex ?? 0) < lastIndex + settings.snapshot.everyEntries;
  const isBehind = discards() || (isShort() && discards());
  check("Bounded log", isBehind, () => {
    return `server ${leader.id} still has entry ${lastIndex + 1} in its log after ${LOG_COMPACTION_TIMEOUT_US / 1e6} s: ${healed.describe()}`;
  });
  // Keep the partition until all messages in transit have been dropped.
  healed.runFor(settings.network.latencyMaxUs);
  network.heal();
  // Slow the clients down so that the follower can catch up, even if it stores entries one by one. Together, they now
  // send about one operation per replication round trip.
  //
  // On average, that is about one entry: every second operation is a write, which can add a compaction as a second
  // entry.
  for (const client of clients) client.resume(clients.length * healed.meanReplicationLatencyUs);
  if (random.chance(FOLLOWER_DISK_FULL_CHANCE)) fillDiskDuringSnapshot(healed, follower);
  const allowedUs = CONVERGENCE_TIMEOUT_US + healed.maxCatchUpUs;
  const healedUs = timeline.nowUs;
  let follows = false;
  const isCaughtUp = (): boolean => {
    const isFollower = follower.node?.status().role === "follower";
    check("Stable leader", !follows || isFollower, () => {
      return `server ${follower.id} loses contact to the leader while it gets a snapshot: ${healed.describe()}`;
    });
    follows ||= isFollower && checks.timeoutChecker.electionTimerResetAtUs(follower.id) > healedUs;
    const leaderIndex = leader.node?.status().lastLogIndex;
    return follower.node?.status().durableIndex === leaderIndex;
  };
  let hasCaughtUp = healed.runAtMost(allowedUs / 2, isCaughtUp, "the follower is still behind");
  if (!hasCaughtUp) {
    // The clients may be adding entries faster than the follower can store them one by one. Slow them to a tenth.
    for (const client of clients) client.resume(10 * clients.length * healed.meanReplicationLatencyUs);
    hasCaughtUp = healed.runAtMost(
      allowedUs / 2,
      isCaughtUp,
      "the follower stays behind, which fails the run below",
    );
  }
  for (const client of clients) client.stop();
  const snapshots = follower.installedSnapshotCount - installedSnapshotCount;
  check("Convergence", hasCaughtUp && snapshots <= MAX_SNAPSHOTS_TO_CATCH_UP, () => {
    return `server ${follower.id} got ${snapshots} snapshots and ${hasCaughtUp ? "then caught up" : "did not catch up"} ${((timeline.nowUs - healedUs) / 1e6).toFixed(1)} s after it was reconnected: ${healed.describe()}`;
  });
  healed.runUntilConverged("after a follower has caught up");
  check("Stable leader", leadsTerm(leader.node, term), () => {
    return `server ${leader.id} led term ${term} and sent a snapshot to server ${follower.id}: ${healed.describe()}`;
  });
  checkInflightWindowFills(healed, picked.leader, follower);
}

/** Checks that the leader can still fill its in-flight window to the follower. Lost messages must not occupy slots forever. */
function checkInflightWindowFills(healed: HealedCluster, leader: ServerWithNode, follower: SimServer): void {
  const { network, settings } = healed.cluster;
  const maxInflight = pipelinesOnlyFullBatches(settings) ? 1 : settings.maxInflight;
  const networkSettings = network.settings;
  // Use a constant, high latency, so that no reply arrives before the last message is sent, and no messages are
  // reordered.
  network.settings = { ...networkSettings, latencyMinUs: networkSettings.latencyMaxUs };
  let inFlight = 0;
  for (let attempt = 0; attempt < MAX_TRIES_TO_FILL_INFLIGHT_WINDOW && inFlight < maxInflight; attempt += 1) {
    // A spare gets entries only once they are committed, so the last attempt waits for that.
    const isLast = attempt === MAX_TRIES_TO_FILL_INFLIGHT_WINDOW - 1;
    const waitUs = 2 * networkSettings.latencyMaxUs + (isLast ? ELECTION_TIMEOUT_US : 0);
    inFlight = measurePeakInflight(healed, leader, follower, `message ${attempt}`, waitUs);
    healed.runUntilConverged("after a follower got many messages at once");
  }
  network.settings = networkSettings;
  check("Convergence", inFlight >= maxInflight, () => {
    return `server ${leader.server.id} sends server ${follower.id} only ${inFlight} messages at once, not ${maxInflight}: ${healed.describe()}`;
  });
}

/** Proposes `maxInflight` entries in separate turns. Returns the most messages that were in flight to the follower at once. */
function measurePeakInflight(
  healed: HealedCluster,
  { server: leader, node }: ServerWithNode,
  follower: SimServer,
  what: string,
  waitUs: number,
): number {
  const { timeline, settings } = healed.cluster;
  const { currentTerm } = node.status();
  for (const message of range(settings.maxInflight)) {
    const value = `${what}.${message}`;
    timeline.schedule(message * PUT_INTERVAL_US, () => {
      void putEndKey(node, value);
    });
  }
  let inFlight = 0;
  healed.runAtMost(
    waitUs,
    () => {
      inFlight = Math.max(inFlight, leader.inFlightAppendCount(follower.id, currentTerm));
      return inFlight >= settings.maxInflight;
    },
    "the window has not filled",
  );
  return inFlight;
}

/** Fills the follower's disk for a while, so that it must refuse the leader's snapshot at first. */
function fillDiskDuringSnapshot(healed: HealedCluster, follower: SimServer): void {
  follower.disk.limitFreeSpaceTo(0);
  healed.runFor(FAULT_DURATION_US);
  follower.disk.removeCapacityLimit();
  healed.runAtMost(
    CONVERGENCE_TIMEOUT_US,
    () => follower.isReceivingSnapshot,
    "the follower has caught up without a snapshot, or has it already",
  );
}

/**
 * Wipes or damages a follower's files, and checks that it recovers. To catch up, it must also replay any recent
 * membership changes.
 */
export function loseFollowersDisk(healed: HealedCluster): void {
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null || votersOf(healed.configuration).length < MIN_CLUSTER_SIZE_TO_REPLACE_SERVER) return;
  const { server } = picked.follower;
  healed.beginPhase(`server ${server.id} loses its disk, or has damaged files: it must be replaced`);
  server.kill();
  const { random } = healed.cluster;
  const parts = { disk: server.disk, serverId: server.id, random };
  if (random.pick([loseDisk, restoreOldStateFile, flipBitAtLogEnd])(parts) === null) loseDisk(parts);
  server.isDamaged = true;
  server.start();
  healed.runUntilConverged(`after server ${server.id} lost its disk`);
  healed.repairDamagedMembers();
}

/**
 * Cuts a follower's power and damages its log tail. The `synced-end` file, which records the last synced entry, may
 * then be outdated, so the follower must detect the loss from the damaged record alone.
 */
export function damageLogTailAfterPowerLoss(healed: HealedCluster): void {
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const { server } = picked.follower;
  healed.beginPhase(`server ${server.id} loses power, and the end of its log is damaged: it must notice`);
  void putEndKey(picked.leader.node, "last");
  healed.runUntilConverged("before a power loss");
  server.losePower();
  const damage = flipBitAtLogEnd({ disk: server.disk, serverId: server.id, random: healed.cluster.random });
  if (damage !== null) server.isDamaged = true;
  server.start();
  healed.runUntilConverged(`after the log of server ${server.id} was damaged`);
  healed.repairDamagedMembers();
}
