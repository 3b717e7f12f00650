/**
 * Copies users and roles. They cannot be watched, and listing them is costly, because each query adds an entry to
 * etcd's Raft log. So the agent polls only the source's auth status, if possible through etcd's metrics. The status
 * "true 7" means that authentication is enabled, and the auth revision is 7. When the status changes, the agent
 * downloads a snapshot, because only a snapshot has the password hashes.
 *
 * Example: the users were last copied at "true 7". The source revokes a permission, and then writes revision 500.
 * Before the agent copies revision 500, it reads the status "true 8", so it copies the users first.
 *
 * Snapshot downloads are rate-limited (rpc/budget.ts). If the download must wait, the agent marks the standby's users
 * as stale (`isCopyPending`). Until the new users arrive, only root can read the standby's keys (rule Y7).
 */
import { typedRpc } from "../client/commands/typed-rpc.ts";
import { parseAuthStateJson } from "../engine/kv/standby/users.ts";
import type { StandbyState } from "../net/wire/wire.ts";
import { probeAuthEnabled, fetchLatestRevision, USER_LIST_RPC, type UnaryRpcClient } from "./rpc/calls.ts";
import type { ClusterLink, ClusterLinkOptions } from "./rpc/link.ts";
import type { StandbySyncContext, ReadOnlyStandbySyncContext } from "./claim.ts";
import { allMembersHaveMinVersion } from "./members.ts";
import { isTakingOver } from "./phase.ts";
import { timeUntilSnapshotAllowedMs, SourceSnapshot } from "./snapshot.ts";
import { fetchMemberIdsOfCorruptAlarms } from "./rpc/fence.ts";

const AUTH_STATUS_RPC = typedRpc("etcdserverpb.Auth", "AuthStatus");
/**
 * AuthStatus may be called only if all members run etcd 3.5 or later. The call goes through the Raft log, and an etcd
 * 3.4 member panics when it applies the entry, and again at each restart.
 */
const MIN_ETCD_MINOR_FOR_AUTH_STATUS = 5;
/**
 * The fence blocks writes to keys, but not changes to users and roles. Before version 3.6, a fenced etcd also skips
 * permission checks, so anybody can make those changes.
 */
const MIN_ETCD_MINOR_FOR_SAFE_FENCE = 6;

/**
 * The auth revision of a source that has never had a user, and so cannot have authentication enabled. At this revision
 * the agent skips `probeAuthEnabled`. That probe attempts a login that always fails, and etcd's alerts count failed
 * requests.
 */
const INITIAL_AUTH_REVISION = 1;
/**
 * Prepended to the stored `authStatusText`, so that it cannot equal the source's. The mismatch makes the agent download
 * a snapshot, and compare the snapshot's users with the standby's.
 */
const PREFIX_INVALIDATING_AUTH_STATUS_TEXT = "doubted ";

/**
 * The minimum pause between two reads of the auth revision from etcd's /metrics, by which the agent detects changed
 * users. Each read makes etcd render all its metrics, which takes about 5 ms.
 */
const MIN_METRICS_POLL_INTERVAL_MS = 400;
/**
 * The minimum pause between two reads of the auth revision with AuthStatus, the fallback when /metrics is unavailable.
 * Each call adds an entry to etcd's Raft log, and the agent limits itself to one entry a second. These reads get half
 * of that rate. The separate polls of `copyUsersPeriodically` use the other half.
 */
const MIN_AUTH_STATUS_POLL_INTERVAL_MS = 2000;

export const OWN_LOGIN_MESSAGE =
  "The standby keeps its own users while the source needs no login. Its clients must log in, also after a takeover.";

export const USERS_NOT_COPIED_MESSAGE =
  "users or roles have changed while the source was fenced and checked no rights, so the standby keeps its own";

/**
 * Resolves to a text such as "true 7": whether the source has authentication enabled, and its auth revision. Resolves
 * to null if the auth revision cannot be read. Rejects with ClusterCallError.
 *
 * For etcd, the auth revision is read from the /metrics endpoint if possible. The fallback is AuthStatus. That call
 * adds an entry to etcd's log, so it is made only if authentication is enabled or `mayLog` is true.
 */
export async function fetchAuthStatusText(
  context: ReadOnlyStandbySyncContext,
  mayLog: boolean = false,
): Promise<string | null> {
  const { dependencies, source, writer } = context;
  const revision = source.isRaftKv ? null : await source.fetchMetric("etcd_debugging_auth_revision");
  if (revision !== null) {
    // etcd increments its auth revision on AuthDisable, but not on AuthEnable. So if the notes say "true 7" and the
    // revision is still 7, authentication is still on. If they say "false 7", only a probe can tell.
    const isEnabled =
      writer.notes.users.authStatusText.endsWith(`true ${revision}`) ||
      (revision > INITIAL_AUTH_REVISION && (await probeAuthEnabled(source)));
    return `${isEnabled} ${revision}`;
  }
  if (!source.isRaftKv) {
    if (!mayLog && !(await probeAuthEnabled(source))) return null;
    if (!(await allMembersHaveMinVersion(dependencies.source, source, MIN_ETCD_MINOR_FOR_AUTH_STATUS)))
      return null;
  }
  const { enabled, authRevision } = await source.call(AUTH_STATUS_RPC, {});
  return `${enabled} ${authRevision}`;
}

/** Resolves to whether the source is known to have a change of users that still has to be copied. */
export async function hasUncopiedUserChanges(context: ReadOnlyStandbySyncContext): Promise<boolean> {
  const { authStatusText, isCopyingDisabled } = context.writer.notes.users;
  return (
    !isCopyingDisabled && ((await fetchAuthStatusText(context, true)) ?? authStatusText) !== authStatusText
  );
}

/**
 * Makes the next `copyUsers` download a snapshot and compare its users, even if the auth revision is unchanged. A
 * source that was rolled back can reach the same auth revision with different users. Does nothing if the source has
 * never had a user.
 */
export function forceRecheckOfUsers({ writer }: StandbySyncContext): void {
  const { authStatusText: usersMark } = writer.notes.users;
  if (
    usersMark !== `false ${INITIAL_AUTH_REVISION}` &&
    !usersMark.startsWith(PREFIX_INVALIDATING_AUTH_STATUS_TEXT)
  )
    writer.updateNotes({ users: { authStatusText: PREFIX_INVALIDATING_AUTH_STATUS_TEXT + usersMark } });
}

/**
 * Returns whether the source is an etcd whose authentication is off, so that its users have no effect. Two signs must
 * agree: the source serves the agent's anonymous calls, and the stored auth status does not say that authentication is
 * on.
 */
function sourceIsEtcdWithAuthDisabled({ source, writer }: StandbySyncContext): boolean {
  return !source.isRaftKv && source.isAnonymous && !writer.notes.users.authStatusText.includes("true");
}

/** Returns the least time between two calls of `usersSeemUpToDate`. */
export function minPauseBetweenUserChecksMs(context: StandbySyncContext): number {
  const { dependencies, source } = context;
  if (
    source.isRaftKv ||
    sourceIsEtcdWithAuthDisabled(context) ||
    !dependencies.source.budget.throttlesAllCalls
  )
    return 0;
  return source.didLastMetricFetchSucceed ? MIN_METRICS_POLL_INTERVAL_MS : MIN_AUTH_STATUS_POLL_INTERVAL_MS;
}

/**
 * Resolves to true unless there is a sign that the source's users or permissions differ from the standby's. Rejects
 * with RaftKvError.
 */
export async function usersSeemUpToDate(context: StandbySyncContext): Promise<boolean> {
  if (sourceIsEtcdWithAuthDisabled(context)) {
    // Authentication may have been enabled since the last call to the source. If so, this read makes the connection log
    // in, and `isAnonymous` becomes false.
    await fetchLatestRevision(context.source);
    if (context.source.isAnonymous) return true;
  }
  if (context.writer.notes.users.isCopyPending || context.writer.notes.users.isCopyingDisabled) return false;
  const mark = await fetchAuthStatusText(context);
  return !(await haveUsersChanged(context, mark));
}

async function haveUsersChanged(
  { source, writer }: StandbySyncContext,
  mark: string | null,
): Promise<boolean> {
  const copiedMark = writer.notes.users.authStatusText.replace(PREFIX_INVALIDATING_AUTH_STATUS_TEXT, "");
  if (mark !== null) return mark !== copiedMark;
  const isEnabled = await probeAuthEnabled(source);
  if (!isEnabled && hasOwnLogin(writer.state)) return false;
  // The auth revision cannot be read now, so a change cannot be ruled out. Assume a change if authentication is enabled
  // and the last copy did record an auth revision (`copiedMark`).
  return isEnabled !== (await hasAuthEnabled(writer.standby)) || (isEnabled && copiedMark !== "");
}

/**
 * When to download a snapshot just to look for changed users. Applies only if the source's auth revision cannot be
 * read.
 * - "quick": never.
 * - "thorough": if the source is known to have users.
 * - "final": always.
 */
export type UserChangeDetectionEffort = "quick" | "thorough" | "final";

/**
 * Copies the source's users if they have changed. This needs a snapshot, because only a snapshot has the password
 * hashes. If the rate limiter allows no snapshot yet, marks the standby's users as stale instead. While they are stale,
 * only root may read keys.
 *
 * Either way, a permission that was revoked before this call no longer works at the standby. The revisions that the
 * caller received before this call are therefore safe to copy. Calls must not overlap. Rejects with RaftKvError.
 */
export async function copyUsers(
  context: StandbySyncContext,
  depth: UserChangeDetectionEffort,
): Promise<void> {
  const { source, writer } = context;
  if (writer.notes.users.isCopyingDisabled) return;
  const hadUsers = await hasUsers(writer.standby);
  const usersMark = await fetchAuthStatusText(context, hadUsers || depth === "final");
  const awaitsUsers =
    (usersMark === null && writer.notes.users.isCopyPending) || (await haveUsersChanged(context, usersMark));
  // The snapshot download below may fail, so first record whether the standby's users are stale.
  if (awaitsUsers || writer.notes.users.isCopyPending)
    await writer.saveNotes({ users: { isCopyPending: awaitsUsers } }, { kind: "changed" });
  if (usersMark === writer.notes.users.authStatusText) return;
  const isDue = awaitsUsers || depth === "final" || (hadUsers && depth === "thorough");
  if (usersMark === null && !isDue) return;
  if (usersMark !== null && writer.phase.name === "sealed") await writer.saveNotes({}, { kind: "changed" });
  // While its users are stale, a standby normally lets only root read. But if the source has just enabled
  // authentication, the standby still has it disabled, and would let anybody read. In that case, copy no new keys until
  // the users have been copied.
  const holdsKeys =
    awaitsUsers &&
    !(await hasAuthEnabled(writer.standby)) &&
    (usersMark?.startsWith("true") ?? (await probeAuthEnabled(source)));
  const waitMs = await timeUntilSnapshotAllowedMs(context, holdsKeys ? "keys" : "users");
  if (waitMs <= 0) {
    await using snapshot = await SourceSnapshot.download(context);
    await copyUsersFromSnapshot(context, snapshot, usersMark ?? "");
    context.dependencies.source.budget.resetSnapshotBackoff();
  } else if (holdsKeys) {
    const wait = `the snapshot with its users, which comes in ${Math.ceil(waitMs / 1000)} s`;
    throw source.unavailableError(`it has enabled authentication, so new keys wait for ${wait}`);
  }
}

/** Returns whether the standby keeps its users and its authentication while the source needs no login (rule Y8). */
export function hasOwnLogin({ notes }: StandbyState): boolean {
  return notes?.hasOwnLogin === true;
}

export async function hasAuthEnabled(standby: UnaryRpcClient): Promise<boolean> {
  return (await standby.call(AUTH_STATUS_RPC, {})).enabled;
}

/**
 * Copies the snapshot's users, unless an unauthorized client could have changed them. That is possible if the source is
 * fenced and runs etcd 3.5 or older, which skips permission checks while fenced.
 *
 * `usersMark` is the result of `fetchAuthStatusText`, and is stored with the users. The caller must fetch it before
 * downloading the snapshot. That way, any change that the snapshot misses also makes `usersMark` outdated, so the next
 * `copyUsers` detects the change.
 */
export async function copyUsersFromSnapshot(
  context: StandbySyncContext,
  snapshot: SourceSnapshot,
  usersMark: string,
): Promise<void> {
  const { dependencies, writer } = context;
  const { users, usersDigest } = await snapshot.readEncodedUsers();
  if (usersDigest === writer.notes.users.usersAndRolesDigest) {
    await writer.saveNotes({ users: { authStatusText: usersMark, isCopyPending: false } });
  } else if (writer.notes.users.isCopyingDisabled || (await sourceMightBeFencedAndSkippingAuth(context))) {
    await writer.saveNotes({ users: { isCopyingDisabled: true } });
    dependencies.log.warn(USERS_NOT_COPIED_MESSAGE);
  } else {
    await writer.write(
      { users },
      {
        users: { authStatusText: usersMark, usersAndRolesDigest: usersDigest, isCopyPending: false },
      },
    );
    const isKept = hasOwnLogin(writer.state) && parseAuthStateJson(users)?.isEnabled === false;
    dependencies.log.info(isKept ? OWN_LOGIN_MESSAGE : "the users and roles of the source are copied");
  }
}

/**
 * etcd before 3.6 checks no permissions while it is fenced, so any client could change its users. Resolves to whether
 * this source may be affected.
 */
export async function couldFenceDisablePermissionChecks(
  { dependencies, source }: Omit<StandbySyncContext, "writer">,
  standby: UnaryRpcClient,
): Promise<boolean> {
  return (await sourceMightSkipAuthWhenFenced(dependencies.source, source)) && hasAuthEnabled(standby);
}

/**
 * Before version 3.6, a fenced etcd checks no permissions. Resolves to false only if the source is RaftKV, or if all
 * its members are known to run etcd 3.6 or later.
 */
export async function sourceMightSkipAuthWhenFenced(
  cluster: ClusterLinkOptions,
  source: ClusterLink,
): Promise<boolean> {
  return (
    !source.isRaftKv && !(await allMembersHaveMinVersion(cluster, source, MIN_ETCD_MINOR_FOR_SAFE_FENCE))
  );
}

/** Resolves to true if the source is possibly fenced now, and a fence would let unauthorized clients change its users. */
export async function sourceMightBeFencedAndSkippingAuth(context: StandbySyncContext): Promise<boolean> {
  const { source, writer } = context;
  const mayBeFenced = isTakingOver(writer.phase) || (await fetchMemberIdsOfCorruptAlarms(source)).length > 0;
  return mayBeFenced && writer.state.loads > 0 && couldFenceDisablePermissionChecks(context, writer.standby);
}

/**
 * Abandons an unfinished takeover, and returns to the phase "following". Before version 3.6, a fenced etcd checks no
 * permissions, so anybody could have changed the source's users. If that risk applies, the standby stops copying users,
 * unless they are proven to be unchanged.
 */
export async function abandonUnfinishedTakeover(context: StandbySyncContext): Promise<void> {
  const { writer } = context;
  if (!isTakingOver(writer.phase)) return;
  await writer.saveNotes({}, { kind: "changed" });
  const isSuspect =
    (await couldFenceDisablePermissionChecks(context, writer.standby)) &&
    !(await areUsersProvenEqual(context));
  await writer.saveNotes(isSuspect ? { users: { isCopyingDisabled: true } } : {}, { kind: "unfenced" });
}

/**
 * Resolves to whether the source's users are known to equal the standby's. Resolves to false if the check needs a
 * snapshot, and the rate limiter allows none now.
 */
async function areUsersProvenEqual(context: StandbySyncContext): Promise<boolean> {
  const { authStatusText: usersMark, usersAndRolesDigest: usersDigest } = context.writer.notes.users;
  const mark = await fetchAuthStatusText(context, true);
  if (mark !== null && usersMark !== "") return mark === usersMark;
  if ((await timeUntilSnapshotAllowedMs(context, "users")) > 0) return false;
  await using snapshot = await SourceSnapshot.download(context);
  context.dependencies.source.budget.resetSnapshotBackoff();
  return (await snapshot.readEncodedUsers()).usersDigest === usersDigest;
}

export async function hasUsers(cluster: UnaryRpcClient): Promise<boolean> {
  return (await cluster.call(USER_LIST_RPC, {})).users.length > 0;
}
