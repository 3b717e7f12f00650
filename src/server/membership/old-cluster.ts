import { MIN_SERVING_CLUSTER_VERSION } from "../../engine/kv/cluster-version.ts";
import type { Engine } from "../engine.ts";
import type { MemberComponents } from "../options.ts";

const WAITING_FOR_CLUSTER_VERSION_MESSAGE = `this member serves when it has reached cluster version ${MIN_SERVING_CLUSTER_VERSION}: a majority of the members must run this release`;

/** Refuses client calls while the applied state is below the lowest version that serves (rule V5). Call this before the ports open. */
export function refuseClientsUntilVersionIsRaised(
  { clientRefusals, log }: MemberComponents,
  { node, addAppliedListener }: Engine,
): void {
  const isTooOld = (): boolean => node.clusterVersion < MIN_SERVING_CLUSTER_VERSION;
  if (!isTooOld()) return;
  log.info(WAITING_FOR_CLUSTER_VERSION_MESSAGE);
  const open = clientRefusals.refuseUntilLifted(WAITING_FOR_CLUSTER_VERSION_MESSAGE);
  addAppliedListener(() => {
    if (clientRefusals.isRefusing && !isTooOld()) open();
  });
}
