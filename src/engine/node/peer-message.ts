/**
 * The messages that servers exchange. They are the Raft core's messages, except that InstallSnapshot is split into
 * chunks. Further messages serve reads on followers, corruption checks, value repair and version checks.
 */
import { assert } from "../../base/assert.ts";
import type { Revision } from "../kv/key-version.ts";
import type { ValueIdentity } from "../kv/damaged-values.ts";
import type { LogIndex, MemberId, Term } from "../raft/entry.ts";
import type {
  AppendEntries,
  AppendEntriesReply,
  Reply,
  RequestVote,
  RequestVoteReply,
  TimeoutNow,
  TimeoutNowReply,
} from "../raft/message.ts";
import type { ReadRequester } from "../raft/reads.ts";
import type { SnapshotInfo } from "../storage/snapshot/snapshot-stream.ts";

/** The chunk limit for format 4 snapshots and backups. */
export const MAX_LEGACY_OR_BACKUP_CHUNK_BYTES = 256 * 1024;

/** The largest chunk that a member accepts. Release 0.8 sends chunks of this size. */
export const MAX_CHECKPOINT_CHUNK_BYTES = 2 * 1024 * 1024;

/** How many chunks a leader sends before the first of them is answered. A follower refuses to queue more. */
export const MAX_CHUNKS_IN_FLIGHT = 8;

export interface SnapshotChunk {
  readonly kind: "snapshotChunk";
  /** The leader's term. */
  readonly term: Term;
  readonly leaderId: MemberId;
  /** The snapshot that the chunk belongs to. */
  readonly info: SnapshotInfo;
  /** The position of `data` in the snapshot file, in bytes. */
  readonly offset: number;
  /** The chunk's bytes, at most MAX_CHECKPOINT_CHUNK_BYTES. An empty chunk only asks for the receiver's `nextOffset`. */
  readonly data: Uint8Array;
  /**
   * Identifies the leader's process. A follower accepts the chunk only if it has compared logs with the leader since
   * that process started (checks/history-guard.ts).
   */
  readonly runId?: number | undefined;
}

export interface SnapshotChunkReply {
  readonly kind: "snapshotChunkReply";
  readonly term: Term;
  /** The offset of the next chunk that the receiver needs; info.totalBytes when it has all of them. */
  readonly nextOffset: number;
  /** Whether everything up to the snapshot's index is durable on the receiver. Then the transfer is over. */
  readonly installed: boolean;
}

/** Asks the leader for a read index (dissertation §6.4, last paragraphs). */
export interface ReadIndexRequest {
  readonly kind: "readIndex";
  /**
   * The id and term of the requesting follower. They let the leader count this follower towards the quorum that
   * confirms the read.
   */
  readonly asker?: ReadRequester;
  /**
   * Identifies the leader process whose log the sender has checked for divergence (checks/history-guard.ts). If the
   * leader has restarted since, its `runId` differs, and it refuses the request.
   */
  readonly runId?: number | undefined;
}

export interface ReadIndexReply {
  readonly kind: "readIndexReply";
  /**
   * A log index that covers every write acknowledged before the request. Null if the responding server could not
   * confirm that it is the leader.
   */
  readonly readIndex: LogIndex | null;
  /**
   * The term of the entry at `readIndex`, if that entry is committed. A new leader's read index is its no-op, which may
   * not be committed yet.
   */
  readonly indexTerm?: Term;
  /** How far the leader has applied the log (follower-lag.ts). Release 0.8 does not send it. */
  readonly appliedIndex?: LogIndex;
}

/** Asks a member for the hash of its state after the entry at `index` (corruption-check.ts). */
export interface HashStateRequest {
  readonly kind: "hashState";
  readonly index: LogIndex;
  /** The sequence number of the leader's corruption check. A new number makes the member hash again, even at the same index. */
  readonly round: number;
}

export interface HashStateReply {
  readonly kind: "hashStateReply";
  /** The state hash, or empty while it is pending. */
  readonly hash: string;
  /** Whether the member has already applied entries beyond the requested index, or begun to, and so cannot compute the hash. */
  readonly isPast: boolean;
}

/** Asks any member for copies of damaged values (repair/value-repair.ts). Releases without value repair do not answer. */
export interface FetchValuesRequest {
  readonly kind: "fetchValues";
  readonly values: readonly ValueIdentity[];
  /** Enlarges the request, to measure the link (placement/own-links.ts). */
  readonly paddingBytes?: number;
}

export interface FetchValuesReply {
  readonly kind: "fetchValuesReply";
  /** The values in request order. A value is empty if the member has no intact copy. */
  readonly values: readonly Uint8Array[];
  /**
   * Whether asking again may yield more values, because the member has a file that it cannot read now or has not
   * finished searching.
   */
  readonly mayHaveMore?: boolean;
  readonly revision: Revision;
  readonly compactedRevision: Revision;
  readonly appliedIndex: LogIndex;
}

/** Asks a member for its cluster version and supported version. It is sent as the Status RPC, which every release answers. */
interface ClusterVersionRequest {
  readonly kind: "versions";
}

export interface ClusterVersionReply {
  readonly kind: "versionsReply";
  /** The cluster version at `appliedIndex`. */
  readonly clusterVersion: number;
  /** The highest cluster version that the member's binary supports. */
  readonly maxSupportedClusterVersion: number;
  /** How much is left of the member's wait after its upgrade (rule V6). */
  readonly upgradeWaitLeftMs: number;
  readonly appliedIndex: LogIndex;
}

export type PeerRequest =
  | RequestVote
  | AppendEntries
  | SnapshotChunk
  | TimeoutNow
  | ReadIndexRequest
  | HashStateRequest
  | FetchValuesRequest
  | ClusterVersionRequest;
export type PeerReply =
  | RequestVoteReply
  | AppendEntriesReply
  | SnapshotChunkReply
  | TimeoutNowReply
  | ReadIndexReply
  | HashStateReply
  | FetchValuesReply
  | ClusterVersionReply;

export function asCoreReply(reply: PeerReply | Reply): Reply {
  assert(
    reply.kind !== "snapshotChunkReply" &&
      reply.kind !== "readIndexReply" &&
      reply.kind !== "hashStateReply" &&
      reply.kind !== "fetchValuesReply" &&
      reply.kind !== "versionsReply",
    "a reply of another kind",
  );
  return reply;
}
