import type { ScratchFile } from "../backup/archive/scratch-file.ts";
import type { Logger } from "../base/observability/logger.ts";
import type { Clock } from "../base/clock.ts";
import type { PortState } from "../net/dialing/port-probe.ts";
import type { Budget } from "./rpc/budget.ts";
import type { Side } from "./rpc/link.ts";

/** What following and taking over need of their process. The simulator has its own. */
export interface FollowParts {
  readonly source: Side & { readonly budget: Budget };
  readonly standby: Side;
  readonly clock: Clock;
  readonly log: Logger;
  /** How long a call to the standby is repeated, and the first call to a new source. */
  readonly patienceMs: number;
  /** The pause between two comparisons. */
  readonly compareEveryMs: number;
  /** A step has about so many bytes. */
  readonly stepBytes: number;
  /** Rejects with RaftKvError if there is no free disk space for `bytes`. */
  readonly createScratch: (bytes?: number) => Promise<ScratchFile>;
  readonly probePort: (address: string) => Promise<PortState>;
  /** Returns a random number above 0. */
  readonly newAgentId: () => number;
  readonly newSecret: () => string;
}
