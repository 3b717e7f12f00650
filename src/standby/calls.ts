/** The calls of etcd's API that are made to both sides. */
import type { Revision } from "../engine/kv/key-version.ts";
import { revisionOf, rpc, RPCS } from "../sdk/rpcs.ts";
import { LONG_CALL_MS, type Link } from "./link.ts";

export type Callee = Pick<Link, "call">;

export const STATUS_CALL = rpc("etcdserverpb.Maintenance", "Status");

/** Only root may call it, so it makes a link log in. */
export const USER_LIST = rpc("etcdserverpb.Auth", "UserList");

export const ALL_KEYS = { key: Buffer.of(0), range_end: Buffer.of(0) } as const;

/** A linearizable read. The member then has every acknowledged change, also of leases, users, members and alarms. */
export async function latestRevision(source: Callee): Promise<Revision> {
  return revisionOf(await source.call(RPCS.range, { key: ALL_KEYS.key, count_only: true }));
}

export async function countKeys(side: Callee, revision: Revision): Promise<number> {
  const request = { ...ALL_KEYS, revision, count_only: true, serializable: true };
  return Number((await side.call(RPCS.range, request, LONG_CALL_MS)).count);
}
