import { putEndKey, type HealedCluster } from "./healed-cluster.ts";

/**
 * How long the disk hangs. It covers a write's commit timeout of 7 s, even on the server with the slowest clock, plus
 * time for the server to react.
 */
const DISK_STALL_DURATION_US = 8_500_000;

/**
 * Makes a voter's disk hang. The voter must report the stall, and a pending write must get an answer. If the other
 * voters form a majority, one of them must lead (rule P11).
 */
export function stallDisk(healed: HealedCluster): void {
  const { leader, runningVoters } = healed;
  if (leader === null || runningVoters.length === 0) return;
  const { server, node } = healed.cluster.random.pick([leader, ...runningVoters]);
  const canSpareOne = healed.pickLeaderAndSpareFollower() !== null;
  healed.beginPhase(`the disk of server ${server.id} hangs: it must say so, and writes must end`);
  const { settings } = server.disk;
  server.disk.settings = {
    ...settings,
    latencyMinUs: DISK_STALL_DURATION_US,
    latencyMaxUs: DISK_STALL_DURATION_US,
  };
  let outcome = "no answer";
  const put = putEndKey(leader.node, "stall");
  put?.then(({ kind }) => (outcome = kind), healed.cluster.fail);
  healed.runUntil(
    "Pending requests are answered",
    DISK_STALL_DURATION_US,
    () => {
      if (!node.status().diskStalled) return false;
      if (!canSpareOne) return outcome === "unknown";
      return outcome === "done" && (healed.leader?.server ?? server) !== server;
    },
    () => {
      return `the disk of server ${server.id} hangs, and a write has got "${outcome}": ${healed.describe()}`;
    },
  );
  server.disk.settings = settings;
  healed.runUntil(
    "Convergence",
    2 * DISK_STALL_DURATION_US,
    () => !node.status().diskStalled,
    () => `server ${server.id} still reports that its disk hangs`,
  );
  healed.runUntilConverged(`after the disk of server ${server.id} hung`);
}
