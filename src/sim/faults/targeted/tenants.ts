import { startTenants } from "../../world/clients/tenants/workload.ts";
import type { HealedCluster } from "../healed-cluster.ts";
import { CLIENT_STOP_TIMEOUT_US } from "./durations.ts";
import { commitAtLeader } from "./limits.ts";
import { DirectToServerClient } from "../../world/clients/direct-client.ts";
import { fetchAndCheckLimits } from "../../world/clients/tenants/limit-calls.ts";
import { failOneProcess } from "./failovers.ts";

const WORKLOAD_DURATION_US = 1_800_000;
const MAX_THINK_TIME_US = 40_000;

/**
 * Runs the tenants (clients with restricted permissions and quotas) against a healthy cluster. Running them only during
 * the random faults would test too little, because most calls would fail before they reach a permission or quota check.
 */
export function runTenantWorkload(healed: HealedCluster): void {
  if (healed.cluster.settings.tenants === 0) return;
  healed.beginPhase("tenants work while root changes their rights and limits");
  const clients = startTenants(healed.cluster, MAX_THINK_TIME_US, [
    ...healed.runningMemberServers,
    ...healed.cluster.frontends,
  ]);
  healed.runFor(WORKLOAD_DURATION_US / 2);
  // Isolate a follower, so that it may have to load users, limits and quota usage from a snapshot.
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked !== null) healed.isolate(picked.follower.server);
  healed.runFor(WORKLOAD_DURATION_US / 2);
  healed.cluster.network.heal();
  failOneProcess(healed);
  for (const client of clients) client.stop();
  healed.runUntil(
    "Pending requests are answered",
    CLIENT_STOP_TIMEOUT_US,
    () => clients.every(({ isIdle }) => isIdle),
    () => `a tenant still waits for an answer: ${healed.describe()}`,
  );
  healed.runUntilConverged("after the tenants have stopped");
  for (const { server } of healed.runningMembers)
    healed.runUntilSettled(
      "a request for the limits",
      fetchAndCheckLimits(new DirectToServerClient("root", healed.cluster, [server])),
    );
  removeLimits(healed);
  healed.awaitLeaseExpiry();
}

/** Removes all quotas and rate limits, which would otherwise refuse writes in later phases of the simulation. */
function removeLimits(healed: HealedCluster): void {
  for (const { scope, name } of healed.cluster.checks.stateMachineChecker.model.currentState.limits) {
    commitAtLeader(healed, { kind: "clusterInfo", change: { kind: "noLimit", subject: { scope, name } } });
    healed.runUntilConverged("after a limit was removed");
  }
}
