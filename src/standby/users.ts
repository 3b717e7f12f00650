/**
 * Copies users and roles. They have no watch events, and etcd writes every query about them to its log. So the agent
 * polls a mark, which consists of whether authentication is enabled and of the auth revision, if possible from etcd's
 * metrics. When the mark changes, it downloads a snapshot, because only that has the password hashes.
 *
 * Example: the stored mark is "true 7". The source revokes a permission, and then writes revision 500. Before copying
 * 500, the agent reads "true 8", so it copies the users first. If the budget allows no snapshot yet, it sets
 * `isAwaited` instead, and only root can read the standby's keys until the users arrive (rule Y7).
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
/** AuthStatus needs etcd 3.5 on all members. Those of etcd 3.4 panic when they apply it, and again at each restart. */
const AUTH_STATUS_MINOR = 5;
/** Before etcd 3.6, anybody may change users and roles behind a fence. */
const SAFE_FENCE_MINOR = 6;

/**
 * The auth revision of a source that has never had a user. No login is tried there, because etcd's alerts would count
 * the failure.
 */
const NEVER_CHANGED = 1;
/** A prefix that makes the stored mark differ from any mark of the source, so that the users are checked against a snapshot. */
const DOUBTED = "doubted ";

/** The minimum pause between checks of users through /metrics. etcd renders all its metrics for each request, in about 5 ms. */
const METRICS_REST_MS = 400;
/**
 * The minimum pause between checks of users that etcd writes to its log. The budget allows one entry a second, and
 * `keepUsers` uses half of that.
 */
const LOGGED_REST_MS = 2000;

export const FROZEN_USERS =
  "users or roles have changed while the source was fenced and checked no rights, so the standby keeps its own";

/**
 * Resolves to the mark of the source's users, a text such as "true 7" that changes with them, or to null if only a
 * snapshot can show a change. `mayLog` allows a query that adds a log entry even if the source has authentication
 * disabled. Rejects with SideError.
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

/** Resolves to whether the source is known to have a change of users that still has to be copied. */
export async function lacksUsers(connected: Looking): Promise<boolean> {
  const { mark, isFrozen } = connected.claim.notes.users;
  return !isFrozen && ((await usersMarkOf(connected, true)) ?? mark) !== mark;
}

/**
 * Forces the next check of users to use a snapshot. A source that was rolled back can reach the same auth revision with
 * other users, unless it has never had any.
 */
export function doubtUsers({ claim }: Connected): void {
  const { mark: usersMark } = claim.notes.users;
  if (usersMark !== `false ${NEVER_CHANGED}` && !usersMark.startsWith(DOUBTED))
    claim.note({ users: { mark: DOUBTED + usersMark } });
}

/**
 * Returns whether the source is an etcd that serves anonymous calls. Authentication is then disabled, so its users have
 * no effect.
 */
function isOpenToAll({ source, claim }: Connected): boolean {
  return !source.isRaftKv && source.isAnonymous && !claim.notes.users.mark.includes("true");
}

/** Returns the least time between two calls of `hasCurrentUsers`. */
export function usersCheckRestMs(connected: Connected): number {
  const { parts, source } = connected;
  if (source.isRaftKv || isOpenToAll(connected) || !parts.source.budget.isRationed) return 0;
  return source.hasMetrics ? METRICS_REST_MS : LOGGED_REST_MS;
}

/**
 * Resolves to true unless there is a sign that the source's users or permissions differ from the standby's. Rejects
 * with RaftKvError.
 */
export async function hasCurrentUsers(connected: Connected): Promise<boolean> {
  if (isOpenToAll(connected)) {
    // If authentication has been enabled, this read makes the connection log in, so that it is no longer anonymous.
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
  // If the auth revision was readable at the last copy, but is not now, assume that the users have changed.
  return isEnabled !== (await checksRights(claim.standby)) || (isEnabled && copiedMark !== "");
}

/**
 * Decides when to download a snapshot without a sign of changed users, if the source's auth revision cannot be read:
 * "quick" never does, "thorough" does if the source is known to have users, and "final" always does.
 */
export type Effort = "quick" | "thorough" | "final";

/**
 * Copies the users if they have changed. If the snapshot must wait, it records that the standby's users are stale
 * instead. Afterwards, the revisions received before this call may be copied. Calls must not overlap. Rejects with
 * RaftKvError.
 */
export async function copyUsers(connected: Connected, effort: Effort): Promise<void> {
  const { source, claim } = connected;
  if (claim.notes.users.isFrozen) return;
  const hadUsers = await hasUsers(claim.standby);
  const usersMark = await usersMarkOf(connected, hadUsers || effort === "final");
  const awaitsUsers =
    (usersMark === null && claim.notes.users.isAwaited) || (await showsChange(connected, usersMark));
  // Record stale users before the download, because the download may fail.
  if (awaitsUsers || claim.notes.users.isAwaited)
    await claim.save({ users: { isAwaited: awaitsUsers } }, { kind: "changed" });
  if (usersMark === claim.notes.users.mark) return;
  const isDue = awaitsUsers || effort === "final" || (hadUsers && effort === "thorough");
  if (usersMark === null && !isDue) return;
  if (usersMark !== null && claim.phase.name === "sealed") await claim.save({}, { kind: "changed" });
  // A standby without authentication cannot restrict reads to root, so no new keys are copied until it has the users.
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

/**
 * Copies the snapshot's users, unless they may have been changed without permission checks. `usersMark` must have been
 * read before the download, so that a change in between is detected later.
 */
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

/** Resolves to whether fencing this source would let unauthorized clients change its users. */
export async function fenceSuspendsRights(
  { parts, source }: Omit<Connected, "claim">,
  standby: Callee,
): Promise<boolean> {
  return (await hasUnsafeFence(parts.source, source)) && checksRights(standby);
}

/** Resolves to whether a member may run etcd before 3.6, which checks no permissions while it is fenced. */
export async function hasUnsafeFence(side: Side, source: Link): Promise<boolean> {
  return !source.isRaftKv && !(await hasOnlyMembersFrom(side, source, SAFE_FENCE_MINOR));
}

/** Resolves to whether the source may be fenced now, in a way that lets unauthorized clients change its users. */
export async function checksNoRights(connected: Connected): Promise<boolean> {
  const { source, claim } = connected;
  const mayBeFenced = isTakingOver(claim.phase) || (await alarmsOf(source)).length > 0;
  return mayBeFenced && claim.state.loads > 0 && fenceSuspendsRights(connected, claim.standby);
}

/**
 * Returns from a takeover to the phase "following". If the source's users have changed while its fence suspended
 * permission checks, the standby stops copying users.
 */
export async function endFence(connected: Connected): Promise<void> {
  const { claim } = connected;
  if (!isTakingOver(claim.phase)) return;
  await claim.save({}, { kind: "changed" });
  const isSuspect = (await fenceSuspendsRights(connected, claim.standby)) && !(await hasSameUsers(connected));
  await claim.save(isSuspect ? { users: { isFrozen: true } } : {}, { kind: "unfenced" });
}

/**
 * Resolves to whether the source's users are known to equal the standby's. It is false if that needs a snapshot, and
 * the budget allows none.
 */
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
