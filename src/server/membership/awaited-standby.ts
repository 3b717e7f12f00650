import type { Engine } from "../engine.ts";
import type { MemberProcess } from "../options.ts";

const AWAITING_STANDBY_MESSAGE =
  'a new cluster with --await-standby serves when "raftkv follow run" has claimed it, at a peer port';

/**
 * With --await-standby, refuses client calls until the new cluster has become a standby. Only an unused cluster can
 * become one, so a single client write would prevent it. Call this before the ports open.
 */
export function refuseClientsUntilStandby(
  { options, gate, log }: MemberProcess,
  { machine, addAppliedListener }: Engine,
): void {
  const isUnused = (): boolean => machine.clusterInfo.standby === null && machine.revision <= 1;
  if (!options.awaitsStandby || !isUnused()) return;
  log.info(AWAITING_STANDBY_MESSAGE);
  const open = gate.close(AWAITING_STANDBY_MESSAGE, "client");
  addAppliedListener(() => {
    if (gate.isClosed && !isUnused()) open();
  });
}
