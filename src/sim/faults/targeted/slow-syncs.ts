/** Elections on disks that need longer to save a vote than an election timeout lasts (rule E17). */
import type { SimServer } from "../../world/server.ts";
import { CONVERGENCE_TIMEOUT_US, type HealedCluster } from "../healed-cluster.ts";

const SYNC_LATENCIES_US = [100_000, 200_000, 500_000, 1_000_000] as const;
/** An election and its first commit take five to seven syncs in a row. This leaves time for a few split votes. */
const MAX_SYNCS_UNTIL_COMMIT = 30;
const ALL_DISKS_ALIKE_CHANCE = 0.6;

/**
 * Slows down the syncs of all members, or of some. Then the leader is killed or cut off, or all members restart. A new
 * leader must be elected, and must commit an entry.
 */
export function electWithSlowSyncs(healed: HealedCluster): void {
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const { random, network } = healed.cluster;
  const { server: leader, node } = picked.leader;
  const { currentTerm } = node.status();
  const servers = healed.runningMemberServers;
  const latencyUs = random.pick(SYNC_LATENCIES_US);
  const how = random.pick(["is killed", "is cut off", "restarts with all others"]);
  const what = `syncs take up to ${latencyUs / 1000} ms, and server ${leader.id}, the leader, ${how}`;
  healed.beginPhase(`${what}: a leader must be elected`);
  const areAlike = random.chance(ALL_DISKS_ALIKE_CHANCE);
  const slowDown = ({ disk }: SimServer): void => {
    disk.syncLatencyUs = areAlike ? latencyUs : random.pick([0, random.int(0, latencyUs), latencyUs]);
  };
  if (how === "is killed") leader.kill();
  else if (how === "is cut off") healed.isolate(leader);
  else restartTogether(healed, servers);
  for (const server of servers) slowDown(server);
  const allowedUs = CONVERGENCE_TIMEOUT_US + MAX_SYNCS_UNTIL_COMMIT * latencyUs;
  healed.runUntil(
    "A leader is elected",
    allowedUs,
    () => {
      const status = healed.leader?.node.status();
      if (status === undefined || status.currentTerm === currentTerm) return false;
      return status.commitIndex >= (status.noopIndex ?? Infinity);
    },
    () => {
      return `${what}, and no leader commits within ${allowedUs / 1e6} s: ${healed.describe()}`;
    },
  );
  for (const { disk } of servers) disk.syncLatencyUs = 0;
  network.heal();
  leader.start();
  healed.runUntilConverged("after the slow syncs");
}

/** Restarts the servers, and keeps them apart until all run. Otherwise the first ones would elect a leader too early. */
function restartTogether(healed: HealedCluster, servers: readonly SimServer[]): void {
  for (const server of servers) {
    server.kill();
    healed.isolate(server);
    server.start();
  }
  healed.runUntil(
    "Convergence",
    CONVERGENCE_TIMEOUT_US + healed.maxCatchUpUs,
    () => servers.every(({ node, state }) => node !== null || state.kind === "refused"),
    () => `not all servers start: ${healed.describe()}`,
  );
  healed.cluster.network.heal();
}
