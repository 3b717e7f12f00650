/**
 * Declares every gRPC method that RaftKV serves: who may call it, which keys it touches, how a frontend routes it, and
 * its JSON paths. The call pipeline, the listeners, the JSON gateway, the metrics and the table in docs/security.md are
 * derived from these declarations.
 */
import {
  CAMPAIGN_FORMAT,
  DELETE_FORMAT,
  ELECTION_QUERY_FORMAT,
  LEASE_CHANGE_FORMAT,
  LOCK_FORMAT,
  PROCLAIM_FORMAT,
  PUT_FORMAT,
  RANGE_FORMAT,
  RESIGN_FORMAT,
  TXN_FORMAT,
  UNLOCK_FORMAT,
} from "./requests/etcd-requests.ts";
import { CHILD_SIZES_RPC } from "./wire/sizes-codec.ts";
import { type MethodDeclaration, peerRpc, etcdRpc, declareRpc, declareService } from "./declaration.ts";
import {
  MEMBER_GET_FORMAT,
  FRONTEND_GET_FORMAT,
  HISTORY_CHANGES_FORMAT,
  PUT_MANY_FORMAT,
  NATIVE_PUT_FORMAT,
  formatFromCodec,
} from "./requests/native-requests.ts";
import { LIST_LIMITS_RPC, REMOVE_LIMIT_RPC, SET_LIMIT_RPC } from "./wire/limit-codec.ts";
import { REVISION_TIME_RPC } from "./wire/history-codec.ts";
import { NO_KEYS } from "./requests/request-format.ts";
import type { ServiceName } from "./wire/definition.ts";

export const RPC = {
  FrontEnd: declareService("raft.FrontEnd", {
    StartRaft: declareRpc("cluster", NO_KEYS, "own", ["raftkv/StartRaft"], { untimed: true }),
    NewCluster: declareRpc("cluster", NO_KEYS, "own", ["raftkv/NewCluster"], { untimed: true }),
    StartServer: declareRpc("cluster", NO_KEYS, "own", ["raftkv/StartServer"], { untimed: true }),
    StopServer: declareRpc("cluster", NO_KEYS, "own", ["raftkv/StopServer"], { untimed: true }),
    ReplaceServer: declareRpc("cluster", NO_KEYS, "own", [], { untimed: true }),
    Get: declareRpc("keys", FRONTEND_GET_FORMAT, "own", [], {
      largeAnswer: true,
      isSafeToRetry: true,
      check: "inHandler",
    }),
    Put: declareRpc("keys", NATIVE_PUT_FORMAT, "own", [], { check: "inHandler" }),
    PutMany: declareRpc("keys", PUT_MANY_FORMAT, "own", [], { check: "inHandler" }),
    Status: declareRpc("open", NO_KEYS, "own", ["raftkv/Status"], { isSafeToRetry: true }),
    CompareMembers: declareRpc("open", NO_KEYS, "own", [], { untimed: true, isSafeToRetry: true }),
    ExpiringClients: declareRpc("cluster", NO_KEYS, "own", [], { isSafeToRetry: true }),
    WhoAmI: declareRpc("open", NO_KEYS, "own", ["raftkv/WhoAmI"], { isSafeToRetry: true }),
    AddMember: declareRpc("cluster", NO_KEYS, "own", [], { untimed: true }),
    PromoteMember: declareRpc("cluster", NO_KEYS, "own", []),
    RemoveMember: declareRpc("cluster", NO_KEYS, "own", []),
    TransferLeadership: declareRpc("cluster", NO_KEYS, "own", ["raftkv/TransferLeadership"]),
  }),
  KeyValueStore: declareService("raft.KeyValueStore", {
    ping: declareRpc("open", NO_KEYS, null, []),
    GetState: declareRpc("open", NO_KEYS, null, []),
    Status: declareRpc("open", NO_KEYS, null, [], { isSafeToRetry: true }),
    WhoAmI: declareRpc("open", NO_KEYS, null, []),
    // CheckPeer is open to all, because a joining member calls it before it has credentials.
    CheckPeer: declareRpc("open", NO_KEYS, null, [], { peer: "queued" }),
    Get: declareRpc("keys", MEMBER_GET_FORMAT, null, [], { check: "inHandler" }),
    Put: declareRpc("keys", NATIVE_PUT_FORMAT, null, [], { check: "inHandler" }),
    PutMany: declareRpc("keys", PUT_MANY_FORMAT, null, [], { check: "inHandler" }),
    TakeSnapshot: declareRpc("cluster", NO_KEYS, null, [], { untimed: true }),
    ReadSnapshot: declareRpc("cluster", NO_KEYS, null, []),
    AddMember: declareRpc("cluster", NO_KEYS, null, [], { untimed: true }),
    PromoteMember: declareRpc("cluster", NO_KEYS, null, []),
    RemoveMember: declareRpc("cluster", NO_KEYS, null, []),
    TransferLeadership: declareRpc("cluster", NO_KEYS, null, []),
    CountErrors: declareRpc("cluster", NO_KEYS, null, [], { uncounted: true }),
    AppendEntries: peerRpc("commands", { hidesTimeout: true, isMultiplexed: true }),
    RequestVote: peerRpc("urgent"),
    InstallSnapshot: peerRpc("urgent", { hidesTimeout: true }),
    ReadIndex: peerRpc("urgent", { hidesTimeout: true, isMultiplexed: true }),
    TimeoutNow: peerRpc("urgent"),
    HashState: peerRpc("urgent"),
    FetchValues: peerRpc("commands"),
    Forward: peerRpc("commands", { hidesTimeout: true, isMultiplexed: true }),
    AskLeader: peerRpc("urgent", { hidesTimeout: true, isMultiplexed: true }),
    Bootstrap: peerRpc("queued"),
    Restore: peerRpc("queued"),
    ReadFile: peerRpc("queued"),
    Reincarnate: peerRpc("queued"),
    Admit: peerRpc("queued"),
    Claim: peerRpc("queued"),
    Publish: peerRpc("queued"),
    Announce: peerRpc("queued"),
    ReportRates: peerRpc("urgent"),
    ShareEvents: peerRpc("queued"),
  }),
  History: declareService("raft.History", {
    Changes: declareRpc("keys", HISTORY_CHANGES_FORMAT, "read", ["raftkv/Changes"], { largeAnswer: true }),
    Moment: declareRpc("keys", formatFromCodec(REVISION_TIME_RPC), "read", ["raftkv/Moment"], {
      check: "linearizable",
    }),
  }),
  Sizes: declareService("raft.Sizes", {
    Children: declareRpc("keys", formatFromCodec(CHILD_SIZES_RPC), "read", ["raftkv/Children"], {
      largeAnswer: true,
      untimed: true,
      check: "linearizable",
    }),
  }),
  Backup: declareService("raft.Backup", {
    ReadLog: declareRpc("cluster", NO_KEYS, "own", [], { untimed: true, isSafeToRetry: true }),
    TakeBase: declareRpc("cluster", NO_KEYS, "own", [], { untimed: true, isSafeToRetry: true }),
    ReadBase: declareRpc("cluster", NO_KEYS, "own", [], { isSafeToRetry: true }),
    ReadHash: declareRpc("cluster", NO_KEYS, "own", [], { untimed: true, isSafeToRetry: true }),
    ReadLineage: declareRpc("keys", NO_KEYS, "own", [], { isSafeToRetry: true }),
    ForgetArchive: declareRpc("cluster", NO_KEYS, "own", []),
    ReportArchived: declareRpc("cluster", NO_KEYS, "own", [], {
      untimed: true,
      isSafeToRetry: true,
      uncounted: true,
    }),
  }),
  Load: declareService("raft.Load", {
    Top: declareRpc("cluster", NO_KEYS, "own", ["raftkv/Top"], { isSafeToRetry: true, uncounted: true }),
    Series: declareRpc("open", NO_KEYS, "own", ["raftkv/Series"], { isSafeToRetry: true, uncounted: true }),
  }),
  Journal: declareService("raft.Journal", {
    Events: declareRpc("keys", NO_KEYS, "own", ["raftkv/Events"], { isSafeToRetry: true, uncounted: true }),
    Timeline: declareRpc("open", NO_KEYS, "own", ["raftkv/Timeline"], {
      isSafeToRetry: true,
      uncounted: true,
    }),
  }),
  Limits: declareService("raft.Limits", {
    SetLimit: declareRpc("cluster", formatFromCodec(SET_LIMIT_RPC), "write", ["raftkv/SetLimit"], {
      check: "linearizable",
    }),
    RemoveLimit: declareRpc("cluster", formatFromCodec(REMOVE_LIMIT_RPC), "write", ["raftkv/RemoveLimit"], {
      check: "linearizable",
    }),
    ListLimits: declareRpc("cluster", formatFromCodec(LIST_LIMITS_RPC), "read", ["raftkv/ListLimits"], {
      uncounted: true,
      check: "inHandler",
    }),
  }),
  Standby: declareService("raft.Standby", {
    ReadStandby: declareRpc("cluster", NO_KEYS, "read", [], { check: "linearizable" }),
    TakeStep: declareRpc("cluster", NO_KEYS, "write", [], { check: "linearizable", untimed: true }),
  }),
  KV: declareService("etcdserverpb.KV", {
    Range: etcdRpc("keys", RANGE_FORMAT, "byRequest", ["kv/range"], {
      largeAnswer: true,
      isSafeToRetry: true,
    }),
    RangeStream: etcdRpc("keys", RANGE_FORMAT, "own", [], { stream: "server" }),
    Put: etcdRpc("keys", PUT_FORMAT, "write", ["kv/put"], { borrowsRequest: true }),
    DeleteRange: etcdRpc("keys", DELETE_FORMAT, "write", ["kv/deleterange"], { borrowsRequest: true }),
    Txn: etcdRpc("keys", TXN_FORMAT, "write", ["kv/txn"], { largeAnswer: true, borrowsRequest: true }),
    Compact: etcdRpc("history", NO_KEYS, "write", ["kv/compaction"]),
  }),
  Watch: declareService("etcdserverpb.Watch", {
    Watch: etcdRpc("keys", NO_KEYS, "own", ["watch"], { stream: "bidi", endless: true, isSafeToRetry: true }),
  }),
  Lease: declareService("etcdserverpb.Lease", {
    LeaseGrant: etcdRpc("keys", LEASE_CHANGE_FORMAT, "write", ["lease/grant"]),
    LeaseRevoke: etcdRpc("keys", LEASE_CHANGE_FORMAT, "write", ["lease/revoke", "kv/lease/revoke"]),
    LeaseKeepAlive: etcdRpc("keys", NO_KEYS, "own", ["lease/keepalive"], {
      stream: "bidi",
      isSafeToRetry: true,
    }),
    LeaseTimeToLive: etcdRpc("keys", NO_KEYS, "read", ["lease/timetolive", "kv/lease/timetolive"]),
    LeaseLeases: etcdRpc("keys", NO_KEYS, "localRead", ["lease/leases", "kv/lease/leases"]),
  }),
  Cluster: declareService("etcdserverpb.Cluster", {
    MemberList: etcdRpc("keys", NO_KEYS, "byRequest", ["cluster/member/list"], { isSafeToRetry: true }),
    MemberAdd: etcdRpc("cluster", NO_KEYS, "write", ["cluster/member/add"]),
    MemberUpdate: etcdRpc("cluster", NO_KEYS, "write", ["cluster/member/update"]),
    MemberPromote: etcdRpc("cluster", NO_KEYS, "write", ["cluster/member/promote"]),
    MemberRemove: etcdRpc("cluster", NO_KEYS, "write", ["cluster/member/remove"]),
  }),
  Maintenance: declareService("etcdserverpb.Maintenance", {
    // Listing alarms needs only "keys" access. If authentication is enabled, only root may activate or disarm an alarm.
    Alarm: etcdRpc("keys", NO_KEYS, "byRequest", ["maintenance/alarm"]),
    Status: etcdRpc("keys", NO_KEYS, "localRead", ["maintenance/status"]),
    Hash: etcdRpc("history", NO_KEYS, "localRead", ["maintenance/hash"]),
    HashKV: etcdRpc("history", NO_KEYS, "localRead", ["maintenance/hashkv"]),
    Defragment: etcdRpc("history", NO_KEYS, "localRead", ["maintenance/defragment"]),
    Snapshot: etcdRpc("cluster", NO_KEYS, "own", ["maintenance/snapshot"], { stream: "server" }),
    MoveLeader: etcdRpc("cluster", NO_KEYS, "write", ["maintenance/transfer-leadership"]),
  }),
  Auth: declareService("etcdserverpb.Auth", {
    Authenticate: etcdRpc("open", NO_KEYS, "read", ["auth/authenticate"]),
    AuthStatus: etcdRpc("open", NO_KEYS, "read", ["auth/status"]),
    // These two methods need only "keys" access, because users may read their own account and roles.
    UserGet: etcdRpc("keys", NO_KEYS, "read", ["auth/user/get"]),
    RoleGet: etcdRpc("keys", NO_KEYS, "read", ["auth/role/get"]),
    AuthEnable: etcdRpc("cluster", NO_KEYS, "write", ["auth/enable"]),
    AuthDisable: etcdRpc("cluster", NO_KEYS, "write", ["auth/disable"]),
    UserAdd: etcdRpc("cluster", NO_KEYS, "write", ["auth/user/add"]),
    UserList: etcdRpc("cluster", NO_KEYS, "read", ["auth/user/list"]),
    UserDelete: etcdRpc("cluster", NO_KEYS, "write", ["auth/user/delete"]),
    UserChangePassword: etcdRpc("cluster", NO_KEYS, "write", ["auth/user/changepw"]),
    UserGrantRole: etcdRpc("cluster", NO_KEYS, "write", ["auth/user/grant"]),
    UserRevokeRole: etcdRpc("cluster", NO_KEYS, "write", ["auth/user/revoke"]),
    RoleAdd: etcdRpc("cluster", NO_KEYS, "write", ["auth/role/add"]),
    RoleList: etcdRpc("cluster", NO_KEYS, "read", ["auth/role/list"]),
    RoleDelete: etcdRpc("cluster", NO_KEYS, "write", ["auth/role/delete"]),
    RoleGrantPermission: etcdRpc("cluster", NO_KEYS, "write", ["auth/role/grant"]),
    RoleRevokePermission: etcdRpc("cluster", NO_KEYS, "write", ["auth/role/revoke"]),
  }),
  Lock: declareService("v3lockpb.Lock", {
    Lock: etcdRpc("keys", LOCK_FORMAT, "queued", ["lock/lock"], { endless: true, untimed: true }),
    Unlock: etcdRpc("keys", UNLOCK_FORMAT, "write", ["lock/unlock"], { unrated: true }),
  }),
  Election: declareService("v3electionpb.Election", {
    Campaign: etcdRpc("keys", CAMPAIGN_FORMAT, "queued", ["election/campaign"], {
      endless: true,
      untimed: true,
    }),
    Proclaim: etcdRpc("keys", PROCLAIM_FORMAT, "write", ["election/proclaim"]),
    Leader: etcdRpc("keys", ELECTION_QUERY_FORMAT, "read", ["election/leader"], { check: "linearizable" }),
    Observe: etcdRpc("keys", ELECTION_QUERY_FORMAT, "own", ["election/observe"], {
      stream: "server",
      endless: true,
      unrated: true,
    }),
    Resign: etcdRpc("keys", RESIGN_FORMAT, "write", ["election/resign"], { unrated: true }),
  }),
  Health: declareService("grpc.health.v1.Health", {
    Check: declareRpc("open", NO_KEYS, "localRead", []),
    Watch: declareRpc("open", NO_KEYS, "own", [], { stream: "server" }),
  }),
} as const satisfies Record<ServiceName, object> & Record<string, object>;

/** The declarations of all methods, by gRPC path. */
export const METHODS: ReadonlyMap<string, MethodDeclaration> = new Map(
  Object.values(RPC)
    .flatMap((methods) => Object.values<MethodDeclaration>(methods))
    .map((method) => [method.path, method]),
);

export function methodPathsWhere(
  has: (row: MethodDeclaration, path: string) => boolean,
): ReadonlySet<string> {
  return new Set([...METHODS].filter(([path, row]) => has(row, path)).map(([path]) => path));
}

export function isPeerOnlyMethod(path: string): boolean {
  return METHODS.get(path)?.peer !== undefined;
}
