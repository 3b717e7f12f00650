import { putEndKey, type HealedCluster } from "./healed-cluster.ts";

/** A leader with a partial network failure must step down within five seconds. The extra 10 % allows for a slow clock. */
const STEP_DOWN_TIMEOUT_US = 5_500_000;

/**
 * Checks that a leader is replaced after a partial network failure (rule E13). The failure either blocks its incoming
 * connections, or drops its log entries while heartbeats still arrive.
 */
export function partiallyIsolateLeader(healed: HealedCluster): void {
  const { network, random } = healed.cluster;
  // A member does not step down voluntarily twice in quick succession. The current leader may have stepped down and
  // been re-elected during the random faults, so wait for that cool-down to end.
  healed.runFor(STEP_DOWN_TIMEOUT_US);
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const { server, node } = picked.leader;
  const isBlocked = random.chance(0.5);
  const what = `server ${server.id}, the leader, ${isBlocked ? "accepts no connections" : "loses all messages with entries"}`;
  healed.beginPhase(`${what}: it must give way`);
  if (isBlocked) network.blockPort(server.id);
  else network.dropNonEmptyAppendsSentBy(server.id);
  void putEndKey(node, "give way");
  healed.runUntil(
    "Convergence",
    STEP_DOWN_TIMEOUT_US,
    () => (healed.leader?.server ?? server) !== server,
    () => `${what}, and no other server leads: ${healed.describe()}`,
  );
  network.heal();
  healed.runUntilConverged(`after server ${server.id} gave way`);
}
