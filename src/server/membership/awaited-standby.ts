import type { Engine } from "../engine.ts";
import type { MemberComponents } from "../options.ts";

const WAITING_TO_BECOME_STANDBY_MESSAGE =
  'a new cluster with --await-standby serves when "raftkv follow run" has claimed it, at a peer port';

/**
 * With --await-standby, refuses client calls until the new cluster has become a standby. Only an unused cluster can
 * become one, so a single client write would prevent it. Call this before the ports open.
 */
export function refuseClientsUntilClusterIsStandby(
  { options, clientRefusals, log }: MemberComponents,
  { machine, addAppliedListener }: Engine,
): void {
  const isUnused = (): boolean => machine.clusterInfo.standby === null && machine.revision <= 1;
  if (!options.waitsToBecomeStandby || !isUnused()) return;
  log.info(WAITING_TO_BECOME_STANDBY_MESSAGE);
  const open = clientRefusals.refuseUntilLifted(WAITING_TO_BECOME_STANDBY_MESSAGE, "atClientPorts");
  addAppliedListener(() => {
    if (clientRefusals.isRefusing && !isUnused()) open();
  });
}
