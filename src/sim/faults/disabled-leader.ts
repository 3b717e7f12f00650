import { check } from "../checks/violation.ts";
import type { HealedCluster } from "./healed-cluster.ts";

/** The time within which a leader with a partial network failure must step down: five seconds on the slowest clock. */
const STEP_DOWN_TIMEOUT_US = 5_500_000;

/**
 * Checks that a leader is replaced after a partial network failure (rule E13). The failure either blocks its incoming
 * connections, or drops its log entries while heartbeats still arrive.
 */
export function partiallyIsolateLeader(healed: HealedCluster): void {
  const { network, random } = healed.cluster;
  // Wait for the cool-down between voluntary step-downs to end. The leader may have stepped down during the random
  // faults.
  healed.runFor(STEP_DOWN_TIMEOUT_US);
  const picked = healed.pickFollower();
  if (picked === null) return;
  const { server, node } = picked.leader;
  const isBlocked = random.chance(0.5);
  const what = `server ${server.id}, the leader, ${isBlocked ? "accepts no connections" : "loses all messages with entries"}`;
  healed.beginPhase(`${what}: it must give way`);
  if (isBlocked) network.blockPort(server.id);
  else network.dropNonEmptyAppendsSentBy(server.id);
  void node.execute({ kind: "put", key: "end", value: "give way", request: null, routed: null });
  const isReplaced = healed.runUntil(
    STEP_DOWN_TIMEOUT_US,
    () => (healed.leader?.server ?? server) !== server,
  );
  check("Convergence", isReplaced, () => `${what}, and no other server leads: ${healed.describe()}`);
  network.heal();
  healed.runUntilConverged(`after server ${server.id} gave way`);
}
