import type { Random } from "../../base/random.ts";
import type { WorkloadClients } from "./clients.ts";
import type { FaultEffectTracker } from "./exposure.ts";
import type { SimMachine } from "./machine.ts";
import type { ClusterSite } from "./site.ts";
import type { Volume } from "./volume.ts";

export interface FaultContext {
  readonly site: ClusterSite;
  readonly clients: WorkloadClients;
  readonly random: Random;
  readonly faultImpact: FaultEffectTracker;
  /** Copies of the volumes, taken before this round of faults began. */
  readonly volumeCopiesBeforeRound: ReadonlyMap<SimMachine, Volume>;
  /** The machines that run on a wrong volume, or that have a running clone. No further volume fault is injected into them. */
  readonly machinesWithWrongVolumeOrClone: Set<SimMachine>;
}

/** Reverts a fault as far as that is possible. */
export type UndoFaultCallback = () => Promise<void> | void;

/** Injects a fault at a machine. Resolves to its undo function, or to null if the fault is not possible now. */
export type FaultInjector = (context: FaultContext, machine: SimMachine) => Promise<UndoFaultCallback | null>;

/** Stops the member gracefully or kills it, at random. */
export async function stopOrKill({ random }: FaultContext, machine: SimMachine): Promise<void> {
  if (random.chance(0.5)) await machine.stop();
  else machine.kill();
}
