/**
 * Declares every gRPC method that RaftKV serves: who may call it, which keys it touches, how a frontend routes it, and
 * its JSON paths. The call pipeline, the listeners, the JSON gateway, the metrics and the list in src/auth/README.md are
 * derived from these declarations.
 */
import {
  CAMPAIGN_REQUEST_SPEC,
  DELETE_REQUEST_SPEC,
  ELECTION_QUERY_REQUEST_SPEC,
  LEASE_GRANT_OR_REVOKE_REQUEST_SPEC,
  LOCK_REQUEST_SPEC,
  PROCLAIM_REQUEST_SPEC,
  PUT_REQUEST_SPEC,
  RANGE_REQUEST_SPEC,
  RESIGN_REQUEST_SPEC,
  TXN_REQUEST_SPEC,
  UNLOCK_REQUEST_SPEC,
} from "./requests/etcd-requests.ts";
import { SIZES_UNDER_PREFIX_RPC } from "./wire/sizes-codec.ts";
import {
  type MethodDeclaration,
  declarePeerRpc,
  declareEtcdRpc,
  declareRpc,
  declareService,
} from "./declaration.ts";
import {
  SPEC_OF_GET_SENT_TO_MEMBER,
  SPEC_OF_GET_SENT_TO_FRONTEND,
  HISTORY_CHANGES_REQUEST_SPEC,
  LIST_REQUEST_SPEC,
  PUT_MANY_REQUEST_SPEC,
  NATIVE_DELETE_REQUEST_SPEC,
  NATIVE_PUT_REQUEST_SPEC,
  requestSpecFromCodec,
} from "./requests/native-requests.ts";
import { LIST_LIMITS_RPC, REMOVE_LIMIT_RPC, SET_LIMIT_RPC } from "./wire/limit-codec.ts";
import { REVISION_TIME_RPC } from "./wire/history-codec.ts";
import { KEYLESS_SPEC } from "./requests/request-format.ts";
import type { ServiceName } from "./wire/definition.ts";

export const RPC = {
  FrontEnd: declareService("raft.FrontEnd", {
    StartRaft: declareRpc("cluster", KEYLESS_SPEC, "own", ["raftkv/StartRaft"], {
      isOmittedFromLatencyMetrics: true,
    }),
    NewCluster: declareRpc("cluster", KEYLESS_SPEC, "own", ["raftkv/NewCluster"], {
      isOmittedFromLatencyMetrics: true,
    }),
    EraseCluster: declareRpc("cluster", KEYLESS_SPEC, "own", [], { isOmittedFromLatencyMetrics: true }),
    StartServer: declareRpc("cluster", KEYLESS_SPEC, "own", ["raftkv/StartServer"], {
      isOmittedFromLatencyMetrics: true,
    }),
    StopServer: declareRpc("cluster", KEYLESS_SPEC, "own", ["raftkv/StopServer"], {
      isOmittedFromLatencyMetrics: true,
    }),
    ReplaceServer: declareRpc("cluster", KEYLESS_SPEC, "own", [], { isOmittedFromLatencyMetrics: true }),
    Get: declareRpc("keys", SPEC_OF_GET_SENT_TO_FRONTEND, "own", ["raftkv/Get"], {
      mayHaveLargeResponse: true,
      isSafeToRetry: true,
      check: "inHandler",
    }),
    Put: declareRpc("keys", NATIVE_PUT_REQUEST_SPEC, "own", ["raftkv/Put"], { check: "inHandler" }),
    PutMany: declareRpc("keys", PUT_MANY_REQUEST_SPEC, "own", [], { check: "inHandler" }),
    Delete: declareRpc("keys", NATIVE_DELETE_REQUEST_SPEC, "own", ["raftkv/Delete"], { check: "inHandler" }),
    List: declareRpc("keys", LIST_REQUEST_SPEC, "own", ["raftkv/List"], {
      mayHaveLargeResponse: true,
      isSafeToRetry: true,
      check: "inHandler",
    }),
    Status: declareRpc("open", KEYLESS_SPEC, "own", ["raftkv/Status"], { isSafeToRetry: true }),
    CompareMembers: declareRpc("open", KEYLESS_SPEC, "own", [], {
      isOmittedFromLatencyMetrics: true,
      isSafeToRetry: true,
    }),
    ExpiringClients: declareRpc("cluster", KEYLESS_SPEC, "own", [], { isSafeToRetry: true }),
    WhoAmI: declareRpc("open", KEYLESS_SPEC, "own", ["raftkv/WhoAmI"], { isSafeToRetry: true }),
    AddMember: declareRpc("cluster", KEYLESS_SPEC, "own", [], { isOmittedFromLatencyMetrics: true }),
    PromoteMember: declareRpc("cluster", KEYLESS_SPEC, "own", []),
    RemoveMember: declareRpc("cluster", KEYLESS_SPEC, "own", []),
    TransferLeadership: declareRpc("cluster", KEYLESS_SPEC, "own", ["raftkv/TransferLeadership"]),
  }),
  KeyValueStore: declareService("raft.KeyValueStore", {
    ping: declareRpc("open", KEYLESS_SPEC, null, []),
    GetState: declareRpc("open", KEYLESS_SPEC, null, []),
    Status: declareRpc("open", KEYLESS_SPEC, null, [], { isSafeToRetry: true }),
    WhoAmI: declareRpc("open", KEYLESS_SPEC, null, []),
    // CheckPeer is open to all, because a joining member calls it before it has credentials.
    CheckPeer: declareRpc("open", KEYLESS_SPEC, null, [], { peer: "queued" }),
    Get: declareRpc("keys", SPEC_OF_GET_SENT_TO_MEMBER, null, [], { check: "inHandler" }),
    Put: declareRpc("keys", NATIVE_PUT_REQUEST_SPEC, null, [], { check: "inHandler" }),
    PutMany: declareRpc("keys", PUT_MANY_REQUEST_SPEC, null, [], { check: "inHandler" }),
    TakeSnapshot: declareRpc("cluster", KEYLESS_SPEC, null, [], { isOmittedFromLatencyMetrics: true }),
    ReadSnapshot: declareRpc("cluster", KEYLESS_SPEC, null, []),
    AddMember: declareRpc("cluster", KEYLESS_SPEC, null, [], { isOmittedFromLatencyMetrics: true }),
    PromoteMember: declareRpc("cluster", KEYLESS_SPEC, null, []),
    RemoveMember: declareRpc("cluster", KEYLESS_SPEC, null, []),
    TransferLeadership: declareRpc("cluster", KEYLESS_SPEC, null, []),
    CountErrors: declareRpc("cluster", KEYLESS_SPEC, null, [], { isOmittedFromClientLoad: true }),
    AppendEntries: declarePeerRpc("commands", { hidesTimeout: true, isMultiplexed: true }),
    RequestVote: declarePeerRpc("urgent"),
    InstallSnapshot: declarePeerRpc("urgent", { hidesTimeout: true }),
    ReadIndex: declarePeerRpc("urgent", { hidesTimeout: true, isMultiplexed: true }),
    TimeoutNow: declarePeerRpc("urgent"),
    HashState: declarePeerRpc("urgent"),
    FetchValues: declarePeerRpc("commands", { hasLargeResponse: true }),
    Forward: declarePeerRpc("commands", { hidesTimeout: true, isMultiplexed: true }),
    AskLeader: declarePeerRpc("urgent", { hidesTimeout: true, isMultiplexed: true }),
    Bootstrap: declarePeerRpc("queued"),
    Restore: declarePeerRpc("queued"),
    ReadFile: declarePeerRpc("queued", { hasLargeResponse: true }),
    Reincarnate: declarePeerRpc("queued", { dialsOthers: true }),
    Admit: declarePeerRpc("queued", { dialsOthers: true }),
    Claim: declarePeerRpc("queued"),
    Publish: declarePeerRpc("queued", { dialsOthers: true }),
    Announce: declarePeerRpc("queued"),
    ReportRates: declarePeerRpc("urgent"),
    ShareEvents: declarePeerRpc("queued"),
  }),
  History: declareService("raft.History", {
    Changes: declareRpc("keys", HISTORY_CHANGES_REQUEST_SPEC, "read", ["raftkv/Changes"], {
      mayHaveLargeResponse: true,
    }),
    Moment: declareRpc("keys", requestSpecFromCodec(REVISION_TIME_RPC), "read", ["raftkv/Moment"], {
      check: "linearizable",
    }),
  }),
  Sizes: declareService("raft.Sizes", {
    Children: declareRpc("keys", requestSpecFromCodec(SIZES_UNDER_PREFIX_RPC), "read", ["raftkv/Children"], {
      mayHaveLargeResponse: true,
      isOmittedFromLatencyMetrics: true,
      check: "linearizable",
    }),
  }),
  Backup: declareService("raft.Backup", {
    ReadLog: declareRpc("cluster", KEYLESS_SPEC, "own", [], {
      isOmittedFromLatencyMetrics: true,
      isSafeToRetry: true,
    }),
    StreamSnapshot: declareRpc("cluster", KEYLESS_SPEC, "own", [], { stream: "server" }),
    StreamBase: declareRpc("cluster", KEYLESS_SPEC, "own", [], { stream: "server" }),
    TakeBase: declareRpc("cluster", KEYLESS_SPEC, "own", [], {
      isOmittedFromLatencyMetrics: true,
      isSafeToRetry: true,
    }),
    ReadBase: declareRpc("cluster", KEYLESS_SPEC, "own", [], { isSafeToRetry: true }),
    ReadHash: declareRpc("cluster", KEYLESS_SPEC, "own", [], {
      isOmittedFromLatencyMetrics: true,
      isSafeToRetry: true,
    }),
    ReadLineage: declareRpc("keys", KEYLESS_SPEC, "own", [], { isSafeToRetry: true }),
    ForgetArchive: declareRpc("cluster", KEYLESS_SPEC, "own", []),
    ReportArchived: declareRpc("cluster", KEYLESS_SPEC, "own", [], {
      isOmittedFromLatencyMetrics: true,
      isSafeToRetry: true,
      isOmittedFromClientLoad: true,
    }),
  }),
  Load: declareService("raft.Load", {
    Top: declareRpc("cluster", KEYLESS_SPEC, "own", ["raftkv/Top"], {
      isSafeToRetry: true,
      isOmittedFromClientLoad: true,
    }),
    Series: declareRpc("open", KEYLESS_SPEC, "own", ["raftkv/Series"], {
      isSafeToRetry: true,
      isOmittedFromClientLoad: true,
    }),
  }),
  Journal: declareService("raft.Journal", {
    Events: declareRpc("keys", KEYLESS_SPEC, "own", ["raftkv/Events"], {
      isSafeToRetry: true,
      isOmittedFromClientLoad: true,
    }),
    Timeline: declareRpc("open", KEYLESS_SPEC, "own", ["raftkv/Timeline"], {
      isSafeToRetry: true,
      isOmittedFromClientLoad: true,
    }),
  }),
  Tokens: declareService("raft.Tokens", {
    ReplaceTokenKey: declareRpc("cluster", KEYLESS_SPEC, "write", ["raftkv/ReplaceTokenKey"], {
      check: "linearizable",
    }),
  }),
  Limits: declareService("raft.Limits", {
    SetLimit: declareRpc("cluster", requestSpecFromCodec(SET_LIMIT_RPC), "write", ["raftkv/SetLimit"], {
      check: "linearizable",
    }),
    RemoveLimit: declareRpc(
      "cluster",
      requestSpecFromCodec(REMOVE_LIMIT_RPC),
      "write",
      ["raftkv/RemoveLimit"],
      {
        check: "linearizable",
      },
    ),
    ListLimits: declareRpc("cluster", requestSpecFromCodec(LIST_LIMITS_RPC), "read", ["raftkv/ListLimits"], {
      isOmittedFromClientLoad: true,
      check: "inHandler",
    }),
  }),
  Certificates: declareService("raft.Certificates", {
    RevokeCertificate: declareRpc("cluster", KEYLESS_SPEC, "write", ["raftkv/RevokeCertificate"], {
      check: "linearizable",
    }),
    UnrevokeCertificate: declareRpc("cluster", KEYLESS_SPEC, "write", ["raftkv/UnrevokeCertificate"], {
      check: "linearizable",
    }),
    ListRevocations: declareRpc("cluster", KEYLESS_SPEC, "read", ["raftkv/ListRevocations"], {
      check: "linearizable",
    }),
    ReadRevocationDigests: declareRpc("open", KEYLESS_SPEC, "localRead", [], {
      isOmittedFromClientLoad: true,
    }),
  }),
  Standby: declareService("raft.Standby", {
    ReadStandby: declareRpc("cluster", KEYLESS_SPEC, "read", [], { check: "linearizable" }),
    KeepCopy: declareRpc("cluster", KEYLESS_SPEC, "read", [], {
      check: "linearizable",
      isOmittedFromLatencyMetrics: true,
    }),
    TakeStep: declareRpc("cluster", KEYLESS_SPEC, "write", [], {
      check: "linearizable",
      isOmittedFromLatencyMetrics: true,
    }),
  }),
  KV: declareService("etcdserverpb.KV", {
    Range: declareEtcdRpc("keys", RANGE_REQUEST_SPEC, "byRequest", ["kv/range"], {
      mayHaveLargeResponse: true,
      isSafeToRetry: true,
      allowsRequestBufferReuse: true,
    }),
    RangeStream: declareEtcdRpc("keys", RANGE_REQUEST_SPEC, "stream", [], { stream: "server" }),
    Put: declareEtcdRpc("keys", PUT_REQUEST_SPEC, "write", ["kv/put"], { allowsRequestBufferReuse: true }),
    DeleteRange: declareEtcdRpc("keys", DELETE_REQUEST_SPEC, "write", ["kv/deleterange"], {
      allowsRequestBufferReuse: true,
    }),
    Txn: declareEtcdRpc("keys", TXN_REQUEST_SPEC, "write", ["kv/txn"], {
      mayHaveLargeResponse: true,
      allowsRequestBufferReuse: true,
    }),
    Compact: declareEtcdRpc("history", KEYLESS_SPEC, "write", ["kv/compaction"]),
  }),
  Watch: declareService("etcdserverpb.Watch", {
    Watch: declareEtcdRpc("keys", KEYLESS_SPEC, "own", ["watch"], {
      stream: "bidi",
      mayBlockIndefinitely: true,
      isSafeToRetry: true,
    }),
  }),
  Lease: declareService("etcdserverpb.Lease", {
    LeaseGrant: declareEtcdRpc("keys", LEASE_GRANT_OR_REVOKE_REQUEST_SPEC, "write", ["lease/grant"]),
    LeaseRevoke: declareEtcdRpc("keys", LEASE_GRANT_OR_REVOKE_REQUEST_SPEC, "write", [
      "lease/revoke",
      "kv/lease/revoke",
    ]),
    LeaseKeepAlive: declareEtcdRpc("keys", KEYLESS_SPEC, "own", ["lease/keepalive"], {
      stream: "bidi",
      isSafeToRetry: true,
    }),
    LeaseTimeToLive: declareEtcdRpc("keys", KEYLESS_SPEC, "read", [
      "lease/timetolive",
      "kv/lease/timetolive",
    ]),
    LeaseLeases: declareEtcdRpc("keys", KEYLESS_SPEC, "localRead", ["lease/leases", "kv/lease/leases"]),
  }),
  Cluster: declareService("etcdserverpb.Cluster", {
    MemberList: declareEtcdRpc("keys", KEYLESS_SPEC, "byRequest", ["cluster/member/list"], {
      isSafeToRetry: true,
    }),
    MemberAdd: declareEtcdRpc("cluster", KEYLESS_SPEC, "write", ["cluster/member/add"]),
    MemberUpdate: declareEtcdRpc("cluster", KEYLESS_SPEC, "write", ["cluster/member/update"]),
    MemberPromote: declareEtcdRpc("cluster", KEYLESS_SPEC, "write", ["cluster/member/promote"]),
    MemberRemove: declareEtcdRpc("cluster", KEYLESS_SPEC, "write", ["cluster/member/remove"]),
  }),
  Maintenance: declareService("etcdserverpb.Maintenance", {
    // The privilege class "keys" admits any user, and any user may list alarms. If authentication is enabled, only root
    // may activate or disarm an alarm.
    Alarm: declareEtcdRpc("keys", KEYLESS_SPEC, "byRequest", ["maintenance/alarm"]),
    Status: declareEtcdRpc("keys", KEYLESS_SPEC, "localRead", ["maintenance/status"]),
    Hash: declareEtcdRpc("history", KEYLESS_SPEC, "localRead", ["maintenance/hash"]),
    HashKV: declareEtcdRpc("history", KEYLESS_SPEC, "localRead", ["maintenance/hashkv"]),
    Defragment: declareEtcdRpc("history", KEYLESS_SPEC, "localRead", ["maintenance/defragment"]),
    Snapshot: declareEtcdRpc("cluster", KEYLESS_SPEC, "stream", ["maintenance/snapshot"], {
      stream: "server",
    }),
    MoveLeader: declareEtcdRpc("cluster", KEYLESS_SPEC, "write", ["maintenance/transfer-leadership"]),
  }),
  Auth: declareService("etcdserverpb.Auth", {
    Authenticate: declareEtcdRpc("open", KEYLESS_SPEC, "read", ["auth/authenticate"]),
    AuthStatus: declareEtcdRpc("open", KEYLESS_SPEC, "read", ["auth/status"]),
    // Any user may read their own account and roles. These two methods access no key, but use the privilege class
    // "keys" because it admits any user.
    UserGet: declareEtcdRpc("keys", KEYLESS_SPEC, "read", ["auth/user/get"]),
    RoleGet: declareEtcdRpc("keys", KEYLESS_SPEC, "read", ["auth/role/get"]),
    AuthEnable: declareEtcdRpc("cluster", KEYLESS_SPEC, "write", ["auth/enable"]),
    AuthDisable: declareEtcdRpc("cluster", KEYLESS_SPEC, "write", ["auth/disable"]),
    UserAdd: declareEtcdRpc("cluster", KEYLESS_SPEC, "write", ["auth/user/add"]),
    UserList: declareEtcdRpc("cluster", KEYLESS_SPEC, "read", ["auth/user/list"]),
    UserDelete: declareEtcdRpc("cluster", KEYLESS_SPEC, "write", ["auth/user/delete"]),
    UserChangePassword: declareEtcdRpc("cluster", KEYLESS_SPEC, "write", ["auth/user/changepw"]),
    UserGrantRole: declareEtcdRpc("cluster", KEYLESS_SPEC, "write", ["auth/user/grant"]),
    UserRevokeRole: declareEtcdRpc("cluster", KEYLESS_SPEC, "write", ["auth/user/revoke"]),
    RoleAdd: declareEtcdRpc("cluster", KEYLESS_SPEC, "write", ["auth/role/add"]),
    RoleList: declareEtcdRpc("cluster", KEYLESS_SPEC, "read", ["auth/role/list"]),
    RoleDelete: declareEtcdRpc("cluster", KEYLESS_SPEC, "write", ["auth/role/delete"]),
    RoleGrantPermission: declareEtcdRpc("cluster", KEYLESS_SPEC, "write", ["auth/role/grant"]),
    RoleRevokePermission: declareEtcdRpc("cluster", KEYLESS_SPEC, "write", ["auth/role/revoke"]),
  }),
  Lock: declareService("v3lockpb.Lock", {
    Lock: declareEtcdRpc("keys", LOCK_REQUEST_SPEC, "queued", ["lock/lock"], {
      mayBlockIndefinitely: true,
      isOmittedFromLatencyMetrics: true,
    }),
    Unlock: declareEtcdRpc("keys", UNLOCK_REQUEST_SPEC, "write", ["lock/unlock"], {
      isExemptFromRateLimits: true,
    }),
  }),
  Election: declareService("v3electionpb.Election", {
    Campaign: declareEtcdRpc("keys", CAMPAIGN_REQUEST_SPEC, "queued", ["election/campaign"], {
      mayBlockIndefinitely: true,
      isOmittedFromLatencyMetrics: true,
    }),
    Proclaim: declareEtcdRpc("keys", PROCLAIM_REQUEST_SPEC, "write", ["election/proclaim"]),
    Leader: declareEtcdRpc("keys", ELECTION_QUERY_REQUEST_SPEC, "read", ["election/leader"], {
      check: "linearizable",
    }),
    Observe: declareEtcdRpc("keys", ELECTION_QUERY_REQUEST_SPEC, "own", ["election/observe"], {
      stream: "server",
      mayBlockIndefinitely: true,
      isExemptFromRateLimits: true,
    }),
    Resign: declareEtcdRpc("keys", RESIGN_REQUEST_SPEC, "write", ["election/resign"], {
      isExemptFromRateLimits: true,
    }),
  }),
  Health: declareService("grpc.health.v1.Health", {
    Check: declareRpc("open", KEYLESS_SPEC, "localRead", []),
    Watch: declareRpc("open", KEYLESS_SPEC, "own", [], { stream: "server" }),
  }),
  Reflection: declareService("grpc.reflection.v1.ServerReflection", {
    ServerReflectionInfo: declareRpc("open", KEYLESS_SPEC, "own", [], { stream: "bidi" }),
  }),
  AlphaReflection: declareService("grpc.reflection.v1alpha.ServerReflection", {
    ServerReflectionInfo: declareRpc("open", KEYLESS_SPEC, "own", [], { stream: "bidi" }),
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
