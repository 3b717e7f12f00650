import { accessMutants } from "./access.ts";
import { backupMutants } from "./backups.ts";
import { clientMutants } from "./clients.ts";
import { damagedValueMutants } from "./damaged-values.ts";
import { diskMutants } from "./disk.ts";
import { electionMutants } from "./election.ts";
import { fullDiskMutants } from "./full-disk.ts";
import { lifecycleMutants } from "./lifecycle.ts";
import { membershipMutants } from "./membership.ts";
import type { Mutant } from "./mutant.ts";
import { outageMutants } from "./outages.ts";
import { programMutants } from "./programs.ts";
import { readMutants } from "./reads.ts";
import { rejoinMutants } from "./replaced-servers.ts";
import { replicationMutants } from "./replication.ts";
import { resizingMutants } from "./resizing.ts";
import { restartMutants } from "./restarts.ts";
import { routingMutants } from "./routing.ts";
import { segmentMutants } from "./segments.ts";
import { snapshotMutants } from "./snapshots.ts";
import { stampMutants } from "./stamps.ts";
import { standbyMutants } from "./standby.ts";
import { storeMutants } from "./store.ts";
import { streamMutants } from "./streams.ts";
import { tenantMutants } from "./tenants.ts";
import { transferMutants } from "./transfer.ts";
import { upgradeMutants } from "./upgrades.ts";

export const MUTANTS: readonly Mutant[] = [
  ...electionMutants,
  ...replicationMutants,
  ...diskMutants,
  ...fullDiskMutants,
  ...lifecycleMutants,
  ...outageMutants,
  ...resizingMutants,
  ...backupMutants,
  ...standbyMutants,
  ...rejoinMutants,
  ...snapshotMutants,
  ...readMutants,
  ...restartMutants,
  ...membershipMutants,
  ...transferMutants,
  ...clientMutants,
  ...storeMutants,
  ...stampMutants,
  ...segmentMutants,
  ...damagedValueMutants,
  ...routingMutants,
  ...tenantMutants,
  ...programMutants,
  ...streamMutants,
  ...accessMutants,
  ...upgradeMutants,
];

/** Throws TypeError for a name that no mutant has. */
export function mutantNamed(name: string): Mutant {
  const mutant = MUTANTS.find((each) => each.name === name);
  if (mutant === undefined) throw new TypeError(`there is no mutant ${name}`);
  return mutant;
}
