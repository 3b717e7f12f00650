import type { Command, RetryIds } from "../kv/commands/command.ts";
import type { ApplyResult, KvStateMachine } from "../kv/state-machine.ts";
import type { RaftOptions } from "../raft/options.ts";
import type { Raft } from "../raft/raft.ts";
import type { RecoveredStorage, Storage } from "../storage/storage.ts";
import type { Clock } from "../../base/clock.ts";
import type { DiskReserve } from "../storage/fs/reserve.ts";
import type { DiskSpace } from "./maintenance/disk-space.ts";
import type { NodeEvent } from "./node-event.ts";
import type { Transport } from "./transport.ts";
import type { Configuration } from "../raft/configuration.ts";
import type { Entry } from "../raft/entry.ts";

/** Requests beyond these limits are refused with "overloaded". */
export interface NodeLimits {
  /** The limit on writes that are in the log but not applied yet. */
  readonly maxPendingProposals: number;
  readonly maxPendingBytes: number;
  /** The limit on pending linearizable reads, including other servers' ReadIndex requests. */
  readonly maxPendingReads: number;
  /** The limit on requests from peers whose replies wait for this server's disk. */
  readonly maxPendingRpcs: number;
}

/** Limits on the history that automatic compaction keeps (maintenance/compactor.ts). Slow readers may pin slightly more. */
export interface HistoryLimits {
  /** The number of key changes to keep. A revision that changes three keys counts as three. */
  readonly revisions: number;
  /** The disk space that old versions of keys may use. */
  readonly bytes: number;
  /** The fraction of this member's quota, memory or disk that the store uses, whichever is highest. Defaults to 0. */
  readonly usedShare?: number;
}

export interface SnapshotOptions {
  /** A snapshot is due after this many new log entries. */
  readonly entries: number;
  /**
   * A snapshot is due when the log has grown by this many bytes, or by half the size of the last snapshot file,
   * whichever is more. Snapshots therefore write at most twice as many bytes as the log does.
   */
  readonly bytes: number;
  /**
   * How many entries stay in the log after a snapshot, for followers that are slightly behind. Their total size is
   * limited to half of `bytes`.
   */
  readonly keepEntries: number;
  /**
   * By default, an idle server may discard its whole log to save disk space. If this is set, it retains `keepEntries`
   * entries.
   */
  readonly keepsEntriesWhenIdle?: boolean;
  /** The rate limit for catching followers up. It covers snapshots and entries from retained log files together. */
  readonly transferBytesPerSecond: number;
  /** The size of a snapshot chunk, at most MAX_LEGACY_OR_BACKUP_CHUNK_BYTES. */
  readonly chunkBytes: number;
  /**
   * A larger chunk size for snapshots that are checkpoints, at most MAX_CHECKPOINT_CHUNK_BYTES. The sender reduces it
   * if `transferBytesPerSecond` is low.
   */
  readonly checkpointChunkBytes?: number;
}

/** The limits for files that a checkpoint has replaced (storage/retention/retention-rule.ts). */
export interface FileRetentionOptions {
  /** The disk space that held files may use. A large store gets a larger budget, in proportion to its size. */
  readonly heldFileBudgetBytes: number;
  /**
   * How long replaced files are kept so that an external tool can finish copying the data directory. More time is added
   * in proportion to the store's size. 0 disables this.
   */
  readonly keepForExternalDirCopyMs: number;
}

/** Times the work of a node, for metrics only. */
export interface NodeMetricsRecorder {
  recordApplyStart(): void;
  /** Called when the command announced by `recordApplyStart` is done, possibly in a later turn. */
  recordApplyEnd(command: Command, result: ApplyResult): void;
  /** Called when a group of linearizable reads has received its read index. */
  recordConfirmedRead(durationMs: number): void;
  recordFailedRead(): void;
  /** Called after each step that frees compacted versions. */
  recordCompactionStep(durationMs: number): void;
  /** Called after a step that freed no compacted versions, usually because none are left or the rest are pinned. */
  recordCompactionEnd(): void;
  recordSnapshotSave(durationMs: number): void;
}

/** The start of a member that may lack writes that it has acknowledged (checks/given-up-writes.ts). */
interface RewoundStart {
  /** Whether the other voters may be intact, and about to elect a leader without this member. */
  readonly waitsForIntactVoters: boolean;
  /** Records on disk that the member has caught up. */
  readonly removeMark: (hasJumped: boolean) => Promise<void>;
}

/** The settings and dependencies of a Node. */
export interface NodeDependencies {
  readonly raftOptions: RaftOptions;
  readonly tickMs: number;
  /** Distinguishes this process from the member's earlier processes. If it is omitted, every run has the id 0. */
  readonly runId?: number;
  readonly limits: NodeLimits;
  readonly snapshots: SnapshotOptions;
  readonly history: HistoryLimits;
  /** The limits for held files. Defaults to DEFAULT_FILE_RETENTION. */
  readonly fileRetentionOptions?: FileRetentionOptions;
  /** How often a leader compares the states of the members. 0 or absent: never. */
  readonly corruptionCheckIntervalMs?: number;
  /** Lets a simulated node act as another release. Defaults to MAX_SUPPORTED_CLUSTER_VERSION. */
  readonly maxSupportedClusterVersion?: () => number;
  /** How long an upgrade can be taken back (rule V6). Defaults to UPGRADE_WAIT_MS. */
  readonly upgradeWaitMs?: number;
  readonly clock: Clock;
  /** Returns the wall-clock time in ms, used only to stamp revisions. Without it, revisions get no timestamps. */
  readonly nowEpochMs?: () => number;
  /** Returns the CPU time that this process has used. Without it, all lateness counts as a pause. */
  readonly cpuUs?: () => number;
  readonly transport: Transport;
  readonly storage: Storage;
  /** Tracks free disk space. The storage's `whenFull` handler must call `waitToRetryWrite` on this same object. */
  readonly diskSpace: DiskSpace;
  /** The reserved disk space. Without it, the member accepts writes until its disk is full. */
  readonly reserve?: DiskReserve | undefined;
  /** An empty state machine, into which the node restores the recovered snapshot. */
  readonly machine: KvStateMachine;
  /** The state that was recovered from disk when the storage was opened. */
  readonly recovered: RecoveredStorage;
  readonly rewound?: RewoundStart | undefined;
  readonly onEvent: (event: NodeEvent) => void;
  readonly metrics?: NodeMetricsRecorder;
  /** Called when the state machine has changed. */
  readonly onApplied?: () => void;
  /** Called after a disk failure or an internal error. The process must exit, because the state on disk is unknown. */
  readonly onFailure: (error: unknown) => void;
}

/** Callbacks that the node calls from its event loop. */
export interface NodeObserver {
  /** Called before each turn. Commands proposed here are included in that turn's batch. */
  beforeTurn?(): void;
  onApply?(ids: RetryIds, result: ApplyResult): void;
  /** Called when an entry has changed users, roles or cluster metadata, or has compacted the store. */
  onAdminCommandApplied?(
    entry: Entry,
    command: Extract<Command, { readonly kind: "auth" | "clusterInfo" | "compact" | "jump" }>,
  ): void;
  /** Called when a membership change has been applied. */
  onMembershipChanged?(entry: Entry, before: Configuration, after: Configuration): void;
  /**
   * Called after each turn that runs housekeeping. That includes every turn that applies an entry, or in which the term
   * or leader changes.
   */
  afterTurn?(): void;
  /**
   * Returns whether clients are waiting for watch events. If so, the leader sends this member each new commit index at
   * once. Only one observer may define this hook.
   */
  readonly hasWatchingClients?: () => boolean;
  /** Called when the node has stopped or failed. */
  onHalted?(): void;
}

/** The settings and dependencies that all components of a Node share. */
export interface NodeContext extends Omit<NodeDependencies, "recovered" | "onFailure"> {
  readonly raft: Raft;
  /** The incarnation recorded in this server's data directory. */
  readonly incarnation: number;
  /** Requests a turn with housekeeping. Every input to the core must be followed by this or `requestTurn`. */
  readonly wake: () => void;
  /** Requests a turn without forcing housekeeping. The turn still runs it after a change, such as an applied entry. */
  readonly requestTurn: () => void;
  /** Stops the node, and calls `NodeDependencies.onFailure`. */
  readonly fail: (error: unknown) => void;
}
