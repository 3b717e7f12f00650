/** Keeps the password of NAME:PASSWORD, which etcdctl accepts in some places, out of names, logs and messages. */
import { RaftKvError } from "../../../base/errors.ts";
import type { EtcdClient } from "../../../client/commands/etcd-client.ts";

/** Returns the name without what follows a colon. */
export function withoutPossiblePassword(name: string): string {
  return name.replace(/:.*/s, ":...");
}

/**
 * Rejects with RaftKvError if the name has a colon and no user has it. Call this before a change of that user, because
 * even a change that fails is written to the Raft log.
 */
export async function requireUserIfNameHasColon(etcd: EtcdClient, name: string): Promise<void> {
  if (name.includes(":") && !(await etcd.call("Auth/UserList", {})).users.includes(name))
    throw noSuchUser(name);
}

/** Rejects with RaftKvError if the name is no user's, but the part before its colon is. */
export async function refuseUserWithPassword(etcd: EtcdClient, name: string): Promise<void> {
  if (!name.includes(":")) return;
  const { users } = await etcd.call("Auth/UserList", {});
  if (!users.includes(name) && users.includes(name.slice(0, name.indexOf(":")))) throw noSuchUser(name);
}

function noSuchUser(name: string): RaftKvError {
  const what = `user name not found: ${withoutPossiblePassword(name)}`;
  return new RaftKvError("failedPrecondition", `${what}. Give only the name, without a password`);
}
