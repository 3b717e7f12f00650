import { check } from "../checks/violation.ts";
import type { HealedCluster } from "./healed-cluster.ts";

/** The time within which a disabled leader must step down: five seconds by the slowest clock. */
const STEP_DOWN_TIMEOUT_US = 5_500_000;

/** Checks that a leader steps down if its heartbeats arrive but its entries do not, or no server can call it (rule E13). */
export function disableLeader(healed: HealedCluster): void {
  const { network, random } = healed.cluster;
  // Wait first: a leader that stepped down during the random faults does so again only after a cool-down.
  healed.run(STEP_DOWN_TIMEOUT_US);
  const picked = healed.pickFollower();
  if (picked === null) return;
  const { server, node } = picked.leader;
  const isBlocked = random.chance(0.5);
  const what = `server ${server.id}, the leader, ${isBlocked ? "accepts no connections" : "loses all messages with entries"}`;
  healed.beginPhase(`${what}: it must give way`);
  if (isBlocked) network.blockPort(server.id);
  else network.dropEntriesFrom(server.id);
  void node.execute({ kind: "put", key: "end", value: "give way", request: null, routed: null });
  const isReplaced = healed.runUntil(
    STEP_DOWN_TIMEOUT_US,
    () => (healed.leader?.server ?? server) !== server,
  );
  check("Convergence", isReplaced, () => `${what}, and no other server leads: ${healed.describe()}`);
  network.heal();
  healed.converge(`after server ${server.id} gave way`);
}
