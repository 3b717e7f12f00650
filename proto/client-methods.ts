/**
 * The methods that the TypeScript client calls. `make generate` writes them and their messages to client-schema.ts, so that a
 * change of any other message leaves the committed bundle of the client alone.
 */
export const CLIENT_METHODS = {
  "etcdserverpb.KV": ["Range", "Put", "Txn"],
  "etcdserverpb.Watch": ["Watch"],
  "etcdserverpb.Lease": ["LeaseGrant", "LeaseRevoke", "LeaseKeepAlive", "LeaseTimeToLive"],
  "etcdserverpb.Cluster": ["MemberList"],
  "etcdserverpb.Maintenance": ["Status"],
  "etcdserverpb.Auth": ["Authenticate"],
  "raft.FrontEnd": ["WhoAmI"],
  "raft.History": ["Changes"],
} as const;
