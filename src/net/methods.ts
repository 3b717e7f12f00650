/**
 * Declares every gRPC method that RaftKV serves: who may call it, which keys it touches, its slot at the gate, how a
 * frontend routes it, and its JSON paths. The call pipeline, the listeners, the JSON gateway, the metrics and the list in
 * src/auth/README.md are derived from these declarations.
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
    StartRaft: declareRpc("cluster", KEYLESS_SPEC, "none", "own", ["raftkv/StartRaft"], {
      isOmittedFromLatencyMetrics: true,
    }),
    NewCluster: declareRpc("cluster", KEYLESS_SPEC, "none", "own", ["raftkv/NewCluster"], {
      isOmittedFromLatencyMetrics: true,
    }),
    EraseCluster: declareRpc("cluster", KEYLESS_SPEC, "none", "own", [], {
      isOmittedFromLatencyMetrics: true,
    }),
    StartServer: declareRpc("cluster", KEYLESS_SPEC, "none", "own", ["raftkv/StartServer"], {
      isOmittedFromLatencyMetrics: true,
    }),
    StopServer: declareRpc("cluster", KEYLESS_SPEC, "none", "own", ["raftkv/StopServer"], {
      isOmittedFromLatencyMetrics: true,
    }),
    ReplaceServer: declareRpc("cluster", KEYLESS_SPEC, "none", "own", [], {
      isOmittedFromLatencyMetrics: true,
    }),
    Get: declareRpc("keys", SPEC_OF_GET_SENT_TO_FRONTEND, "inHandler", "own", ["raftkv/Get"], {
      mayHaveLargeResponse: true,
      isSafeToRetry: true,
      check: "inHandler",
    }),
    Put: declareRpc("keys", NATIVE_PUT_REQUEST_SPEC, "none", "own", ["raftkv/Put"], { check: "inHandler" }),
    PutMany: declareRpc("keys", PUT_MANY_REQUEST_SPEC, "none", "own", [], { check: "inHandler" }),
    Delete: declareRpc("keys", NATIVE_DELETE_REQUEST_SPEC, "none", "own", ["raftkv/Delete"], {
      check: "inHandler",
    }),
    List: declareRpc("keys", LIST_REQUEST_SPEC, "inHandler", "own", ["raftkv/List"], {
      mayHaveLargeResponse: true,
      isSafeToRetry: true,
      check: "inHandler",
    }),
    Status: declareRpc("open", KEYLESS_SPEC, "none", "own", ["raftkv/Status"], { isSafeToRetry: true }),
    CompareMembers: declareRpc("open", KEYLESS_SPEC, "none", "own", [], {
      isOmittedFromLatencyMetrics: true,
      isSafeToRetry: true,
    }),
    ExpiringClients: declareRpc("cluster", KEYLESS_SPEC, "none", "own", [], { isSafeToRetry: true }),
    WhoAmI: declareRpc("open", KEYLESS_SPEC, "none", "own", ["raftkv/WhoAmI"], { isSafeToRetry: true }),
    AddMember: declareRpc("cluster", KEYLESS_SPEC, "none", "own", [], { isOmittedFromLatencyMetrics: true }),
    PromoteMember: declareRpc("cluster", KEYLESS_SPEC, "none", "own", []),
    RemoveMember: declareRpc("cluster", KEYLESS_SPEC, "none", "own", []),
    TransferLeadership: declareRpc("cluster", KEYLESS_SPEC, "none", "own", ["raftkv/TransferLeadership"]),
  }),
  KeyValueStore: declareService("raft.KeyValueStore", {
    ping: declareRpc("open", KEYLESS_SPEC, "none", null, []),
    GetState: declareRpc("open", KEYLESS_SPEC, "none", null, []),
    Status: declareRpc("open", KEYLESS_SPEC, "none", null, [], { isSafeToRetry: true }),
    WhoAmI: declareRpc("open", KEYLESS_SPEC, "none", null, []),
    // CheckPeer is open to all, because a joining member calls it before it has credentials.
    CheckPeer: declareRpc("open", KEYLESS_SPEC, "none", null, [], { peer: "queued" }),
    Get: declareRpc("keys", SPEC_OF_GET_SENT_TO_MEMBER, "inHandler", null, [], { check: "inHandler" }),
    Put: declareRpc("keys", NATIVE_PUT_REQUEST_SPEC, "none", null, [], { check: "inHandler" }),
    PutMany: declareRpc("keys", PUT_MANY_REQUEST_SPEC, "none", null, [], { check: "inHandler" }),
    TakeSnapshot: declareRpc("cluster", KEYLESS_SPEC, "none", null, [], {
      isOmittedFromLatencyMetrics: true,
    }),
    ReadSnapshot: declareRpc("cluster", KEYLESS_SPEC, "snapshotChunk", null, []),
    AddMember: declareRpc("cluster", KEYLESS_SPEC, "none", null, [], { isOmittedFromLatencyMetrics: true }),
    PromoteMember: declareRpc("cluster", KEYLESS_SPEC, "none", null, []),
    RemoveMember: declareRpc("cluster", KEYLESS_SPEC, "none", null, []),
    TransferLeadership: declareRpc("cluster", KEYLESS_SPEC, "none", null, []),
    CountErrors: declareRpc("cluster", KEYLESS_SPEC, "none", null, [], { isOmittedFromClientLoad: true }),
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
    Changes: declareRpc("keys", HISTORY_CHANGES_REQUEST_SPEC, "page", "read", ["raftkv/Changes"], {
      mayHaveLargeResponse: true,
    }),
    Moment: declareRpc("keys", requestSpecFromCodec(REVISION_TIME_RPC), "none", "read", ["raftkv/Moment"], {
      check: "linearizable",
    }),
  }),
  Sizes: declareService("raft.Sizes", {
    Children: declareRpc(
      "keys",
      requestSpecFromCodec(SIZES_UNDER_PREFIX_RPC),
      "page",
      "read",
      ["raftkv/Children"],
      {
        mayHaveLargeResponse: true,
        isOmittedFromLatencyMetrics: true,
        check: "linearizable",
      },
    ),
  }),
  Backup: declareService("raft.Backup", {
    ReadLog: declareRpc("cluster", KEYLESS_SPEC, "inHandler", "own", [], {
      isOmittedFromLatencyMetrics: true,
      isSafeToRetry: true,
    }),
    StreamSnapshot: declareRpc("cluster", KEYLESS_SPEC, "snapshotTransfer", "own", [], { stream: "server" }),
    StreamBase: declareRpc("cluster", KEYLESS_SPEC, "snapshotTransfer", "own", [], { stream: "server" }),
    TakeBase: declareRpc("cluster", KEYLESS_SPEC, "none", "own", [], {
      isOmittedFromLatencyMetrics: true,
      isSafeToRetry: true,
    }),
    ReadBase: declareRpc("cluster", KEYLESS_SPEC, "snapshotChunk", "own", [], { isSafeToRetry: true }),
    ReadHash: declareRpc("cluster", KEYLESS_SPEC, "stateHash", "own", [], {
      isOmittedFromLatencyMetrics: true,
      isSafeToRetry: true,
    }),
    ReadLineage: declareRpc("keys", KEYLESS_SPEC, "none", "own", [], { isSafeToRetry: true }),
    ForgetArchive: declareRpc("cluster", KEYLESS_SPEC, "none", "own", []),
    ReportArchived: declareRpc("cluster", KEYLESS_SPEC, "none", "own", [], {
      isOmittedFromLatencyMetrics: true,
      isSafeToRetry: true,
      isOmittedFromClientLoad: true,
    }),
  }),
  Load: declareService("raft.Load", {
    Top: declareRpc("cluster", KEYLESS_SPEC, "none", "own", ["raftkv/Top"], {
      isSafeToRetry: true,
      isOmittedFromClientLoad: true,
    }),
    Series: declareRpc("open", KEYLESS_SPEC, "none", "own", ["raftkv/Series"], {
      isSafeToRetry: true,
      isOmittedFromClientLoad: true,
    }),
  }),
  Journal: declareService("raft.Journal", {
    Events: declareRpc("keys", KEYLESS_SPEC, "journal", "own", ["raftkv/Events"], {
      isSafeToRetry: true,
      isOmittedFromClientLoad: true,
    }),
    Timeline: declareRpc("open", KEYLESS_SPEC, "none", "own", ["raftkv/Timeline"], {
      isSafeToRetry: true,
      isOmittedFromClientLoad: true,
    }),
  }),
  Upgrades: declareService("raft.Upgrades", {
    FinishUpgrade: declareRpc("cluster", KEYLESS_SPEC, "none", "write", ["raftkv/FinishUpgrade"], {
      isOmittedFromLatencyMetrics: true,
    }),
  }),
  Tokens: declareService("raft.Tokens", {
    ReplaceTokenKey: declareRpc("cluster", KEYLESS_SPEC, "none", "write", ["raftkv/ReplaceTokenKey"], {
      check: "linearizable",
    }),
  }),
  Limits: declareService("raft.Limits", {
    SetLimit: declareRpc(
      "cluster",
      requestSpecFromCodec(SET_LIMIT_RPC),
      "none",
      "write",
      ["raftkv/SetLimit"],
      {
        check: "linearizable",
      },
    ),
    RemoveLimit: declareRpc(
      "cluster",
      requestSpecFromCodec(REMOVE_LIMIT_RPC),
      "none",
      "write",
      ["raftkv/RemoveLimit"],
      {
        check: "linearizable",
      },
    ),
    ListLimits: declareRpc(
      "cluster",
      requestSpecFromCodec(LIST_LIMITS_RPC),
      "none",
      "read",
      ["raftkv/ListLimits"],
      {
        isOmittedFromClientLoad: true,
        check: "inHandler",
      },
    ),
  }),
  Certificates: declareService("raft.Certificates", {
    RevokeCertificate: declareRpc("cluster", KEYLESS_SPEC, "none", "write", ["raftkv/RevokeCertificate"], {
      check: "linearizable",
    }),
    UnrevokeCertificate: declareRpc(
      "cluster",
      KEYLESS_SPEC,
      "none",
      "write",
      ["raftkv/UnrevokeCertificate"],
      {
        check: "linearizable",
      },
    ),
    ListRevocations: declareRpc("cluster", KEYLESS_SPEC, "none", "read", ["raftkv/ListRevocations"], {
      check: "linearizable",
    }),
    ReadRevocationDigests: declareRpc("open", KEYLESS_SPEC, "none", "localRead", [], {
      isOmittedFromClientLoad: true,
    }),
  }),
  Standby: declareService("raft.Standby", {
    ReadStandby: declareRpc("cluster", KEYLESS_SPEC, "leaseCopies", "read", [], { check: "linearizable" }),
    KeepCopy: declareRpc("cluster", KEYLESS_SPEC, "none", "read", [], {
      check: "linearizable",
      isOmittedFromLatencyMetrics: true,
    }),
    TakeStep: declareRpc("cluster", KEYLESS_SPEC, "none", "write", [], {
      check: "linearizable",
      isOmittedFromLatencyMetrics: true,
    }),
  }),
  KV: declareService("etcdserverpb.KV", {
    Range: declareEtcdRpc("keys", RANGE_REQUEST_SPEC, "inHandler", "byRequest", ["kv/range"], {
      mayHaveLargeResponse: true,
      isSafeToRetry: true,
      allowsRequestBufferReuse: true,
    }),
    RangeStream: declareEtcdRpc("keys", RANGE_REQUEST_SPEC, "inHandler", "stream", [], { stream: "server" }),
    Put: declareEtcdRpc("keys", PUT_REQUEST_SPEC, "inHandler", "write", ["kv/put"], {
      allowsRequestBufferReuse: true,
    }),
    DeleteRange: declareEtcdRpc("keys", DELETE_REQUEST_SPEC, "inHandler", "write", ["kv/deleterange"], {
      allowsRequestBufferReuse: true,
    }),
    Txn: declareEtcdRpc("keys", TXN_REQUEST_SPEC, "inHandler", "write", ["kv/txn"], {
      mayHaveLargeResponse: true,
      allowsRequestBufferReuse: true,
    }),
    Compact: declareEtcdRpc("history", KEYLESS_SPEC, "none", "write", ["kv/compaction"]),
  }),
  Watch: declareService("etcdserverpb.Watch", {
    Watch: declareEtcdRpc("keys", KEYLESS_SPEC, "inHandler", "own", ["watch"], {
      stream: "bidi",
      mayBlockIndefinitely: true,
      isSafeToRetry: true,
    }),
  }),
  Lease: declareService("etcdserverpb.Lease", {
    LeaseGrant: declareEtcdRpc("keys", LEASE_GRANT_OR_REVOKE_REQUEST_SPEC, "none", "write", ["lease/grant"]),
    LeaseRevoke: declareEtcdRpc("keys", LEASE_GRANT_OR_REVOKE_REQUEST_SPEC, "none", "write", [
      "lease/revoke",
      "kv/lease/revoke",
    ]),
    LeaseKeepAlive: declareEtcdRpc("keys", KEYLESS_SPEC, "none", "own", ["lease/keepalive"], {
      stream: "bidi",
      isSafeToRetry: true,
    }),
    LeaseTimeToLive: declareEtcdRpc("keys", KEYLESS_SPEC, "leaseKeys", "read", [
      "lease/timetolive",
      "kv/lease/timetolive",
    ]),
    LeaseLeases: declareEtcdRpc("keys", KEYLESS_SPEC, "leaseIds", "localRead", [
      "lease/leases",
      "kv/lease/leases",
    ]),
  }),
  Cluster: declareService("etcdserverpb.Cluster", {
    MemberList: declareEtcdRpc("keys", KEYLESS_SPEC, "none", "byRequest", ["cluster/member/list"], {
      isSafeToRetry: true,
    }),
    MemberAdd: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "write", ["cluster/member/add"]),
    MemberUpdate: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "write", ["cluster/member/update"]),
    MemberPromote: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "write", ["cluster/member/promote"]),
    MemberRemove: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "write", ["cluster/member/remove"]),
  }),
  Maintenance: declareService("etcdserverpb.Maintenance", {
    // The privilege class "keys" admits any user, and any user may list alarms. If authentication is enabled, only root
    // may activate or disarm an alarm.
    Alarm: declareEtcdRpc("keys", KEYLESS_SPEC, "none", "byRequest", ["maintenance/alarm"]),
    Status: declareEtcdRpc("keys", KEYLESS_SPEC, "none", "localRead", ["maintenance/status"]),
    Hash: declareEtcdRpc("history", KEYLESS_SPEC, "indexHash", "localRead", ["maintenance/hash"]),
    HashKV: declareEtcdRpc("history", KEYLESS_SPEC, "historyHash", "localRead", ["maintenance/hashkv"]),
    Defragment: declareEtcdRpc("history", KEYLESS_SPEC, "none", "localRead", ["maintenance/defragment"]),
    Snapshot: declareEtcdRpc("cluster", KEYLESS_SPEC, "etcdSnapshot", "stream", ["maintenance/snapshot"], {
      stream: "server",
    }),
    MoveLeader: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "write", ["maintenance/transfer-leadership"]),
  }),
  Auth: declareService("etcdserverpb.Auth", {
    Authenticate: declareEtcdRpc("open", KEYLESS_SPEC, "none", "read", ["auth/authenticate"]),
    AuthStatus: declareEtcdRpc("open", KEYLESS_SPEC, "none", "read", ["auth/status"]),
    // Any user may read their own account and roles. These two methods access no key, but use the privilege class
    // "keys" because it admits any user.
    UserGet: declareEtcdRpc("keys", KEYLESS_SPEC, "none", "read", ["auth/user/get"]),
    RoleGet: declareEtcdRpc("keys", KEYLESS_SPEC, "none", "read", ["auth/role/get"]),
    AuthEnable: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "write", ["auth/enable"]),
    AuthDisable: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "write", ["auth/disable"]),
    UserAdd: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "write", ["auth/user/add"]),
    UserList: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "read", ["auth/user/list"]),
    UserDelete: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "write", ["auth/user/delete"]),
    UserChangePassword: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "write", ["auth/user/changepw"]),
    UserGrantRole: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "write", ["auth/user/grant"]),
    UserRevokeRole: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "write", ["auth/user/revoke"]),
    RoleAdd: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "write", ["auth/role/add"]),
    RoleList: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "read", ["auth/role/list"]),
    RoleDelete: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "write", ["auth/role/delete"]),
    RoleGrantPermission: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "write", ["auth/role/grant"]),
    RoleRevokePermission: declareEtcdRpc("cluster", KEYLESS_SPEC, "none", "write", ["auth/role/revoke"]),
  }),
  Lock: declareService("v3lockpb.Lock", {
    Lock: declareEtcdRpc("keys", LOCK_REQUEST_SPEC, "none", "queued", ["lock/lock"], {
      mayBlockIndefinitely: true,
      isOmittedFromLatencyMetrics: true,
    }),
    Unlock: declareEtcdRpc("keys", UNLOCK_REQUEST_SPEC, "none", "write", ["lock/unlock"], {
      isExemptFromRateLimits: true,
    }),
  }),
  Election: declareService("v3electionpb.Election", {
    Campaign: declareEtcdRpc("keys", CAMPAIGN_REQUEST_SPEC, "none", "queued", ["election/campaign"], {
      mayBlockIndefinitely: true,
      isOmittedFromLatencyMetrics: true,
    }),
    Proclaim: declareEtcdRpc("keys", PROCLAIM_REQUEST_SPEC, "none", "write", ["election/proclaim"]),
    Leader: declareEtcdRpc("keys", ELECTION_QUERY_REQUEST_SPEC, "none", "read", ["election/leader"], {
      check: "linearizable",
    }),
    Observe: declareEtcdRpc("keys", ELECTION_QUERY_REQUEST_SPEC, "none", "own", ["election/observe"], {
      stream: "server",
      mayBlockIndefinitely: true,
      isExemptFromRateLimits: true,
    }),
    Resign: declareEtcdRpc("keys", RESIGN_REQUEST_SPEC, "none", "write", ["election/resign"], {
      isExemptFromRateLimits: true,
    }),
  }),
  Health: declareService("grpc.health.v1.Health", {
    Check: declareRpc("open", KEYLESS_SPEC, "none", "localRead", []),
    Watch: declareRpc("open", KEYLESS_SPEC, "none", "own", [], { stream: "server" }),
  }),
  Reflection: declareService("grpc.reflection.v1.ServerReflection", {
    ServerReflectionInfo: declareRpc("open", KEYLESS_SPEC, "none", "own", [], { stream: "bidi" }),
  }),
  AlphaReflection: declareService("grpc.reflection.v1alpha.ServerReflection", {
    ServerReflectionInfo: declareRpc("open", KEYLESS_SPEC, "none", "own", [], { stream: "bidi" }),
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
