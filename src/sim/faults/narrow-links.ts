import { check } from "../checks/violation.ts";
import { CONVERGENCE_TIMEOUT_US, leadsTerm, putEndKey, type HealedCluster } from "./healed-cluster.ts";

const LARGE_VALUE = "x".repeat(1000);
/**
 * How long the large put takes to cross a throttled link. This is longer than every message deadline, and longer than
 * the leader's timeout for stalled replication.
 */
const LARGE_PUT_TRANSIT_SECONDS = 4;

/** Throttles the leader's links. A put that takes seconds to replicate must commit without an election (rule R12). */
export function throttleLeaderLinks(healed: HealedCluster): void {
  const { network } = healed.cluster;
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const { server, node } = picked.leader;
  const { currentTerm, lastLogIndex } = node.status();
  const what = `the links of server ${server.id}, the leader, are narrow`;
  healed.beginPhase(`${what}: it must commit a large put`);
  network.throttle(server.id, LARGE_VALUE.length / LARGE_PUT_TRANSIT_SECONDS);
  void putEndKey(node, LARGE_VALUE);
  const leads = (): boolean => leadsTerm(node, currentTerm);
  const isCommitted = (): boolean => node.status().commitIndex > lastLogIndex;
  healed.runUntil(
    "Convergence",
    LARGE_PUT_TRANSIT_SECONDS * 1e6 + CONVERGENCE_TIMEOUT_US,
    () => isCommitted() || !leads(),
    () => `${what}, and it commits nothing: ${healed.describe()}`,
  );
  check("Convergence", leads(), () => `${what}, and it has lost its term: ${healed.describe()}`);
  healed.runAtMost(
    CONVERGENCE_TIMEOUT_US,
    () => !network.hasBusyThrottledLink,
    "the links widen while they still carry the put",
  );
  network.heal();
  healed.runUntilConverged("after the narrow links");
}
