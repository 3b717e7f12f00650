import type { ScratchFile } from "../backup/archive/scratch-file.ts";
import type { Logger } from "../base/observability/logger.ts";
import type { Clock } from "../base/clock.ts";
import type { PortState } from "../net/dialing/port-probe.ts";
import type { SourceRateLimiter } from "./rpc/budget.ts";
import type { ClusterLinkOptions } from "./rpc/link.ts";

/** The dependencies and settings of the agent and of a takeover. The simulator supplies simulated ones. */
export interface StandbySyncDependencies {
  readonly source: ClusterLinkOptions & { readonly budget: SourceRateLimiter };
  readonly standby: ClusterLinkOptions;
  readonly clock: Clock;
  readonly log: Logger;
  /**
   * The time limit for retrying a call to the standby. It also limits the retries of an agent's startup checks and of a
   * takeover.
   */
  readonly retryTimeoutMs: number;
  /** The pause between two comparisons of all keys of the source and the standby. */
  readonly keyspaceComparisonIntervalMs: number;
  /** The approximate size limit of one write to the standby. */
  readonly maxWriteBytes: number;
  /** Creates a temporary file. Rejects with RaftKvError if there is no free disk space for `bytes`. */
  readonly createScratchFile: (bytes?: number) => Promise<ScratchFile>;
  readonly probePort: (address: string) => Promise<PortState>;
  /** Returns a random number above 0. */
  readonly generateAgentId: () => number;
  readonly generateAuthTokenKey: () => string;
}
