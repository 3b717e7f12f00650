import type { Random } from "../../base/random.ts";
import type { Clients } from "./clients.ts";
import type { Exposure } from "./exposure.ts";
import type { Machine } from "./machine.ts";
import type { Site } from "./site.ts";
import type { Volume } from "./volume.ts";

export interface FaultContext {
  readonly site: Site;
  readonly clients: Clients;
  readonly random: Random;
  readonly exposure: Exposure;
  /** Copies of the volumes from the beginning of the round. */
  readonly backups: ReadonlyMap<Machine, Volume>;
  /** The machines that lack their own volume, or whose clone runs. They get no second mistake of that kind. */
  readonly displaced: Set<Machine>;
}

/** Reverts a fault as far as that is possible. */
export type Undo = () => Promise<void> | void;

/** Injects a fault at a machine. Resolves to its undo function, or to null if the fault is not possible now. */
export type Fault = (context: FaultContext, machine: Machine) => Promise<Undo | null>;

/** Ends the member's process in any way but a power cut. */
export async function halt({ random }: FaultContext, machine: Machine): Promise<void> {
  if (random.chance(0.5)) await machine.stop();
  else machine.kill();
}
