/** Copies users and roles. They have no events, so the source is asked whether they have changed. */
import { createHash } from "node:crypto";
import { rpc, RPCS } from "../sdk/rpcs.ts";
import type { Claim } from "./claim.ts";
import { hasText, isUnimplemented, type Link } from "./link.ts";
import type { FollowParts } from "./parts.ts";
import { SourceSnapshot } from "./snapshot.ts";
import { USER_LIST } from "./calls.ts";

const USER_GET = rpc("etcdserverpb.Auth", "UserGet");
const ROLE_LIST = rpc("etcdserverpb.Auth", "RoleList");
const ROLE_GET = rpc("etcdserverpb.Auth", "RoleGet");
const AUTH_STATUS = rpc("etcdserverpb.Auth", "AuthStatus");

const WITHOUT_PASSWORDS = "without passwords ";

/** Returns whether a password can change while the mark stays. */
export function hidesPasswords(usersMark: string): boolean {
  return usersMark.startsWith(WITHOUT_PASSWORDS);
}

/** Resolves to a text that changes with the users and roles. Rejects with SideError. */
export async function usersMarkOf(source: Link): Promise<string> {
  try {
    const { enabled, authRevision } = await source.call(AUTH_STATUS, {});
    return `${enabled} ${authRevision}`;
  } catch (error) {
    if (!isUnimplemented(error)) throw error;
    return listedMarkOf(source).catch((cause: unknown) => {
      const isGone = hasText(cause, "user name not found") || hasText(cause, "role name not found");
      throw isGone ? source.failure("its users have changed while they were listed") : cause;
    });
  }
}

/** etcd 3.4 has no AuthStatus. */
async function listedMarkOf(source: Link): Promise<string> {
  const hash = createHash("sha256");
  const { users } = await source.call(USER_LIST, {});
  for (const name of users)
    hash.update(JSON.stringify([name, (await source.call(USER_GET, { name })).roles]));
  for (const role of (await source.call(ROLE_LIST, {})).roles)
    hash.update(JSON.stringify({ role, permissions: (await source.call(ROLE_GET, { role })).perm }));
  if (users.length === 0) return hash.digest("base64");
  // Only the answer to a login tells whether authentication is enabled.
  const answer = await source.callOnce(RPCS.authenticate, {}).catch((error: unknown) => error);
  const isEnabled = hasText(answer, "authentication failed, invalid user ID or password");
  if (!isEnabled && !hasText(answer, "authentication is not enabled")) throw answer;
  return `${WITHOUT_PASSWORDS}${isEnabled} ${hash.digest("base64")}`;
}

/** `isThorough`: also where only a snapshot shows whether a password has changed. Rejects with RaftKvError. */
export async function copyUsers(
  parts: FollowParts,
  source: Link,
  claim: Claim,
  isThorough: boolean,
): Promise<void> {
  const usersMark = await usersMarkOf(source);
  const hasChanged = usersMark !== claim.notes.usersMark;
  if (!hasChanged && !(isThorough && hidesPasswords(usersMark))) return;
  await copyFromSnapshot(parts, source, claim, usersMark);
}

/** As `copyUsers`, without trust in the mark: a source that was rolled back can reach it again with other users. */
export async function proveUsers(parts: FollowParts, source: Link, claim: Claim): Promise<void> {
  const [{ users }, { roles }] = [await source.call(USER_LIST, {}), await source.call(ROLE_LIST, {})];
  const hasAny = users.length + roles.length + (await claim.standby.call(USER_LIST, {})).users.length > 0;
  await (hasAny
    ? copyFromSnapshot(parts, source, claim, await usersMarkOf(source))
    : copyUsers(parts, source, claim, false));
}

async function copyFromSnapshot(
  parts: FollowParts,
  source: Link,
  claim: Claim,
  usersMark: string,
): Promise<void> {
  // First, because the download may fail.
  if (usersMark !== claim.notes.usersMark) await claim.save({ sealedMs: 0 });
  await using snapshot = await SourceSnapshot.download(source, parts);
  const { users, usersDigest } = await snapshot.users(parts);
  if (usersDigest === claim.notes.usersDigest) return claim.save({ usersMark });
  await claim.step({ users }, { usersMark, usersDigest });
  parts.log.info("the users and roles of the source are copied");
}

/** Without any key, only the users show that a source was wiped. */
export async function hasLostOnlyUsers(source: Link, { standby, state }: Claim): Promise<boolean> {
  if (state.revision > 1 || (await source.call(USER_LIST, {})).users.length > 0) return false;
  return (await standby.call(USER_LIST, {})).users.length > 0;
}
