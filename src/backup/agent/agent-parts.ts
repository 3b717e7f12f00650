import type { Clock } from "../../base/clock.ts";
import type { ProofParts } from "./prover.ts";
import type { Sources } from "./sources.ts";
import type { TidyParts } from "./tidying.ts";

export interface AgentParts extends ProofParts, TidyParts {
  /** Under which the cluster remembers the archive. */
  readonly name: string;
  /** For advised commands: the location of the archive, and the flags that open it. Default: the location of the store. */
  readonly archiveArguments?: readonly string[];
  readonly sources: Sources;
  readonly clock: Clock;
  /** Random. */
  readonly agentId: string;
  /** From the start of one upload to that of the next. With the time of an upload, this is what a disaster loses. */
  readonly intervalMs: number;
  readonly listEveryMs: number;
  /** Only tests change it. */
  readonly minLogBytes?: number;
}
