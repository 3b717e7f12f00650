/**
 * Every method that RaftKV serves. The guard, the ports, a frontend's routes, the JSON gateway, the metrics and the table in
 * docs/security.md are made from these rows. A new method needs its row here, and its handler.
 */

/** auth/call-rights.ts says which callers each of these admits. */
export type Kind = "open" | "keys" | "history" | "cluster" | "raft";

/** How a frontend serves a method (frontend/etcd-routes.ts). */
export type FrontendRoute =
  /** Goes to the leader with ids, so that a repetition takes effect once. */
  | "write"
  | "read"
  /** Any member may answer, if there is no leader. */
  | "localRead"
  /** One of the three above, depending on the request. */
  | "byRequest"
  /** Waits for its turn at the leader, and keeps its place at the next one. */
  | "queued"
  /** Has a handler of its own. */
  | "own";

export interface MethodRow {
  readonly rights: Kind;
  /** With a route, the frontend's guard leaves the check of the rights to the handler, or to the member that gets the call. */
  readonly frontend?: FrontendRoute;
  /** Its paths in the JSON gateway, after "/v3/". */
  readonly json?: readonly string[];
  /** At a member, the handler checks the rights, once the member knows the latest ones. */
  readonly checkedLater?: true;
  /**
   * Only members call it, and ports for clients do not have it. "queued" waits for its turn like a client's call. "urgent" is served at
   * once, so that a flood of clients delays no heartbeat. "commands" is urgent, and must hold whatever another member has admitted,
   * whose limit may be higher.
   */
  readonly peer?: "queued" | "urgent" | "commands";
  /** It waits in no queue, and is frequent or has a deadline that moves, so its caller sends no deadline. */
  readonly hidesTimeout?: true;
  readonly stream?: "server" | "bidi";
  /** It can wait without end. */
  readonly endless?: true;
  /** It waits by design: for a lock, a process or a transfer of data. Its time would raise etcd's alert for slow requests. */
  readonly untimed?: true;
  /** Any request may have a large answer (api/etcd/kv/answer-size.ts). */
  readonly largeAnswer?: true;
  /** Its outcome is never in doubt, although its route is not "read" or "localRead". */
  readonly harmless?: true;
}

const SERVICES: Readonly<Record<string, Readonly<Record<string, MethodRow>>>> = {
  "raft.FrontEnd": {
    StartRaft: { rights: "cluster", frontend: "own", json: ["raftkv/StartRaft"], untimed: true },
    NewCluster: { rights: "cluster", frontend: "own", json: ["raftkv/NewCluster"], untimed: true },
    StartServer: { rights: "cluster", frontend: "own", json: ["raftkv/StartServer"], untimed: true },
    StopServer: { rights: "cluster", frontend: "own", json: ["raftkv/StopServer"], untimed: true },
    ReplaceServer: { rights: "cluster", frontend: "own", untimed: true },
    Get: { rights: "keys", frontend: "own", checkedLater: true, largeAnswer: true, harmless: true },
    Put: { rights: "keys", frontend: "own", checkedLater: true },
    PutMany: { rights: "keys", frontend: "own", checkedLater: true },
    Status: { rights: "open", json: ["raftkv/Status"], harmless: true },
    CompareMembers: { rights: "open", untimed: true, harmless: true },
    WhoAmI: { rights: "open", json: ["raftkv/WhoAmI"] },
    AddMember: { rights: "cluster", frontend: "own", untimed: true },
    PromoteMember: { rights: "cluster", frontend: "own" },
    RemoveMember: { rights: "cluster", frontend: "own" },
    TransferLeadership: { rights: "cluster", frontend: "own", json: ["raftkv/TransferLeadership"] },
  },
  "raft.KeyValueStore": {
    ping: { rights: "open" },
    GetState: { rights: "open" },
    Status: { rights: "open", harmless: true },
    WhoAmI: { rights: "open" },
    // A new member calls it before it can prove anything.
    CheckPeer: { rights: "open", peer: "queued" },
    Get: { rights: "keys", checkedLater: true },
    Put: { rights: "keys", checkedLater: true },
    PutMany: { rights: "keys", checkedLater: true },
    TakeSnapshot: { rights: "cluster", untimed: true },
    ReadSnapshot: { rights: "cluster" },
    AddMember: { rights: "cluster", untimed: true },
    PromoteMember: { rights: "cluster" },
    RemoveMember: { rights: "cluster" },
    TransferLeadership: { rights: "cluster" },
    AppendEntries: { rights: "raft", peer: "commands", hidesTimeout: true },
    RequestVote: { rights: "raft", peer: "urgent" },
    InstallSnapshot: { rights: "raft", peer: "urgent", hidesTimeout: true },
    ReadIndex: { rights: "raft", peer: "urgent", hidesTimeout: true },
    TimeoutNow: { rights: "raft", peer: "urgent" },
    HashState: { rights: "raft", peer: "urgent" },
    FetchValues: { rights: "raft", peer: "commands" },
    Forward: { rights: "raft", peer: "commands", hidesTimeout: true },
    AskLeader: { rights: "raft", peer: "urgent", hidesTimeout: true },
    Bootstrap: { rights: "raft", peer: "queued" },
    ReadFile: { rights: "raft", peer: "queued" },
    Reincarnate: { rights: "raft", peer: "queued" },
    Claim: { rights: "raft", peer: "queued" },
    Publish: { rights: "raft", peer: "queued" },
    ReportRates: { rights: "raft", peer: "urgent" },
  },
  "raft.History": {
    Changes: { rights: "keys", frontend: "read", json: ["raftkv/Changes"], largeAnswer: true },
    Moment: { rights: "keys", frontend: "read", json: ["raftkv/Moment"] },
  },
  "raft.Sizes": {
    Children: {
      rights: "keys",
      frontend: "read",
      json: ["raftkv/Children"],
      largeAnswer: true,
      untimed: true,
    },
  },
  "raft.Backup": {
    ReadLog: { rights: "cluster", frontend: "own", untimed: true, harmless: true },
    TakeBase: { rights: "cluster", frontend: "own", untimed: true, harmless: true },
    ReadBase: { rights: "cluster", frontend: "own", harmless: true },
    ReadHash: { rights: "cluster", frontend: "own", untimed: true, harmless: true },
    ReadLineage: { rights: "keys", frontend: "own", harmless: true },
    ForgetArchive: { rights: "cluster", frontend: "own" },
    ReportArchived: { rights: "cluster", frontend: "own", untimed: true, harmless: true },
  },
  "raft.Load": {
    Top: { rights: "cluster", frontend: "own", json: ["raftkv/Top"], harmless: true },
  },
  "raft.Limits": {
    SetLimit: { rights: "cluster", frontend: "write", json: ["raftkv/SetLimit"] },
    RemoveLimit: { rights: "cluster", frontend: "write", json: ["raftkv/RemoveLimit"] },
    ListLimits: { rights: "cluster", frontend: "read", json: ["raftkv/ListLimits"] },
  },
  "etcdserverpb.KV": {
    Range: { rights: "keys", frontend: "byRequest", json: ["kv/range"], largeAnswer: true, harmless: true },
    RangeStream: { rights: "keys", frontend: "own", stream: "server" },
    Put: { rights: "keys", frontend: "write", json: ["kv/put"] },
    DeleteRange: { rights: "keys", frontend: "write", json: ["kv/deleterange"] },
    Txn: { rights: "keys", frontend: "write", json: ["kv/txn"], largeAnswer: true },
    Compact: { rights: "history", frontend: "write", json: ["kv/compaction"] },
  },
  "etcdserverpb.Watch": {
    Watch: {
      rights: "keys",
      frontend: "own",
      json: ["watch"],
      stream: "bidi",
      endless: true,
      harmless: true,
    },
  },
  "etcdserverpb.Lease": {
    LeaseGrant: { rights: "keys", frontend: "write", json: ["lease/grant"] },
    LeaseRevoke: { rights: "keys", frontend: "write", json: ["lease/revoke", "kv/lease/revoke"] },
    LeaseKeepAlive: {
      rights: "keys",
      frontend: "own",
      json: ["lease/keepalive"],
      stream: "bidi",
      harmless: true,
    },
    LeaseTimeToLive: { rights: "keys", frontend: "read", json: ["lease/timetolive", "kv/lease/timetolive"] },
    LeaseLeases: { rights: "keys", frontend: "localRead", json: ["lease/leases", "kv/lease/leases"] },
  },
  "etcdserverpb.Cluster": {
    MemberList: { rights: "keys", frontend: "byRequest", json: ["cluster/member/list"] },
    MemberAdd: { rights: "cluster", frontend: "write", json: ["cluster/member/add"] },
    MemberUpdate: { rights: "cluster", frontend: "write", json: ["cluster/member/update"] },
    MemberPromote: { rights: "cluster", frontend: "write", json: ["cluster/member/promote"] },
    MemberRemove: { rights: "cluster", frontend: "write", json: ["cluster/member/remove"] },
  },
  "etcdserverpb.Maintenance": {
    // With authentication, only root activates and ends alarms.
    Alarm: { rights: "keys", frontend: "byRequest", json: ["maintenance/alarm"] },
    Status: { rights: "keys", frontend: "localRead", json: ["maintenance/status"] },
    Hash: { rights: "history", frontend: "localRead", json: ["maintenance/hash"] },
    HashKV: { rights: "history", frontend: "localRead", json: ["maintenance/hashkv"] },
    Defragment: { rights: "history", frontend: "localRead", json: ["maintenance/defragment"] },
    Snapshot: { rights: "cluster", frontend: "own", json: ["maintenance/snapshot"], stream: "server" },
    MoveLeader: { rights: "cluster", frontend: "write", json: ["maintenance/transfer-leadership"] },
  },
  "etcdserverpb.Auth": {
    Authenticate: { rights: "open", frontend: "read", json: ["auth/authenticate"] },
    AuthStatus: { rights: "open", frontend: "read", json: ["auth/status"] },
    // Users may look at themselves and at their own roles.
    UserGet: { rights: "keys", frontend: "read", json: ["auth/user/get"] },
    RoleGet: { rights: "keys", frontend: "read", json: ["auth/role/get"] },
    AuthEnable: { rights: "cluster", frontend: "write", json: ["auth/enable"] },
    AuthDisable: { rights: "cluster", frontend: "write", json: ["auth/disable"] },
    UserAdd: { rights: "cluster", frontend: "write", json: ["auth/user/add"] },
    UserList: { rights: "cluster", frontend: "read", json: ["auth/user/list"] },
    UserDelete: { rights: "cluster", frontend: "write", json: ["auth/user/delete"] },
    UserChangePassword: { rights: "cluster", frontend: "write", json: ["auth/user/changepw"] },
    UserGrantRole: { rights: "cluster", frontend: "write", json: ["auth/user/grant"] },
    UserRevokeRole: { rights: "cluster", frontend: "write", json: ["auth/user/revoke"] },
    RoleAdd: { rights: "cluster", frontend: "write", json: ["auth/role/add"] },
    RoleList: { rights: "cluster", frontend: "read", json: ["auth/role/list"] },
    RoleDelete: { rights: "cluster", frontend: "write", json: ["auth/role/delete"] },
    RoleGrantPermission: { rights: "cluster", frontend: "write", json: ["auth/role/grant"] },
    RoleRevokePermission: { rights: "cluster", frontend: "write", json: ["auth/role/revoke"] },
  },
  "v3lockpb.Lock": {
    Lock: { rights: "keys", frontend: "queued", json: ["lock/lock"], endless: true, untimed: true },
    Unlock: { rights: "keys", frontend: "write", json: ["lock/unlock"] },
  },
  "v3electionpb.Election": {
    Campaign: {
      rights: "keys",
      frontend: "queued",
      json: ["election/campaign"],
      endless: true,
      untimed: true,
    },
    Proclaim: { rights: "keys", frontend: "write", json: ["election/proclaim"] },
    Leader: { rights: "keys", frontend: "read", json: ["election/leader"] },
    Observe: { rights: "keys", frontend: "own", json: ["election/observe"], stream: "server", endless: true },
    Resign: { rights: "keys", frontend: "write", json: ["election/resign"] },
  },
  "grpc.health.v1.Health": {
    Check: { rights: "open", frontend: "localRead" },
    Watch: { rights: "open", frontend: "own", stream: "server" },
  },
};

/** By path, "/package.Service/Method". */
export const METHODS: ReadonlyMap<string, MethodRow> = new Map(
  Object.entries(SERVICES).flatMap(([service, methods]) =>
    Object.entries(methods).map(([method, row]) => [`/${service}/${method}`, row] as const),
  ),
);

export function pathsWhere(has: (row: MethodRow, path: string) => boolean): ReadonlySet<string> {
  return new Set([...METHODS].filter(([path, row]) => has(row, path)).map(([path]) => path));
}

/** Returns whether only members make the call. */
export function isBetweenServers(path: string): boolean {
  return METHODS.get(path)?.peer !== undefined;
}
