/** Another program fills the leader's disk for a while (rule P6). */
import { votersOf } from "../../../engine/raft/configuration.ts";
import { majority } from "../../../engine/raft/quorum.ts";
import { ELECTION_TIMEOUT_US } from "../../checks/raft/timeouts.ts";
import { check } from "../../checks/violation.ts";
import {
  CONVERGENCE_TIMEOUT_US,
  putEndKey,
  type HealedCluster,
  type ServerWithNode,
} from "../healed-cluster.ts";
import { HEAVY_LOAD_THINK_TIME_US, FAULT_DURATION_US } from "./durations.ts";

/**
 * The number of puts that isolated followers miss. In most runs, the leader keeps fewer log entries than this after a
 * snapshot, so the followers need the snapshot to catch up.
 */
const PUTS_DURING_ISOLATION = 40;

export function takeSnapshotOnFullDisk(healed: HealedCluster): void {
  const { random } = healed.cluster;
  const { leader } = healed;
  if (leader === null) return;
  const { server, node } = leader;
  healed.beginPhase(`the disk of server ${server.id} has little space for a snapshot`);
  // Write an entry first, or the server would reuse its last snapshot.
  healed.runUntilSettled("a put", putEndKey(node, "snapshot"));
  server.disk.limitFreeSpaceTo(random.intSkewedToMin(0, server.disk.usedBytes));
  let hasEnded = false;
  void Promise.allSettled([node.maintenance.takeSnapshot()]).then(() => (hasEnded = true));
  healed.runAtMost(CONVERGENCE_TIMEOUT_US, () => hasEnded, "the snapshot waits for disk space");
  server.disk.removeCapacityLimit();
  healed.runUntilConverged("after a snapshot on a full disk");
}

export function fillLeadersDisk(healed: HealedCluster): void {
  const leader = healed.leader?.server;
  if (leader === undefined || healed.clients.length === 0) return;
  const others = healed.runningFollowers;
  const { state } = leader;
  healed.beginPhase(`the disk of server ${leader.id}, the leader, is full`);
  leader.disk.limitFreeSpaceTo(0);
  // The leader notices its full disk only when it writes, so propose a put here. Do not rely on clients for that: there
  // may be just one, and it can be stuck at a removed server for seconds.
  void putEndKey(leader.node, "full");
  for (const client of healed.clients) client.resume(HEAVY_LOAD_THINK_TIME_US);
  if (others.length >= majority(votersOf(healed.configuration).length)) {
    const hasNewLeader = (): boolean => {
      // Keep the disk full: log compaction frees space, and the leader would then have no reason to step down.
      leader.disk.shrinkCapacityToUsedBytes();
      return others.some(isLeaderWithNoopApplied);
    };
    healed.runUntil("Full disk", CONVERGENCE_TIMEOUT_US, hasNewLeader, () => {
      return `server ${leader.id} still leads with a full disk, although others have free space: ${healed.describe()}`;
    });
  } else {
    healed.runFor(FAULT_DURATION_US);
    const read = healed.runUntilSettled(
      "a read on a full disk",
      leader.node?.awaitLinearizableRead(),
      "Full disk",
    );
    check("Full disk", read?.kind === "ready", () => {
      return `server ${leader.id} serves no reads while its disk is full: ${healed.describe()}`;
    });
  }
  check("Full disk", leader.state === state, () => `server ${leader.id} ended because its disk was full`);
  leader.disk.removeCapacityLimit();
  for (const client of healed.clients) client.stop();
  healed.runUntilConverged("after the disk had free space again");
}

/**
 * Fills the leader's disk after a snapshot is written, but before the state file refers to the snapshot. The leader
 * must still send that snapshot to lagging followers. A server with a full disk can store no more entries, so the next
 * leader needs the lagging followers to commit a write.
 */
export function fillDiskAtCheckpoint(healed: HealedCluster): void {
  const { leader, cluster } = healed;
  const others = healed.runningFollowers;
  const needed = majority(votersOf(healed.configuration).length);
  if (leader === null || others.length < needed) return;
  const { server, node } = leader;
  const put = (): void => {
    const value = `missed at ${cluster.timeline.nowUs}`;
    healed.runUntilSettled("a put", putEndKey(node, value));
  };
  healed.beginPhase(`the disk of server ${server.id} fills during a checkpoint that followers need`);
  for (const follower of others.slice(needed - 1)) healed.isolate(follower.server);
  healed.runFor(2 * ELECTION_TIMEOUT_US);
  for (let puts = 0; puts < PUTS_DURING_ISOLATION; puts++) put();
  healed.runUntilSettled("a request for a snapshot", Promise.allSettled([node.maintenance.takeSnapshot()]));
  put();
  const { snapshotIndex } = node.status();
  void Promise.allSettled([node.maintenance.takeSnapshot()]);
  healed.runAtMost(
    CONVERGENCE_TIMEOUT_US,
    () => node.status().snapshotIndex > snapshotIndex,
    "the disk fills before the checkpoint, not during it",
  );
  server.disk.limitFreeSpaceTo(0);
  cluster.network.heal();
  const staysFull = (isDone: () => boolean) => (): boolean => {
    server.disk.shrinkCapacityToUsedBytes();
    return isDone();
  };
  healed.runAtMost(
    FAULT_DURATION_US,
    staysFull(() => node.status().diskFull),
    "the checkpoint needed no more space",
  );
  const acceptsWrites = (): boolean => !node.status().diskFull || others.some(isLeaderWithNoopApplied);
  healed.runUntil("Full disk", CONVERGENCE_TIMEOUT_US + healed.maxCatchUpUs, staysFull(acceptsWrites), () => {
    return `server ${server.id} blocks writes with a snapshot that it cannot save: ${healed.describe()}`;
  });
  server.disk.removeCapacityLimit();
  healed.runUntilConverged("after a disk was full during a checkpoint");
}

/** Returns whether the server is the leader and has applied the no-op entry of its term. */
function isLeaderWithNoopApplied({ node }: ServerWithNode): boolean {
  const { noopIndex } = node.status();
  return noopIndex !== null && node.appliedIndex >= noopIndex;
}
