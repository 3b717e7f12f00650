/**
 * Copies users and roles. They have no events, and etcd writes every question about them to its log. So their revision is read from its metrics,
 * and only a snapshot has the hashes of their passwords.
 */
import { rpc } from "../client-core/rpcs.ts";
import { asksForLogin, latestRevision, USER_LIST, type Callee } from "./rpc/calls.ts";
import type { Link, Side } from "./rpc/link.ts";
import type { Connected, Looking } from "./claim.ts";
import { hasOnlyMembersFrom } from "./members.ts";
import { isTakingOver } from "./phase.ts";
import { snapshotWaitMs, SourceSnapshot } from "./snapshot.ts";
import { alarmsOf } from "./rpc/fence.ts";

const AUTH_STATUS = rpc("etcdserverpb.Auth", "AuthStatus");
/** Members of etcd 3.4 panic when they apply AuthStatus, and again at each restart. */
const AUTH_STATUS_MINOR = 5;
/** Before etcd 3.6, anybody may change users and roles behind a fence. */
const SAFE_FENCE_MINOR = 6;

/** The revision of a source that has never had a user. It gets no login, which etcd's alerts would count as a failed call. */
const NEVER_CHANGED = 1;
/** Before a mark that only a snapshot can confirm. */
const DOUBTED = "doubted ";

/** etcd renders all its metrics for each request, in about 5 ms. */
const METRICS_REST_MS = 400;
/** The budget has one log entry a second, and `keepUsers` takes every other one. */
const LOGGED_REST_MS = 2000;

export const FROZEN_USERS =
  "users or roles have changed while the source was fenced and checked no rights, so the standby keeps its own";

/**
 * Resolves to a text that changes with the users and roles; to null if only a snapshot would tell.
 * `mayLog`: whether the question is worth an entry in the log of a source without authentication. Rejects with SideError.
 */
export async function usersMarkOf(connected: Looking, mayLog: boolean = false): Promise<string | null> {
  const { parts, source, claim } = connected;
  const revision = source.isRaftKv ? null : await source.metric("etcd_debugging_auth_revision");
  if (revision !== null) {
    // Disabling authentication changes the revision, but enabling it does not.
    const isEnabled =
      claim.notes.users.mark.endsWith(`true ${revision}`) ||
      (revision > NEVER_CHANGED && (await asksForLogin(source)));
    return `${isEnabled} ${revision}`;
  }
  if (!source.isRaftKv) {
    if (!mayLog && !(await asksForLogin(source))) return null;
    if (!(await hasOnlyMembersFrom(parts.source, source, AUTH_STATUS_MINOR))) return null;
  }
  const { enabled, authRevision } = await source.call(AUTH_STATUS, {});
  return `${enabled} ${authRevision}`;
}

/** Resolves to whether the source is known to have users that the standby is still to get. */
export async function lacksUsers(connected: Looking): Promise<boolean> {
  const { mark, isFrozen } = connected.claim.notes.users;
  return !isFrozen && ((await usersMarkOf(connected, true)) ?? mark) !== mark;
}

/** A source that was rolled back can reach the same mark with other users, unless it has never had any. */
export function doubtUsers({ claim }: Connected): void {
  const { mark: usersMark } = claim.notes.users;
  if (usersMark !== `false ${NEVER_CHANGED}` && !usersMark.startsWith(DOUBTED))
    claim.note({ users: { mark: DOUBTED + usersMark } });
}

/** etcd serves anonymous reads only without authentication, and then its users do not count. */
function isOpenToAll({ source, claim }: Connected): boolean {
  return !source.isRaftKv && source.isAnonymous && !claim.notes.users.mark.includes("true");
}

/** Returns the least time between two calls of `hasCurrentUsers`. */
export function usersCheckRestMs(connected: Connected): number {
  const { parts, source } = connected;
  if (source.isRaftKv || isOpenToAll(connected) || !parts.source.budget.isRationed) return 0;
  return source.hasMetrics ? METRICS_REST_MS : LOGGED_REST_MS;
}

/** Resolves to whether nothing shows that the source grants other rights than the standby. Rejects with RaftKvError. */
export async function hasCurrentUsers(connected: Connected): Promise<boolean> {
  if (isOpenToAll(connected)) {
    // The link logs in if this read is refused.
    await latestRevision(connected.source);
    if (connected.source.isAnonymous) return true;
  }
  if (connected.claim.notes.users.isAwaited || connected.claim.notes.users.isFrozen) return false;
  const mark = await usersMarkOf(connected);
  return !(await showsChange(connected, mark));
}

async function showsChange({ source, claim }: Connected, mark: string | null): Promise<boolean> {
  const copiedMark = claim.notes.users.mark.replace(DOUBTED, "");
  if (mark !== null) return mark !== copiedMark;
  const isEnabled = await asksForLogin(source);
  // A mark that can no longer be read may hide a change.
  return isEnabled !== (await checksRights(claim.standby)) || (isEnabled && copiedMark !== "");
}

/** If the source has no mark, "thorough" takes a snapshot of a source that is known to have users, and "final" of any. */
export type Effort = "quick" | "thorough" | "final";

/**
 * Copies the users if they have changed, or else saves that the standby awaits them. Afterwards, it may get the revisions that had arrived
 * before (Y7). One caller at a time. Rejects with RaftKvError.
 */
export async function copyUsers(connected: Connected, effort: Effort): Promise<void> {
  const { source, claim } = connected;
  if (claim.notes.users.isFrozen) return;
  const hadUsers = await hasUsers(claim.standby);
  const usersMark = await usersMarkOf(connected, hadUsers || effort === "final");
  const awaitsUsers =
    (usersMark === null && claim.notes.users.isAwaited) || (await showsChange(connected, usersMark));
  // First, because the download may fail.
  if (awaitsUsers || claim.notes.users.isAwaited)
    await claim.save({ users: { isAwaited: awaitsUsers } }, { kind: "changed" });
  if (usersMark === claim.notes.users.mark) return;
  const isDue = awaitsUsers || effort === "final" || (hadUsers && effort === "thorough");
  if (usersMark === null && !isDue) return;
  if (usersMark !== null && claim.phase.name === "sealed") await claim.save({}, { kind: "changed" });
  // A standby without authentication cannot tell root from other clients, so its keys wait instead.
  const holdsKeys =
    awaitsUsers &&
    !(await checksRights(claim.standby)) &&
    (usersMark?.startsWith("true") ?? (await asksForLogin(source)));
  const waitMs = await snapshotWaitMs(connected, holdsKeys ? "keys" : "users");
  if (waitMs <= 0) {
    await using snapshot = await SourceSnapshot.download(connected);
    await copyUsersFrom(connected, snapshot, usersMark ?? "");
    connected.parts.source.budget.snapshotUsed();
  } else if (holdsKeys) {
    const wait = `the snapshot with its users, which comes in ${Math.ceil(waitMs / 1000)} s`;
    throw source.failure(`it has enabled authentication, so new keys wait for ${wait}`);
  }
}

/** Resolves to whether authentication is enabled. */
export async function checksRights(standby: Callee): Promise<boolean> {
  return (await standby.call(AUTH_STATUS, {})).enabled;
}

/** `usersMark` was read before the snapshot. */
export async function copyUsersFrom(
  connected: Connected,
  snapshot: SourceSnapshot,
  usersMark: string,
): Promise<void> {
  const { parts, claim } = connected;
  const { users, usersDigest } = await snapshot.users();
  if (usersDigest === claim.notes.users.digest) {
    await claim.save({ users: { mark: usersMark, isAwaited: false } });
  } else if (claim.notes.users.isFrozen || (await checksNoRights(connected))) {
    await claim.save({ users: { isFrozen: true } });
    parts.log.warn(FROZEN_USERS);
  } else {
    await claim.step({ users }, { users: { mark: usersMark, digest: usersDigest, isAwaited: false } });
    parts.log.info("the users and roles of the source are copied");
  }
}

/** Resolves to whether a fence lets callers change users who otherwise may not. */
export async function fenceSuspendsRights(
  { parts, source }: Omit<Connected, "claim">,
  standby: Callee,
): Promise<boolean> {
  return (await hasUnsafeFence(parts.source, source)) && checksRights(standby);
}

/** Resolves to whether a member may be so old that it checks no rights behind a fence. */
export async function hasUnsafeFence(side: Side, source: Link): Promise<boolean> {
  return !source.isRaftKv && !(await hasOnlyMembersFrom(side, source, SAFE_FENCE_MINOR));
}

/** Resolves to whether such a fence may stand now. */
export async function checksNoRights(connected: Connected): Promise<boolean> {
  const { source, claim } = connected;
  const mayBeFenced = isTakingOver(claim.phase) || (await alarmsOf(source)).length > 0;
  return mayBeFenced && claim.state.loads > 0 && fenceSuspendsRights(connected, claim.standby);
}

/** Leaves the phases of a takeover. Users that have changed until now may have done so behind the fence. */
export async function endFence(connected: Connected): Promise<void> {
  const { claim } = connected;
  if (!isTakingOver(claim.phase)) return;
  await claim.save({}, { kind: "changed" });
  const isSuspect = (await fenceSuspendsRights(connected, claim.standby)) && !(await hasSameUsers(connected));
  await claim.save(isSuspect ? { users: { isFrozen: true } } : {}, { kind: "unfenced" });
}

/** Resolves to false also if only a snapshot would tell, and the budget has none. */
async function hasSameUsers(connected: Connected): Promise<boolean> {
  const { mark: usersMark, digest: usersDigest } = connected.claim.notes.users;
  const mark = await usersMarkOf(connected, true);
  if (mark !== null && usersMark !== "") return mark === usersMark;
  if ((await snapshotWaitMs(connected, "users")) > 0) return false;
  await using snapshot = await SourceSnapshot.download(connected);
  connected.parts.source.budget.snapshotUsed();
  return (await snapshot.users()).usersDigest === usersDigest;
}

export async function hasUsers(side: Callee): Promise<boolean> {
  return (await side.call(USER_LIST, {})).users.length > 0;
}
