import type { Violation } from "./checks/violation.ts";
import type { FaultCounter, FaultKind } from "./faults/fault-kinds.ts";
import type { SimulationSettings } from "./settings.ts";

export interface SimulationResult {
  readonly seed: number;
  readonly settings: SimulationSettings;
  /** A hash of all events of the run. */
  readonly hash: string;
  readonly events: number;
  /** The duration of the run in virtual time. */
  readonly virtualUs: number;
  readonly elections: number;
  /** The outcomes of the clients' operations. */
  readonly operations: { readonly done: number; readonly unknown: number; readonly failed: number };
  /** The faults that the settings made possible. */
  readonly enabledFaultKinds: readonly FaultKind[];
  readonly faultCounter: FaultCounter;
  /** The violation that ended the run; null if every property held. */
  readonly violation: Violation | null;
}
