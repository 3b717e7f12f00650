/**
 * Who may call what. The check of every call (guard.ts), the table in docs/security.md and the test of all rights are made from this.
 *
 * All of it applies once a port uses TLS or authentication is enabled. Until then, anybody may call everything.
 */

/** The least that a caller must be, once authentication is enabled. */
export type Caller = "anybody" | "user" | "root" | "server";

/** Kinds of calls, and who may make them. Whoever comes later in the list above may do what the earlier ones may. */
export const KINDS = {
  /** Tells how the cluster is, or lets a user log in. */
  open: { authenticated: "anybody", otherwise: "anybody" },
  /** Reads or writes keys. The roles of the user decide about each key. */
  keys: { authenticated: "user", otherwise: "anybody" },
  /** Concerns all keys at once, but tells nothing of them. Kubernetes compacts their history with any certificate. */
  history: { authenticated: "root", otherwise: "anybody" },
  /** Changes the cluster or its users, or reads everything at once. */
  cluster: { authenticated: "root", otherwise: "root" },
  /** Raft's own. With one of them, a caller can change everything. */
  raft: { authenticated: "server", otherwise: "server" },
} as const satisfies Readonly<Record<string, { readonly authenticated: Caller; readonly otherwise: Caller }>>;

export type Kind = keyof typeof KINDS;

const KIND_OF: Readonly<Record<string, Readonly<Record<string, Kind>>>> = {
  "raft.FrontEnd": {
    StartRaft: "cluster",
    NewCluster: "cluster",
    StartServer: "cluster",
    StopServer: "cluster",
    ReplaceServer: "cluster",
    Get: "keys",
    Put: "keys",
    PutMany: "keys",
    Status: "open",
    WhoAmI: "open",
    AddMember: "cluster",
    PromoteMember: "cluster",
    RemoveMember: "cluster",
    TransferLeadership: "cluster",
  },
  "raft.KeyValueStore": {
    ping: "open",
    GetState: "open",
    Status: "open",
    WhoAmI: "open",
    CheckPeer: "open",
    Get: "keys",
    Put: "keys",
    PutMany: "keys",
    TakeSnapshot: "cluster",
    ReadSnapshot: "cluster",
    AddMember: "cluster",
    PromoteMember: "cluster",
    RemoveMember: "cluster",
    TransferLeadership: "cluster",
    AppendEntries: "raft",
    RequestVote: "raft",
    InstallSnapshot: "raft",
    ReadIndex: "raft",
    TimeoutNow: "raft",
    HashState: "raft",
    Forward: "raft",
    AskLeader: "raft",
    Bootstrap: "raft",
    Publish: "raft",
  },
  "etcdserverpb.KV": {
    Range: "keys",
    RangeStream: "keys",
    Put: "keys",
    DeleteRange: "keys",
    Txn: "keys",
    Compact: "history",
  },
  "etcdserverpb.Watch": { Watch: "keys" },
  "etcdserverpb.Lease": {
    LeaseGrant: "keys",
    LeaseRevoke: "keys",
    LeaseKeepAlive: "keys",
    LeaseTimeToLive: "keys",
    LeaseLeases: "keys",
  },
  "etcdserverpb.Cluster": {
    MemberList: "keys",
    MemberAdd: "cluster",
    MemberUpdate: "cluster",
    MemberPromote: "cluster",
    MemberRemove: "cluster",
  },
  "etcdserverpb.Maintenance": {
    // With authentication, only root activates and ends alarms.
    Alarm: "keys",
    Status: "keys",
    Hash: "history",
    HashKV: "history",
    Defragment: "history",
    Snapshot: "cluster",
    MoveLeader: "cluster",
  },
  "etcdserverpb.Auth": {
    Authenticate: "open",
    AuthStatus: "open",
    // Users may look at themselves and at their own roles.
    UserGet: "keys",
    RoleGet: "keys",
    AuthEnable: "cluster",
    AuthDisable: "cluster",
    UserAdd: "cluster",
    UserList: "cluster",
    UserDelete: "cluster",
    UserChangePassword: "cluster",
    UserGrantRole: "cluster",
    UserRevokeRole: "cluster",
    RoleAdd: "cluster",
    RoleList: "cluster",
    RoleDelete: "cluster",
    RoleGrantPermission: "cluster",
    RoleRevokePermission: "cluster",
  },
  "v3lockpb.Lock": { Lock: "keys", Unlock: "keys" },
  "v3electionpb.Election": {
    Campaign: "keys",
    Proclaim: "keys",
    Leader: "keys",
    Observe: "keys",
    Resign: "keys",
  },
  "grpc.health.v1.Health": { Check: "open", Watch: "open" },
};

/** Returns whether only servers make the call. Ports for clients do not have it. */
export function isBetweenServers(path: string): boolean {
  // A new server calls CheckPeer before it can prove anything, so its kind is "open".
  return CALLS.get(path) === "raft" || path === "/raft.KeyValueStore/CheckPeer";
}

/** By path, "/package.Service/Method". */
export const CALLS: ReadonlyMap<string, Kind> = new Map(
  Object.entries(KIND_OF).flatMap(([service, methods]) =>
    Object.entries(methods).map(([method, kind]) => [`/${service}/${method}`, kind] as const),
  ),
);
