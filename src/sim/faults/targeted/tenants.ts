import { startTenants } from "../../world/clients/tenants/workload.ts";
import { CONVERGENCE_TIMEOUT_US, type HealedCluster } from "../healed-cluster.ts";
import { commitAtLeader } from "./limits.ts";
import { DirectClient } from "../../world/clients/direct-client.ts";
import { listLimits } from "../../world/clients/tenants/limit-calls.ts";

const WORKLOAD_DURATION_US = 2_500_000;
const MAX_PAUSE_US = 40_000;

/** Lets tenants work in a healthy cluster. Under heavy faults, few of their calls get as far as a check of rights or limits. */
export function runTenantWorkload(healed: HealedCluster): void {
  if (healed.cluster.settings.tenants === 0) return;
  healed.beginPhase("tenants work while root changes their rights and limits");
  const clients = startTenants(
    healed.cluster,
    MAX_PAUSE_US,
    healed.members.map(({ server }) => server),
  );
  healed.run(WORKLOAD_DURATION_US / 2);
  // Isolate a follower, so that it may have to load users, limits and quota usage from a snapshot.
  const picked = healed.pickFollower();
  if (picked !== null) healed.isolate(picked.follower.server);
  healed.run(WORKLOAD_DURATION_US / 2);
  healed.cluster.network.heal();
  for (const client of clients) client.stop();
  healed.runUntil(CONVERGENCE_TIMEOUT_US, () => clients.every(({ idle }) => idle));
  healed.converge("after the tenants have stopped");
  for (const { server } of healed.members)
    healed.runUntilSettled(listLimits(new DirectClient("root", healed.cluster, [server])));
  removeLimits(healed);
  healed.awaitLeaseExpiry();
}

/** Removes the limits that tenants have had, because they would refuse the writes of the targeted faults. */
function removeLimits(healed: HealedCluster): void {
  for (const { scope, name } of healed.cluster.checks.stateMachine.model.currentState.limits) {
    commitAtLeader(healed, { kind: "clusterInfo", change: { kind: "noLimit", subject: { scope, name } } });
    healed.converge("after a limit was removed");
  }
}
