import type { Clock } from "../../base/clock.ts";
import type { RestoreTesterDependencies } from "./restore-tester.ts";
import type { SourceMembers } from "./sources.ts";
import type { ArchiveMaintenanceDependencies } from "./maintenance.ts";

export interface BackupAgentDependencies extends RestoreTesterDependencies, ArchiveMaintenanceDependencies {
  /** The name under which the cluster records this archive's progress. */
  readonly archiveName: string;
  /**
   * The command-line arguments that identify this archive, for messages that suggest a command to run. Defaults to the
   * archive's location.
   */
  readonly archiveArguments?: readonly string[];
  readonly sourceMembers: SourceMembers;
  readonly clock: Clock;
  /** A random id that distinguishes this agent from other agents. */
  readonly agentId: string;
  /**
   * The time between the starts of two uploads. A disaster can lose the latest writes: those made within this interval
   * plus the duration of one upload.
   */
  readonly uploadIntervalMs: number;
  readonly listingIntervalMs: number;
  /** Overrides MIN_LOG_BYTES_FOR_NEW_BASE, for tests. */
  readonly minLogBytes?: number;
}
