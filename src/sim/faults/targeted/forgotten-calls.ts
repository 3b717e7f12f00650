/** A frontend repeats calls that the servers have forgotten (rule C1). */
import { UNLIMITED_RETRY_WINDOW } from "../../settings.ts";
import { range } from "../../world/cluster.ts";
import type { HealedCluster } from "../healed-cluster.ts";

/** Frontend ids that no simulated frontend uses. */
const UNUSED_ROUTER_IDS = [1_000_001, 1_000_002] as const;

/**
 * Two calls reach the leader in the wrong order, and are repeated after others have taken their place in the retry window.
 * They are repeated once more after a new call of their frontend, which changes its session.
 * The model in checks/applied-once.ts knows what must come of each.
 */
export function repeatForgottenCalls(healed: HealedCluster): void {
  const { leader, cluster } = healed;
  const { retryWindow } = cluster.settings;
  if (leader === null || retryWindow === UNLIMITED_RETRY_WINDOW) return;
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
  healed.converge("after calls were repeated");
}
