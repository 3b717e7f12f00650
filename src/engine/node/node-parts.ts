import type { Command, RoutedCall } from "../kv/commands/command.ts";
import type { CommandResult, KvStateMachine } from "../kv/state-machine.ts";
import type { RaftOptions } from "../raft/options.ts";
import type { Raft } from "../raft/raft.ts";
import type { Recovered, Storage } from "../storage/storage.ts";
import type { Clock } from "../../base/clock.ts";
import type { Reserve } from "../storage/fs/reserve.ts";
import type { DiskSpace } from "./upkeep/disk-space.ts";
import type { NodeEvent } from "./node-event.ts";
import type { Transport } from "./transport.ts";
import type { Configuration } from "../raft/configuration.ts";
import type { Entry } from "../raft/entry.ts";

/** Requests beyond these limits are refused with "overloaded". */
export interface NodeLimits {
  /** Writes in the log that are not applied yet. */
  readonly maxPendingProposals: number;
  readonly maxPendingBytes: number;
  /** Linearizable reads, and requests of other servers for theirs. */
  readonly maxPendingReads: number;
  /** Requests of other servers that wait for this server's disk. */
  readonly maxPendingRpcs: number;
}

/** How much of the past stays readable (upkeep/compactor.ts). Slow readers may keep little more than that. */
export interface HistoryOptions {
  /** Changes of keys. */
  readonly revisions: number;
  /** What the versions that they have replaced take on disk. */
  readonly bytes: number;
  /** How much of this member's quota, memory or disk the store takes, whichever share is highest. Absent: 0. */
  readonly usedShare?: number;
}

export interface SnapshotOptions {
  /** A snapshot is due when the log has grown by this many entries since the last one. At cluster version 1: at least by half the number of keys. */
  readonly entries: number;
  /**
   * A snapshot is also due when the log has grown by this many bytes, or by half the size of the last snapshot's file if that is more.
   * So snapshots write at most twice as much as the log.
   */
  readonly bytes: number;
  /**
   * Entries that stay in the log although a snapshot covers them, for followers that are slightly behind. They take at
   * most half of `bytes`, or half the size of the last snapshot.
   */
  readonly keepEntries: number;
  /** Whether a quiet server keeps them, too. */
  readonly keepsWhenQuiet?: boolean;
  /** The limit for all transfers to followers together. */
  readonly transferBytesPerSecond: number;
  /** At most MAX_CHUNK_BYTES. */
  readonly chunkBytes: number;
  /** In its place for checkpoints, as far as `transferBytesPerSecond` allows. At most MAX_CHECKPOINT_CHUNK_BYTES. */
  readonly checkpointChunkBytes?: number;
}

/** The limits for files that a checkpoint has replaced (storage/retention/retention-rule.ts). */
export interface HoldOptions {
  /** The budget of a small store. */
  readonly budgetBytes: number;
  /** How long a tool may take to copy a small store. 0: no file is held for that. */
  readonly copyMs: number;
}

/** Times the work of a node, for metrics only. */
export interface NodeMeter {
  applying(): void;
  /** Follows `applying`, perhaps in a later turn. */
  applied(command: Command, result: CommandResult): void;
  /** A group of linearizable reads has got its read index. */
  readConfirmed(durationMs: number): void;
  readFailed(): void;
  /** The store has freed a part of what is compacted. */
  freed(durationMs: number): void;
  /** Follows the last of these steps: the store has nothing to free now. */
  freedAll(): void;
  snapshotSaved(durationMs: number): void;
}

/** What a node is created with. */
export interface NodeParts {
  readonly raftOptions: RaftOptions;
  readonly tickMs: number;
  /** Differs between all processes of a member. Absent: 0. */
  readonly runId?: number;
  readonly limits: NodeLimits;
  readonly snapshots: SnapshotOptions;
  readonly history: HistoryOptions;
  /** Absent: DEFAULT_HOLDS. */
  readonly holds?: HoldOptions;
  /** How often a leader compares the states of the members. 0 or absent: never. */
  readonly corruptCheckMs?: number;
  /** Lets a simulated node play another release. Absent: SUPPORTED_VERSION. */
  readonly supportedVersion?: () => number;
  readonly clock: Clock;
  /** Returns milliseconds since the epoch. It can jump, and decides only the times of revisions. Absent: they get none. */
  readonly timeOfDay?: () => number;
  readonly transport: Transport;
  readonly storage: Storage;
  /** Its `whenFull` is the one that the storage was opened with. */
  readonly diskSpace: DiskSpace;
  /** Absent: the member keeps none, and accepts writes until its disk is full. */
  readonly reserve?: Reserve | undefined;
  /** Empty: the node restores the recovered snapshot. */
  readonly machine: KvStateMachine;
  /** What the storage was opened with. */
  readonly recovered: Recovered;
  readonly onEvent: (event: NodeEvent) => void;
  readonly meter?: NodeMeter;
  /** The state machine has changed. */
  readonly onApplied?: () => void;
  /** The disk has failed, or there is a bug. The process must end: what the disk holds is unknown. */
  readonly onFailure: (error: unknown) => void;
}

/** Follows the turns of a node. */
export interface NodeObserver {
  /** What is proposed now is part of this turn. */
  beforeTurn?(): void;
  applied?(ids: RoutedCall, result: CommandResult): void;
  /** An entry has changed users, roles, or what ClusterInfo has. */
  changed?(
    entry: Entry,
    command: Extract<Command, { readonly kind: "auth" | "clusterInfo" | "compact" }>,
  ): void;
  /** An entry with a configuration was applied. */
  reconfigured?(entry: Entry, before: Configuration, after: Configuration): void;
  /** Follows only the turns with chores (chores.ts). These include all that apply an entry, or change the term or the leader. */
  afterTurn?(): void;
  /** Returns whether clients wait for events. Then the leader reports each commit at once. Only one observer may have it. */
  readonly isWatched?: () => boolean;
  /** There will be no more turns. */
  halted?(): void;
}

/** What the objects inside a node share. */
export interface NodeContext extends Omit<NodeParts, "recovered" | "onFailure"> {
  readonly raft: Raft;
  /** Of this server's files. */
  readonly incarnation: number;
  /** Requests a turn of the driver loop, with its chores. This or `requestTurn` is needed after every input to the core. */
  readonly wake: () => void;
  /** Requests a turn that does chores only if the core has changed the state. */
  readonly requestTurn: () => void;
  /** Stops the node, and calls `onFailure`. */
  readonly fail: (error: unknown) => void;
}
