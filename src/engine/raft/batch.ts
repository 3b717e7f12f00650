/**
 * The effects that the core asks of the driver, one batch per turn. Raft is only safe if the driver keeps this order:
 *
 *   1. Send `requests` and `replies` at once, in parallel with step 2. None of them depends on `diskWrites` being
 *      durable.
 *   2. Write all of `diskWrites` in order, sync them, and call `Raft.reportPersisted(sequence)`. The votes and append
 *      replies that had to wait for these writes come in a later batch.
 *   3. Replace the state with `snapshotToInstall`, if set, then apply `committed`. These entries are durable on a
 *      majority of the servers, but perhaps not yet on this one. Report the progress with `Raft.reportApplied`.
 */
import type { Entry, LogIndex, MemberId } from "./entry.ts";
import type { RaftEvent } from "./event.ts";
import type { HardState } from "./hard-state.ts";
import type { Reply, Request } from "./message.ts";
import type { LogPosition } from "./snapshot-position.ts";

/** A change to the log on disk. */
export type LogWrite =
  /** Appends `entries`, which follow the log's last entry without a gap. */
  | { readonly kind: "append"; readonly entries: readonly Entry[] }
  /** Removes all entries from index `from` on. The log must contain an entry at `from`. */
  | { readonly kind: "truncate"; readonly from: LogIndex }
  /**
   * Switches to a snapshot that this server has taken. The entries up to `through` may then be deleted. `through` never
   * exceeds the snapshot's index.
   */
  | { readonly kind: "compact"; readonly snapshot: LogPosition; readonly through: LogIndex }
  /** Switches to a snapshot that the leader has sent, and then empties the log. The next entry follows the snapshot's index. */
  | { readonly kind: "install"; readonly snapshot: LogPosition };

/** What has to become durable, in this order: the hard state, then each change of the log. */
export interface PendingDiskWrites {
  /** The new term and vote, or null if they are unchanged. */
  readonly hardState: HardState | null;
  readonly writes: readonly LogWrite[];
}

/** Identifies an incoming request, so that the driver can match the reply. Chosen by the driver. */
export type RpcId = number;

export interface OutgoingRequest {
  readonly to: MemberId;
  readonly request: Request;
}

export interface OutgoingReply {
  readonly rpcId: RpcId;
  readonly reply: Reply;
}

/** Identifies a linearizable read, so that the driver can match it with its read index. Chosen by the driver. */
export type ReadId = number;

export interface ReadIndexOutcome {
  readonly readId: ReadId;
  /**
   * The log index that a server must apply before it answers the read (dissertation §6.4). Null if the leader could not
   * confirm its leadership.
   */
  readonly readIndex: LogIndex | null;
}

export interface LogReadLimits {
  readonly through: LogIndex;
  readonly maxEntries: number;
  /** The size limit. A single entry that exceeds it is still returned. */
  readonly maxBytes: number;
}

/** Asks for entries that are only on disk (fetches.ts). */
export interface LogFetchFromDisk extends LogReadLimits {
  readonly from: LogIndex;
  /** The follower that needs the entries, or null if this server needs them to replay its own log. */
  readonly follower: MemberId | null;
  /** The size limit of each AppendEntries that will carry the fetched entries. */
  readonly maxMessageBytes: number;
}

export interface EntriesFromDisk {
  readonly previousPosition: LogPosition;
  /** One or more consecutive entries that follow `previousPosition`. */
  readonly entries: readonly Entry[];
}

export interface ReadyBatch {
  readonly requests: readonly OutgoingRequest[];
  readonly replies: readonly OutgoingReply[];
  /** What must be written to disk, or null if there is nothing. */
  readonly diskWrites: (PendingDiskWrites & { readonly sequence: number }) | null;
  /** The position of a received snapshot that the driver must now load into the state machine, or null. */
  readonly snapshotToInstall: LogPosition | null;
  /** The outcomes of read index requests. Each request that `Raft.requestReadIndex` accepted gets one. */
  readonly readIndexOutcomes: readonly ReadIndexOutcome[];
  /** The newly committed entries, contiguous with those of earlier batches. */
  readonly committed: readonly Entry[];
  /**
   * Ranges of log entries that the driver must read from disk. It passes the result of each read to `Raft.handleFetchedEntries`, at
   * any later time.
   */
  readonly logFetches: readonly LogFetchFromDisk[];
  /** Events for logs and traces, oldest first. */
  readonly events: readonly RaftEvent[];
}
