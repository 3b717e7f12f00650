/**
 * Loads a member's saved users and roles at startup. If the users file is damaged, they come from the peers, or else
 * from the snapshot and the log. If neither source is certainly up to date, the member refuses clients until it has
 * caught up with a leader. An outdated source could say that authentication is disabled, and let every client in. The
 * member still votes, because the cluster may need it to elect that leader.
 */
import { askIfPeerAuthWouldSucceed } from "../../../api/peer/peer-check.ts";
import { successfulAnswers, askAll } from "../../../base/ask-all.ts";
import { isCorruptionError, nullIfRaftKvError } from "../../../base/errors.ts";
import { AuthState } from "../../../engine/kv/auth/auth-state.ts";
import type { FileSystem } from "../../../engine/storage/fs/file-system.ts";
import type { RecoveredStorage } from "../../../engine/storage/storage.ts";
import {
  loadLatestUsers,
  loadSavedUsers,
  repairableUsersFile,
  saveUsers,
  usersPath,
} from "../../../engine/storage/users-file.ts";
import type { MemberComponents } from "../../options.ts";
import { decodeAuthState } from "./first-users.ts";
import { latestConfiguration } from "../../../engine/storage/recovery/server-recovery.ts";
import { decodeCommand } from "../../../engine/kv/commands/command-codec.ts";
import type { Entry } from "../../../engine/raft/entry.ts";
import type { RecoverableState } from "../../../engine/storage/rebuild/recoverable-state.ts";
import type { MemberSetupContext } from "./new-server.ts";
import type { LatestAuthStateTracker } from "../../../auth/known-users.ts";
import type { AuthChange } from "../../../engine/kv/auth/auth-change.ts";

/**
 * Loads the users and roles with which the member starts. A damaged users file is rewritten from the peers' users, or
 * else from the snapshot. Resolves to null if no peer supplies the users and the snapshot's users may be outdated. The
 * file then stays damaged, so that a restart is as careful. Also resolves to null if the file may lack an AuthEnable.
 */
export async function loadStartupAuthState(
  server: MemberComponents,
  fs: FileSystem,
  recovered: RecoveredStorage,
): Promise<AuthState | null> {
  const { stateDirectory } = server.options;
  const { identity } = recovered;
  // Several servers can share a state directory, each with its own users file. Use the newest file, because this server
  // may have been down when authentication was enabled. If any of the files is damaged, read only this server's.
  const read = (): Promise<AuthState> =>
    loadLatestUsers(fs, stateDirectory, identity.clusterId).catch(() =>
      loadSavedUsers(fs, stateDirectory, identity),
    );
  try {
    const saved = await read();
    return mayHaveMissedAuthEnable(saved, recovered) ? null : saved;
  } catch (error) {
    if (!isCorruptionError(error)) throw error;
    const auth =
      (await fetchUsersFromPeers(server, recovered)) ?? snapshotAuthStateIfReplaySuffices(recovered);
    if (auth === null) return null;
    await saveUsers(fs, stateDirectory, identity, auth);
    recordRepair(server);
    return read();
  }
}

/**
 * Refuses clients, for a member whose users `loadStartupAuthState` could not load. Call it before the ports open, and
 * call the returned function when the member has caught up with a leader.
 */
export function refuseClientsWhileUsersAreUnknown(
  server: MemberComponents,
  fs: FileSystem,
  users: LatestAuthStateTracker,
): () => Promise<void> {
  const why = `a users file in ${server.options.stateDirectory} is damaged or outdated. This member refuses clients until it has its users from a leader: start a majority of the members`;
  server.log.warn(why);
  const reopen = server.clientRefusals.refuseUntilLifted(why);
  const path = usersPath(server.options.stateDirectory, server.options.id);
  const file = repairableUsersFile(fs, path, () => users.beginSaving());
  return async () => {
    // If the disk refuses the file, the scrubber tries again.
    if (await file.tryRewrite().catch(nullIfRaftKvError)) recordRepair(server);
    reopen();
  };
}

function recordRepair({ options, metrics }: MemberComponents): void {
  const why = `${usersPath(options.stateDirectory, options.id)} is written anew, because a users file was damaged`;
  metrics.repairs.record({ what: "state", why });
}

/** Fetches the latest users from the other members. Resolves to null if none returns them. */
async function fetchUsersFromPeers(
  { authenticator, addresses }: MemberComponents,
  recovered: RecoveredStorage,
): Promise<AuthState | null> {
  const others = latestConfiguration(recovered).filter(({ id }) => id !== recovered.identity.serverId);
  const mayMissRestriction = entriesBeyondReplay(recovered).some(restrictsAccess);
  const answers = await askAll(others, async (member): Promise<readonly AuthState[]> => {
    const address = addresses.addressToDial(member);
    const { authEnabled, users } = await askIfPeerAuthWouldSucceed(authenticator, address);
    if (users !== "") return [decodeAuthState(users, address)];
    // If authentication is disabled, it is safe to start without users. Applying the log restores them.
    return authEnabled || mayMissRestriction ? [] : [new AuthState()];
  });
  return (
    successfulAnswers(answers)
      .flat()
      .toSorted((a, b) => b.revision - a.revision)[0] ?? null
  );
}

/** A full disk can keep a member from saving its users and its commit index, after its log has got the entry. */
function mayHaveMissedAuthEnable(saved: AuthState, recovered: RecoveredStorage): boolean {
  if (saved.isEnabled) return false;
  const switches = entriesBeyondReplay(recovered)
    .map(authChangeOf)
    .filter((change) => change?.kind === "enable" || change?.kind === "disable");
  return switches.at(-1)?.kind === "enable";
}

/** Returns the entries that the log replay does not apply, because they are not known to be committed. */
function entriesBeyondReplay({ snapshot, log, committed }: RecoveredStorage): readonly Entry[] {
  const replayed = Math.max(committed?.index ?? 0, snapshot?.info.position.index ?? 0);
  return log.entries.filter(({ index }) => index > replayed);
}

/**
 * Returns the users in the snapshot, or null if it is unsafe to start with them. It is safe only if the log neither
 * enables authentication nor revokes a certificate, or if every change to users since the snapshot is applied by the log replay, which runs
 * before the ports open. A log that ends before this member has joined proves neither.
 */
function snapshotAuthStateIfReplaySuffices(recovered: RecoveredStorage): AuthState | null {
  const { hardState, snapshot, log, identity } = recovered;
  if (!latestConfiguration(recovered).some(({ id }) => id === identity.serverId)) return null;
  const auth = snapshot?.state.auth ?? new AuthState();
  const mayRestrict = auth.isEnabled || log.entries.some(restrictsAccess);
  const mayBeOutdated = mayRestrict && entriesBeyondReplay(recovered).some(isAuthCommandEntry);
  return mayBeOutdated || hardState.abstainsUntil !== null ? null : auth;
}

/**
 * Resolves to whether authentication may be enabled in the cluster. If it may, a member with damaged files must accept
 * calls only from other members.
 */
export async function mayHaveAuthEnabled(
  { fs, stateDirectory, authenticator }: MemberSetupContext,
  { clusterId, logFragments, isAuthEnabledInSnapshot }: RecoverableState,
  contacts: readonly string[],
): Promise<boolean> {
  const saved = await loadLatestUsers(fs, stateDirectory, clusterId).catch(nullIfRaftKvError);
  if (saved === null || saved.isEnabled) return true;
  // If the users file is missing, `saved` is the initial state, with authentication disabled. That proves nothing, so
  // look for signs of authentication in the snapshot and the log.
  if (
    saved.hasNeverChanged &&
    (isAuthEnabledInSnapshot || logFragments.some(({ entries }) => entries.values().some(isAuthCommandEntry)))
  )
    return true;
  const checks = await askAll(contacts, (address) => askIfPeerAuthWouldSucceed(authenticator, address));
  return successfulAnswers(checks).some(({ authEnabled }) => authEnabled);
}

function isAuthCommandEntry(entry: Entry): boolean {
  return authChangeOf(entry) !== null;
}

/** Returns whether the entry restricts access although authentication is disabled before it. */
function restrictsAccess(entry: Entry): boolean {
  const kind = authChangeOf(entry)?.kind;
  return kind === "enable" || kind === "revokeCertificate";
}

function authChangeOf({ payload }: Entry): AuthChange | null {
  const command = payload.kind === "command" ? decodeCommand(payload.command) : null;
  return command?.kind === "auth" ? command.change : null;
}
