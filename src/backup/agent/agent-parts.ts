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
  readonly archiveCliArguments?: readonly string[];
  readonly sourceMembers: SourceMembers;
  readonly clock: Clock;
  /** A random id that distinguishes this agent from other agents. */
  readonly agentId: string;
  /**
   * The time between the starts of two uploads. If it is 10 s and an upload takes 2 s, a disaster can lose the last
   * 12 s of writes.
   */
  readonly uploadIntervalMs: number;
  readonly listingIntervalMs: number;
  /** Overrides MIN_LOG_BYTES_FOR_NEW_BASE, for tests. */
  readonly minLogBytesForNewBase?: number;
}
