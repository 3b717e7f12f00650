import type { Random } from "../base/random.ts";
import type { FaultCounter } from "./faults/fault-kinds.ts";
import type { SimulationSettings } from "./settings.ts";
import type { TraceEvent } from "./trace.ts";
import type { Timeline } from "./world/timeline.ts";

/** What all parts of a simulated cluster share. */
export interface SimEnvironment {
  readonly timeline: Timeline;
  /** The only source of randomness. */
  readonly random: Random;
  readonly settings: SimulationSettings;
  readonly faultCounter: FaultCounter;
  /** Adds an event to the trace, at the present time. */
  readonly recordTraceEvent: (event: Omit<TraceEvent, "atUs">) => void;
  /** Fails the run. Use it in asynchronous code, where no caller would catch a thrown violation. */
  readonly fail: (error: unknown) => void;
}
