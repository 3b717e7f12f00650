/** Helpers for the calls of etcd's API that go to both the source and the standby. */
import { RaftKvError } from "../../base/errors.ts";
import { isNamed } from "../../client-core/meaning.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { revisionOf, rpc, RPCS } from "../../client-core/rpcs.ts";
import { LONG_CALL_MS, type Link } from "./link.ts";

export type Callee = Pick<Link, "call">;

export const STATUS_CALL = rpc("etcdserverpb.Maintenance", "Status");

/** Only root may call UserList, so calling it forces a login. etcd writes the call to its log. */
export const USER_LIST = rpc("etcdserverpb.Auth", "UserList");

export const ALL_KEYS = { key: Buffer.of(0), range_end: Buffer.of(0) } as const;

/** RaftKV's rate limits exempt reads of a missing key that ends in "health". */
const UNLIMITED_KEY = Buffer.from("raftkv-follow/health");

/**
 * Resolves to the current revision by a linearizable read. Afterwards, the member has applied every acknowledged
 * change, including those of leases, users, members and alarms.
 */
export async function latestRevision(source: Callee): Promise<Revision> {
  return revisionOf(await source.call(RPCS.range, { key: UNLIMITED_KEY, count_only: true }));
}

export async function countKeys(side: Callee, revision: Revision): Promise<number> {
  const request = { ...ALL_KEYS, revision, count_only: true, serializable: true };
  return Number((await side.call(RPCS.range, request, LONG_CALL_MS)).count);
}

/** Resolves to whether authentication is enabled. It tries an empty login, because a failed login adds no entry to etcd's log. */
export async function asksForLogin(source: Link): Promise<boolean> {
  const answer = await source.callOnce(RPCS.authenticate, {}).catch((error: unknown) => error);
  if (isNamed(answer, "authOff")) return false;
  if (isNamed(answer, "wrongPassword")) return true;
  throw answer;
}

/** Logs in if that is needed. Rejects with SideError without the rights of root. */
export async function requireRoot(source: Link): Promise<void> {
  if (source.isRaftKv || (await asksForLogin(source))) await source.call(USER_LIST, {});
}

/** Parses an etcd version such as "3.5.18". The major version is assumed to be 3. */
export function versionOf(text: string): { readonly minor: number; readonly patch: number } {
  const [, minor = 0, patch = 0] = text.split(".").map((part) => Number.parseInt(part));
  return { minor, patch };
}

export function refusal(why: string): RaftKvError {
  return new RaftKvError("failedPrecondition", why);
}
