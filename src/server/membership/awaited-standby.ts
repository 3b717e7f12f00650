import type { Engine } from "../engine.ts";
import type { ServerProcess } from "../options.ts";

const UNCLAIMED =
  'a new cluster with --await-standby serves when "raftkv follow run" has claimed it, at a peer port';

/** Refuses clients of an unused cluster, because one write would keep it from becoming a standby. Call it before the ports open. */
export function closeUntilStandby(
  { options, gate, log }: ServerProcess,
  { machine, onApplied }: Engine,
): void {
  const isUnused = (): boolean => machine.clusterInfo.standby === null && machine.revision <= 1;
  if (!options.awaitsStandby || !isUnused()) return;
  log.info(UNCLAIMED);
  const open = gate.close(UNCLAIMED, "client");
  onApplied(() => {
    if (gate.isClosed && !isUnused()) open();
  });
}
