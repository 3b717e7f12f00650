/** Helpers for the calls of etcd's API that go to both the source and the standby. */
import { RaftKvError } from "../../base/errors.ts";
import { hasErrorName } from "../../client/core/classify.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { typedRpc } from "../../client/commands/typed-rpc.ts";
import { responseRevision, RPCS } from "../../client/core/rpcs.ts";
import { BULK_DATA_CALL_TIMEOUT_MS, type ClusterLink } from "./link.ts";

export type UnaryRpcClient = Pick<ClusterLink, "call">;

export const STATUS_RPC = typedRpc("etcdserverpb.Maintenance", "Status");

/**
 * Only root may call UserList. An anonymous call is refused, which makes the client log in. Each call adds an entry to
 * etcd's Raft log.
 */
export const USER_LIST_RPC = typedRpc("etcdserverpb.Auth", "UserList");

export const ALL_KEYS_REQUEST = { key: Buffer.of(0), range_end: Buffer.of(0) } as const;

/** A key that can be read without throttling: RaftKV's rate limits exempt reads of a missing key that ends in "health". */
const RATE_EXEMPT_KEY = Buffer.from("raftkv-follow/health");

/**
 * Resolves to the current revision by a linearizable read. Afterwards, the member has applied every acknowledged
 * change, including those of leases, users, members and alarms.
 */
export async function fetchLatestRevision(source: UnaryRpcClient): Promise<Revision> {
  return responseRevision(await source.call(RPCS.range, { key: RATE_EXEMPT_KEY, count_only: true }));
}

export async function countKeysAtRevision(cluster: UnaryRpcClient, revision: Revision): Promise<number> {
  const request = { ...ALL_KEYS_REQUEST, revision, count_only: true, serializable: true };
  return Number((await cluster.call(RPCS.range, request, BULK_DATA_CALL_TIMEOUT_MS)).count);
}

/**
 * Resolves to whether authentication is enabled. It tries to log in with an empty name and password. The error says
 * either that authentication is off, or that the password is wrong. Unlike AuthStatus, this failed login adds no entry
 * to etcd's Raft log.
 */
export async function probeAuthEnabled(source: ClusterLink): Promise<boolean> {
  const answer = await source.callWithoutLoginRetry(RPCS.authenticate, {}).catch((error: unknown) => error);
  if (hasErrorName(answer, "authOff")) return false;
  if (hasErrorName(answer, "wrongPassword")) return true;
  throw answer;
}

/** Checks that the client has root's permissions, logging in if necessary. Rejects with ClusterCallError if it does not. */
export async function requireRootPermissions(source: ClusterLink): Promise<void> {
  if (source.isRaftKv || (await probeAuthEnabled(source))) await source.call(USER_LIST_RPC, {});
}

/** Parses an etcd version such as "3.5.18". The major version is assumed to be 3. */
export function parseEtcdVersion(text: string): { readonly minor: number; readonly patch: number } {
  const [, minor = 0, patch = 0] = text.split(".").map((part) => Number.parseInt(part));
  return { minor, patch };
}

export function standbyPreconditionError(why: string): RaftKvError {
  return new RaftKvError("failedPrecondition", why);
}
