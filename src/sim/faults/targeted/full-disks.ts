/** Another program fills the leader's disk for a while (P6). */
import { votersOf } from "../../../engine/raft/configuration.ts";
import { majority } from "../../../engine/raft/quorum.ts";
import { check } from "../../checks/violation.ts";
import { CONVERGENCE_US, type HealedCluster, type NodeOfServer } from "../healed-cluster.ts";
import { BUSY_THINK_TIME_US, FAULT_US } from "./durations.ts";

export function takeSnapshotOnFullDisk(healed: HealedCluster): void {
  const { random } = healed.cluster;
  const { leader } = healed;
  if (leader === null) return;
  const { server, node } = leader;
  healed.beginPhase(`the disk of server ${server.id} has little space for a snapshot`);
  // Without a new entry, the last snapshot would do.
  healed.outcomeOf(node.execute({ kind: "put", key: "end", value: "snapshot", request: null, routed: null }));
  server.disk.fill(random.skewed(0, server.disk.usedBytes));
  healed.outcomeOf(Promise.allSettled([node.maintenance.takeSnapshot()]));
  server.disk.freeSpace();
  healed.converge("after a snapshot on a full disk");
}

export function fillLeadersDisk(healed: HealedCluster): void {
  const leader = healed.leader?.server;
  if (leader === undefined || healed.clients.length === 0) return;
  const others = healed.voters.filter(({ server }) => server !== leader);
  const { state } = leader;
  healed.beginPhase(`the disk of server ${leader.id}, the leader, is full`);
  leader.disk.fill(0);
  // Only a write shows that the disk is full, and a single client may wait for seconds at a removed server.
  void leader.node?.execute({ kind: "put", key: "end", value: "full", request: null, routed: null });
  for (const client of healed.clients) client.resume(BUSY_THINK_TIME_US);
  if (others.length >= majority(votersOf(healed.configuration).length)) {
    const hasNewLeader = (): boolean => {
      // Log compaction frees space. The leader could then stay.
      leader.disk.refill();
      return others.some(isConfirmedLeader);
    };
    check("Full disk", healed.runUntil(CONVERGENCE_US, hasNewLeader), () => {
      return `server ${leader.id} still leads with a full disk, although others have free space: ${healed.describe()}`;
    });
  } else {
    healed.run(FAULT_US);
    const read = healed.outcomeOf(leader.node?.read());
    check("Full disk", read?.kind === "ready", () => {
      return `server ${leader.id} serves no reads while its disk is full: ${healed.describe()}`;
    });
  }
  check("Full disk", leader.state === state, () => `server ${leader.id} ended because its disk was full`);
  leader.disk.freeSpace();
  for (const client of healed.clients) client.stop();
  healed.converge("after the disk had free space again");
}

/** Returns whether the server leads and has applied everything that was committed before. */
function isConfirmedLeader({ node }: NodeOfServer): boolean {
  const { noopIndex } = node.status();
  return noopIndex !== null && node.appliedIndex >= noopIndex;
}
