/**
 * The messages between the drivers of two servers: those of the core, with two differences. An InstallSnapshot travels
 * in chunks, and a server that does not lead sends ReadIndex to the leader for its readers.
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

/** The chunk limit for format 4 snapshots and backups. Release 0.1 rejects larger chunks. */
export const MAX_CHUNK_BYTES = 256 * 1024;

/** Checkpoint chunks are large because only one is in flight, and the transfer must outpace new writes. */
export const MAX_CHECKPOINT_CHUNK_BYTES = 2 * 1024 * 1024;

export interface SnapshotChunk {
  readonly kind: "snapshotChunk";
  /** The leader's term. */
  readonly term: Term;
  readonly leaderId: MemberId;
  /** The snapshot that the chunk belongs to. */
  readonly info: SnapshotInfo;
  /** The position of `data` in the snapshot file, in bytes. */
  readonly offset: number;
  /** The chunk's bytes, at most MAX_CHECKPOINT_CHUNK_BYTES. Empty in a request that only asks how much the receiver has. */
  readonly data: Uint8Array;
  /** Identifies the leader's process, whose history the receiver must have accepted (checks/history-guard.ts). */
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
export interface ReadIndex {
  readonly kind: "readIndex";
  /**
   * The id and term of the requesting follower, which count towards the leader's quorum for this read. Release 0.1
   * omits the field.
   */
  readonly asker?: ReadRequester;
  /**
   * Identifies the leader process whose log the sender has found consistent with its own. Any other process refuses the
   * request.
   */
  readonly runId?: number | undefined;
}

export interface ReadIndexReply {
  readonly kind: "readIndexReply";
  /**
   * Everything that was acknowledged before the request is at or below this index. null: the receiver does not lead, or
   * could not confirm that it does.
   */
  readonly readIndex: LogIndex | null;
  /** The term of the entry at `readIndex`, if it is committed. Release 0.1 omits it. */
  readonly indexTerm?: Term;
}

/** Asks a member for the hash of its state after the entry at `index` (corruption-check.ts). From cluster version 2 on. */
export interface HashState {
  readonly kind: "hashState";
  readonly index: LogIndex;
  /** The sequence number of the leader's corruption check. A new number makes the member hash again, even at the same index. */
  readonly round: number;
}

export interface HashStateReply {
  readonly kind: "hashStateReply";
  /** The state hash, or empty while it is pending. */
  readonly hash: string;
  /** The member had begun to apply a later entry already, so there will be no hash. */
  readonly isPast: boolean;
}

/** Asks any member for copies of damaged values (repair/value-repair.ts). Earlier releases do not answer. */
export interface FetchValues {
  readonly kind: "fetchValues";
  readonly values: readonly ValueIdentity[];
}

export interface FetchValuesReply {
  readonly kind: "fetchValuesReply";
  /** The values in request order. A value is empty if the member has no intact copy. */
  readonly values: readonly Uint8Array[];
  /** Whether the member may yet find a requested value, because a file is unreadable or still being searched. */
  readonly mayHaveMore?: boolean;
  readonly revision: Revision;
  readonly compactedRevision: Revision;
  readonly appliedIndex: LogIndex;
}

/** Asks a member for its cluster version and supported version. It is sent as the Status RPC, which every release answers. */
interface VersionsRequest {
  readonly kind: "versions";
}

export interface VersionsReply {
  readonly kind: "versionsReply";
  /** The cluster version at `appliedIndex`. */
  readonly cluster: number;
  /** The highest cluster version that the member's binary supports. */
  readonly supported: number;
  readonly appliedIndex: LogIndex;
}

export type PeerRequest =
  | RequestVote
  | AppendEntries
  | SnapshotChunk
  | TimeoutNow
  | ReadIndex
  | HashState
  | FetchValues
  | VersionsRequest;
export type PeerReply =
  | RequestVoteReply
  | AppendEntriesReply
  | SnapshotChunkReply
  | TimeoutNowReply
  | ReadIndexReply
  | HashStateReply
  | FetchValuesReply
  | VersionsReply;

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
