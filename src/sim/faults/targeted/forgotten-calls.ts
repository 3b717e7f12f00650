/** Tests a frontend's retries of calls whose results the servers have already evicted from their sessions (rule C1). */
import { NEVER_EVICTING_RETRY_WINDOW_SIZE } from "../../settings.ts";
import { range } from "../../world/cluster.ts";
import type { HealedCluster } from "../healed-cluster.ts";

/** Frontend ids that no simulated frontend uses. */
const UNUSED_ROUTER_IDS = [1_000_001, 1_000_002] as const;

/**
 * Checks that a retried call does not take effect again, even if the servers have evicted its result.
 * checks/applied-once.ts checks each result of these steps:
 * 1. A frontend's first two calls arrive out of order.
 * 2. Another frontend's calls evict them from the retry window.
 * 3. The first frontend retries both calls.
 * 4. It sends a third call, which updates its session, and retries the first two again.
 */
export function retryEvictedCalls(healed: HealedCluster): void {
  const { leader, cluster } = healed;
  const { retryWindow } = cluster.settings;
  if (leader === null || retryWindow === NEVER_EVICTING_RETRY_WINDOW_SIZE) return;
  healed.beginPhase("a frontend repeats calls that the servers have forgotten");
  const put = (routerId: number, routerCall: number): void => {
    const value = `call ${routerId}/${routerCall}`;
    const routed = { routerId, routerCall, pending: 1 };
    void leader.node.execute({ kind: "put", key: "call", value, request: null, routed });
  };
  const [frontend, other] = UNUSED_ROUTER_IDS;
  for (const call of [2, 1]) put(frontend, call);
  for (const call of range(retryWindow)) put(other, call + 1);
  for (const call of [2, 1, 3, 2, 1]) put(frontend, call);
  healed.runUntilConverged("after calls were repeated");
}
