/**
 * The types of the messages in raft.proto, which documents the fields. A received message has all fields, with proto3
 * defaults. In a message to be sent, any field can be left out. Keys and values are buffers that refer to the received
 * message: convert them to strings with base/text.ts before keeping them.
 */

import type { Comparison, Vitals } from "./vitals.ts";
import type { ByteString } from "../../base/byte-string.ts";
import type { Access } from "../../engine/kv/auth/permission.ts";
import type { MessageCursor } from "../../base/protobuf/message-cursor.ts";
import type { LongIds } from "../../engine/storage/member-ids.ts";
import type { BackupRpcs } from "./backup-wire.ts";
import type { LoadRpcs } from "./load-wire.ts";
import type { ArchiveStatus } from "../../engine/node/feed/archive-progress.ts";
import type { LogHistory } from "../../engine/raft/message.ts";

export type WireCode =
  | "OK"
  | "INVALID_ARGUMENT"
  | "NOT_LEADER"
  | "OVERLOADED"
  | "UNKNOWN_OUTCOME"
  | "UNAVAILABLE"
  | "NO_CLUSTER"
  | "FAILED_PRECONDITION"
  | "INTERNAL"
  | "PERMISSION_DENIED";

export type WireConsistency = "DEFAULT" | "LINEARIZABLE" | "LOCAL";

/** A message to be sent. In place of a buffer, it can have a ByteString. */
export type Outgoing<Message> = {
  readonly [Field in keyof Message]?: Message[Field] extends Buffer ? Buffer | ByteString : Message[Field];
};

export type Empty = Readonly<Record<never, never>>;

export interface IntegerArg {
  readonly arg: number;
}

export interface StringArg {
  readonly arg: Buffer;
  readonly consistency: WireConsistency;
}

export interface GenericResponse {
  readonly success: boolean;
  readonly error: string;
  readonly code: WireCode;
  readonly leaderId?: number;
}

export interface KeyValue {
  readonly key: Buffer;
  readonly value: Buffer;
  readonly clientId: number;
  readonly requestId: number;
  readonly routerId: number;
  readonly routerCall: number;
  readonly routerPending: number;
  readonly found: boolean;
  readonly error: string;
  readonly code: WireCode;
  readonly leaderId?: number;
}

export interface PutManyArgs {
  /** Each is an encoded message Write: see kv/commands/write-codec.ts. */
  readonly writes: readonly Buffer[];
  readonly clientId: number;
  readonly requestId: number;
  readonly routerId: number;
  readonly routerCall: number;
  readonly routerPending: number;
}

export interface GetKey {
  readonly key: Buffer;
  readonly clientId: number;
  readonly requestId: number;
  readonly consistency: WireConsistency;
}

export interface WireReply {
  readonly wrongLeader: boolean;
  readonly error: string;
  readonly value: Buffer;
  readonly code: WireCode;
  readonly found: boolean;
}

export interface State {
  readonly term: number;
  readonly isLeader: boolean;
  readonly commitIndex: number;
  readonly lastApplied: number;
}

export interface WireMember {
  readonly incarnation?: number;
  readonly id: number;
  readonly address: string;
  readonly voter: boolean;
}

/** The cluster and the server that a message is for. */
export interface Recipient {
  readonly clusterId: string;
  readonly to?: number;
}

export interface AppendEntriesArgs extends Recipient {
  readonly history?: LogHistory | null | undefined;
  readonly runId?: number | undefined;
  readonly toIncarnation?: number | undefined;
  readonly term: number;
  readonly leaderId: number;
  readonly prevLogIndex: number;
  readonly prevLogTerm: number;
  /** Each is an encoded message LogEntry: see raft/entry-codec.ts. */
  readonly entries: readonly MessageCursor[];
  readonly leaderCommit: number;
}

export interface WireAppendEntriesReply {
  readonly history?: LogHistory | null | undefined;
  readonly term: number;
  readonly success: boolean;
  readonly conflictIndex: number;
  readonly conflictTerm: number;
  readonly diskFull: boolean;
  readonly cannotCallLeader?: boolean | undefined;
  readonly isWritingSlowly?: boolean | undefined;
  readonly isWatched?: boolean | undefined;
  readonly roomBytes?: number | undefined;
  readonly timeOfDayMs?: number | undefined;
}

export interface RequestVoteArgs extends Recipient {
  readonly history?: LogHistory | null | undefined;
  readonly toIncarnation?: number | undefined;
  readonly term: number;
  readonly candidateId: number;
  readonly lastLogIndex: number;
  readonly lastLogTerm: number;
  readonly preVote: boolean;
}

export interface WireRequestVoteReply {
  readonly term: number;
  readonly voteGranted: boolean;
  readonly timeOfDayMs?: number | undefined;
}

export interface InstallSnapshotArgs extends Recipient {
  readonly runId?: number | undefined;
  readonly term: number;
  readonly leaderId: number;
  readonly lastIncludedIndex: number;
  readonly lastIncludedTerm: number;
  readonly offset: number;
  readonly data: Uint8Array;
  readonly totalBytes: number;
  readonly checksum: string;
}

export interface WireInstallSnapshotReply {
  readonly term: number;
  readonly nextOffset: number;
  readonly installed: boolean;
}

interface HashStateArgs extends Recipient {
  readonly index: number;
  readonly round: number;
}

export interface WireHashStateReply {
  readonly hash: string;
  readonly isPast: boolean;
}

interface FetchValuesArgs extends Recipient {
  readonly values: readonly {
    readonly key: Buffer;
    readonly modRevision: number;
    readonly valueLength: number;
    readonly valueChecksum: number;
  }[];
}

export interface WireFetchValuesReply {
  readonly mayHaveMore?: boolean;
  readonly values: readonly Uint8Array[];
  readonly revision: number;
  readonly compactedRevision: number;
  readonly appliedIndex: number;
}

interface ForwardArgs extends Recipient {
  readonly commands: readonly Buffer[];
  readonly checkedIndex: number;
  readonly from?: number | undefined;
}

export interface AskLeaderArgs extends Recipient {
  readonly askerId: number;
  readonly askerTerm: number;
  readonly topic: string;
  readonly checkedIndex: number;
  readonly body: Buffer;
  readonly timeoutMs: number;
}

export interface WireLeaderReply {
  readonly accepted: number;
  readonly withheld: readonly { readonly at: number; readonly error: string }[];
  readonly refusal: string;
  readonly rightsIndex: number;
  readonly committedIndex: number;
  readonly committedTerm: number;
  readonly answer: Buffer;
  readonly status: number;
  readonly error: string;
  readonly reason: string;
}

export interface ReadIndexArgs {
  readonly runId?: number | undefined;
  readonly clusterId: string;
  readonly supportedVersion?: number;
  readonly askerId: number;
  readonly askerTerm: number;
}

export interface WireReadIndexReply {
  readonly index: number;
  readonly indexTerm: number;
  readonly error: string;
  readonly code: WireCode;
  readonly leaderId?: number;
}

export interface TimeoutNowArgs extends Recipient {
  readonly term: number;
  readonly leaderId: number;
}

export interface WireTimeoutNowReply {
  readonly term: number;
  readonly success: boolean;
}

export interface AddMemberArgs {
  readonly id: number;
  readonly address: string;
  readonly nonVoter: boolean;
}

export interface StopServerArgs {
  readonly id: number;
  readonly kill: boolean;
}

export interface TransferArgs {
  readonly to?: number;
}

/** Identifies a snapshot file. */
export interface WireSnapshotInfo {
  readonly index: number;
  readonly term: number;
  readonly totalBytes: number;
  readonly checksum: string;
}

export interface SnapshotReply extends WireSnapshotInfo {
  readonly error: string;
  readonly code: WireCode;
  readonly leaderId?: number;
}

export interface ReadSnapshotArgs extends WireSnapshotInfo {
  readonly offset: number;
}

export interface SnapshotData {
  readonly data: Uint8Array;
}

export interface ServerStatus {
  readonly id: number;
  readonly clusterId: string;
  readonly role: string;
  readonly term: number;
  readonly leaderId?: number;
  readonly commitIndex: number;
  readonly lastApplied: number;
  readonly lastLogIndex: number;
  readonly keys: number;
  readonly pid: number;
  readonly version: string;
  readonly snapshotIndex: number;
  readonly firstLogIndex: number;
  readonly diskFull: boolean;
  readonly stall?: string;
  readonly clusterVersion?: number;
  readonly supportedVersion?: number;
  readonly alarms?: readonly string[];
  readonly diverged?: readonly WireMember[];
  readonly forked?: readonly WireMember[];
  readonly indexFull?: boolean;
  readonly diskShort?: boolean;
  readonly snapshotBytes?: number;
  readonly repairs?: number;
  readonly diskFailing?: boolean;
  readonly damagedValues?: number;
  readonly abstains: boolean;
  readonly members: readonly WireMember[];
  readonly configurationIndex: number;
  readonly peers: string;
  readonly usage: Usage | null;
  readonly unstarted: readonly WireMember[];
  readonly longIds?: LongIds | null;
  readonly firstVersion?: number;
  readonly backupLagMs?: number;
  readonly archives?: readonly ArchiveStatus[];
  readonly incarnation?: number;
  readonly processId?: string;
  readonly vitals?: Vitals | null;
  readonly names?: readonly { readonly id: number; readonly name: string }[];
  readonly timeOfDayMs?: number;
}

export interface Usage {
  readonly memoryBytes: number;
  readonly diskBytes: number;
  readonly freeDiskBytes: number;
}

interface ReadFileArgs {
  readonly clusterId: string;
  readonly name: string;
  readonly offset: number;
}

interface MemberArgs {
  readonly clusterId: string;
  readonly id: number;
}

interface Incarnation {
  readonly members: readonly WireMember[];
  readonly index: number;
  readonly term: number;
}

export interface ClaimArgs extends MemberArgs {
  readonly members: readonly WireMember[];
}

interface PublishArgs {
  readonly clusterId: string;
  readonly id: number;
  readonly name: string;
  readonly clientUrls: readonly string[];
  readonly peerUrl: string;
}

export interface BootstrapArgs {
  readonly clusterId: string;
  readonly peers: string;
  readonly hasLongIds?: boolean;
  readonly firstVersion?: number;
}

export interface PeerCheck {
  readonly secretPath: string;
  readonly refusesCaller: boolean;
  readonly users: string;
  readonly authEnabled: boolean;
  readonly formerClusters?: readonly string[];
}

export interface MemberStatus {
  readonly id: number;
  readonly address: string;
  readonly reachable: boolean;
  /** null if the server does not respond. */
  readonly server: ServerStatus | null;
  readonly voter: boolean;
  readonly supervised: boolean;
  /** As etcdctl shows them. Absent or "": not known. */
  readonly name?: string;
  readonly etcdId?: string;
}

export interface ClusterEvent {
  readonly timeMs: number;
  readonly kind: "elected" | "unreachable" | "reachable" | "restarted" | "added" | "promoted" | "removed";
  readonly id: number;
  readonly term: number;
}

export interface ClusterStatus {
  readonly clusterId: string;
  readonly members: readonly MemberStatus[];
  readonly version: string;
  readonly error: string;
  readonly code: WireCode;
  readonly events: readonly ClusterEvent[];
  /** The member that answers. Absent: a frontend answers. */
  readonly memberId?: number;
  readonly changing?: boolean;
}

/** In JSON, bytes are strings in base64. */
export interface CallerRights<Bytes = Buffer> {
  readonly authEnabled: boolean;
  readonly user: string;
  readonly mayManage: boolean;
  readonly permissions: readonly { readonly start: Bytes; readonly end: Bytes; readonly access: Access }[];
}

export interface Rpc<Request, Response> {
  readonly request: Request;
  readonly response: Response;
}

export interface FrontEndRpcs {
  readonly StartRaft: Rpc<IntegerArg, WireReply>;
  readonly NewCluster: Rpc<IntegerArg, WireReply>;
  readonly StartServer: Rpc<IntegerArg, WireReply>;
  readonly StopServer: Rpc<StopServerArgs, WireReply>;
  readonly Get: Rpc<GetKey, WireReply>;
  readonly Put: Rpc<KeyValue, WireReply>;
  readonly PutMany: Rpc<PutManyArgs, WireReply>;
  readonly Status: Rpc<Empty, ClusterStatus>;
  readonly CompareMembers: Rpc<Empty, Comparison>;
  readonly WhoAmI: Rpc<Empty, CallerRights>;
  readonly ReplaceServer: Rpc<IntegerArg, WireReply>;
  readonly AddMember: Rpc<AddMemberArgs, WireReply>;
  readonly PromoteMember: Rpc<IntegerArg, WireReply>;
  readonly RemoveMember: Rpc<IntegerArg, WireReply>;
  readonly TransferLeadership: Rpc<TransferArgs, WireReply>;
}

export interface KeyValueStoreRpcs {
  readonly ping: Rpc<Empty, GenericResponse>;
  readonly GetState: Rpc<Empty, State>;
  readonly Get: Rpc<StringArg, KeyValue>;
  readonly Put: Rpc<KeyValue, GenericResponse>;
  readonly PutMany: Rpc<PutManyArgs, GenericResponse>;
  readonly AppendEntries: Rpc<AppendEntriesArgs, WireAppendEntriesReply>;
  readonly RequestVote: Rpc<RequestVoteArgs, WireRequestVoteReply>;
  readonly InstallSnapshot: Rpc<InstallSnapshotArgs, WireInstallSnapshotReply>;
  readonly Status: Rpc<Empty, ServerStatus>;
  readonly WhoAmI: Rpc<Empty, CallerRights>;
  readonly TakeSnapshot: Rpc<
    { readonly anyServer?: boolean; readonly withoutLeader?: boolean },
    SnapshotReply
  >;
  readonly ReadSnapshot: Rpc<ReadSnapshotArgs, SnapshotData>;
  readonly ReadIndex: Rpc<ReadIndexArgs, WireReadIndexReply>;
  readonly TimeoutNow: Rpc<TimeoutNowArgs, WireTimeoutNowReply>;
  readonly FetchValues: Rpc<FetchValuesArgs, WireFetchValuesReply>;
  readonly HashState: Rpc<HashStateArgs, WireHashStateReply>;
  readonly Forward: Rpc<ForwardArgs, WireLeaderReply>;
  readonly AskLeader: Rpc<AskLeaderArgs, WireLeaderReply>;
  readonly ReadFile: Rpc<ReadFileArgs, SnapshotData>;
  readonly Reincarnate: Rpc<MemberArgs, Incarnation>;
  readonly Claim: Rpc<ClaimArgs, Empty>;
  readonly Publish: Rpc<PublishArgs, Empty>;
  readonly CheckPeer: Rpc<Empty, PeerCheck>;
  readonly Bootstrap: Rpc<BootstrapArgs, GenericResponse>;
  readonly AddMember: Rpc<AddMemberArgs, GenericResponse>;
  readonly PromoteMember: Rpc<IntegerArg, GenericResponse>;
  readonly RemoveMember: Rpc<IntegerArg, GenericResponse>;
  readonly TransferLeadership: Rpc<TransferArgs, GenericResponse>;
}

export interface ServiceRpcs {
  readonly Backup: BackupRpcs;
  readonly FrontEnd: FrontEndRpcs;
  readonly KeyValueStore: KeyValueStoreRpcs;
  readonly Load: LoadRpcs;
}
