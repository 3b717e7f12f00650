/**
 * Copies users and roles. They cannot be watched, and polling them is costly, because etcd writes every such query to
 * its log. So the agent polls only the source's auth version, if possible through etcd's metrics. The auth version is a
 * text such as "true 7": whether authentication is enabled, and the auth revision. When it changes, the agent downloads
 * a snapshot, because only a snapshot has the password hashes.
 *
 * Example: the stored auth version is "true 7". The source revokes a permission, and then writes revision 500. Before
 * copying 500, the agent reads "true 8", so it copies the users first. If the rate limiter allows no snapshot yet, the
 * agent sets `isCopyPending` instead, and only root can read the standby's keys until the users arrive (rule Y7).
 */
import { typedRpc } from "../client-core/rpcs.ts";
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
 * The first minor version of etcd 3 that checks permissions while it is fenced. While an earlier version is fenced,
 * anybody can change its users and roles.
 */
const MIN_ETCD_MINOR_FOR_SAFE_FENCE = 6;

/**
 * The auth revision of a source that has never had a user, and so cannot have authentication enabled. At this revision
 * the agent skips `probeAuthEnabled`, whose deliberately failing login would count as a failed request in etcd's
 * alerts.
 */
const INITIAL_AUTH_REVISION = 1;
/**
 * Prepended to the stored `authStatusText` to invalidate it. The stored value then cannot equal the source's, which makes
 * the agent check the users against a snapshot.
 */
const PREFIX_INVALIDATING_AUTH_STATUS_TEXT = "doubted ";

/**
 * The minimum pause between two reads of the auth revision from etcd's /metrics, by which the agent detects changed
 * users. Each read makes etcd render all its metrics, which takes about 5 ms.
 */
const MIN_METRICS_POLL_INTERVAL_MS = 400;
/**
 * The minimum pause between two reads of the auth revision with AuthStatus, the fallback when /metrics is unavailable.
 * Each call adds an entry to etcd's log. The agent's rate limiter allows one entry a second, and
 * `copyUsersPeriodically` uses half of that rate.
 */
const MIN_AUTH_STATUS_POLL_INTERVAL_MS = 2000;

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
    // Disabling authentication increments etcd's auth revision. So if the notes say that it was enabled at this same
    // revision, it is still enabled. Enabling it does not increment the revision, so only a probe can detect that.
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
 * agree: the source serves the agent's anonymous calls, and the notes do not record authentication as enabled ("true").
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
    // If authentication has been enabled, this read makes the connection log in, so that it is no longer anonymous.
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
  // If authentication is enabled, and the auth revision was readable at the last copy but is not now, assume that the
  // users have changed.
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
 * hashes. If the rate limiter allows no snapshot yet, marks the standby's users as stale instead, which lets only root
 * read.
 *
 * Either way, nobody can read with a revoked permission, so the caller may go on to copy the revisions that it received
 * before this call. Calls must not overlap. Rejects with RaftKvError.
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

export async function hasAuthEnabled(standby: UnaryRpcClient): Promise<boolean> {
  return (await standby.call(AUTH_STATUS_RPC, {})).enabled;
}

/**
 * Copies the snapshot's users, unless an unauthorized client could have changed them. That is possible while etcd
 * before 3.6 is fenced, because it skips permission checks in that state.
 *
 * The caller must get `usersMark` from `fetchAuthStatusText` before it downloads the snapshot. If the snapshot
 * misses a change, the stored mark is then outdated too, so the next `copyUsers` detects the change.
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
    dependencies.log.info("the users and roles of the source are copied");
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
 * etcd before 3.6 checks no permissions while it is fenced. Resolves to true unless all members are known to be newer,
 * or RaftKV.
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
 * Abandons an unfinished takeover, and returns to the phase "following". If the fence disabled the source's permission
 * checks, anybody could have changed its users. In that case the standby stops copying users, unless they are proven to
 * be unchanged.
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
