/**
 * `<stateDir>/users_<i>.jsonl`: a copy of the latest users and roles of server i. The frontend's StartRaft RPC, which
 * replaces the cluster with an empty one, keeps these files. They supply the permissions when the log cannot:
 *
 *   - StartRaft gives their users and roles to the new cluster, which has no keys.
 *   - While no server runs, the frontend uses them to check who may start servers.
 *   - A restarted server uses them while it does not know which entries of its log are committed.
 *
 * They also hold the secrets that sign tokens (auth/token-secrets.ts), which must reach no backup.
 *
 * A file is one text record, with the sections of auth-sections.ts:
 *
 *   <crc> {"clusterId":"…","users":[["auth",[9,"<key>"]],["users",["root","<hash>",2]],…],"tokenSecrets":["…"]}
 */
import { nullIfRaftKvError, RaftKvError } from "../../base/errors.ts";
import { authSectionValues, AuthLoader, type AuthSectionName } from "../kv/auth/auth-sections.ts";
import { AuthState, retiredTokenKey } from "../kv/auth/auth-state.ts";
import type { FileRepairableFromMemory } from "./file-scrubber.ts";
import { replaceFile } from "./fs/durable-files.ts";
import type { FileSystem } from "./fs/file-system.ts";
import { decodeTextRecord, encodeTextRecord } from "./text-record.ts";
import { canReadIntact } from "./read-outcome.ts";
import type { ServerIdentity } from "./identity.ts";

/** The server that a users file belongs to. */
type ClusterAndServerId = Pick<ServerIdentity, "clusterId" | "serverId">;

interface UsersFileJson {
  readonly clusterId: string;
  readonly users: readonly (readonly [AuthSectionName, readonly unknown[]])[];
  /** Absent or null in files that were written below cluster version 5. */
  readonly tokenSecrets?: readonly string[] | null;
}

interface SavedUsers {
  readonly clusterId: string;
  readonly auth: AuthState;
  readonly tokenSecrets: readonly string[];
}

/** The secrets that sign tokens, by the `AuthState.tokenKey` to which they belong. */
export type SavedTokenSecrets = ReadonlyMap<string, readonly string[]>;

const USERS_FILE_PATTERN = /^users_(?:0|[1-9][0-9]{0,8})\.jsonl$/;

/** Replaces the users and roles of a server. They are durable when this resolves. */
export async function saveUsers(
  fs: FileSystem,
  stateDir: string,
  { clusterId, serverId }: ClusterAndServerId,
  auth: AuthState,
  tokenSecrets: readonly string[] = [],
): Promise<void> {
  const content: UsersFileJson = { clusterId, users: authSectionValues(auth), tokenSecrets };
  await replaceFile(fs, usersPath(stateDir, serverId), encodeTextRecord(JSON.stringify(content)));
}

/**
 * Returns the users and roles from a server's users file. If that file is missing or is left from an earlier cluster,
 * uses the files of the other servers in the directory. Without this fallback, the server would run without
 * authentication until it receives the log. Rejects with RaftKvError "corruption" for a damaged file.
 */
export async function loadSavedUsers(
  fs: FileSystem,
  stateDir: string,
  { clusterId, serverId }: ClusterAndServerId,
): Promise<AuthState> {
  const saved = await readUsersFile(fs, usersPath(stateDir, serverId));
  return saved?.clusterId === clusterId ? saved.auth : loadLatestUsers(fs, stateDir, clusterId);
}

/**
 * Returns the users and roles with the highest auth revision that any server in the directory has saved. Auth revisions
 * are comparable across clusters, because a new cluster continues the numbering of the previous one. If `clusterId` is
 * given, ignores the files of other clusters. Rejects with RaftKvError "corruption" for a damaged file.
 */
export async function loadLatestUsers(
  fs: FileSystem,
  stateDir: string,
  clusterId: string | null = null,
): Promise<AuthState> {
  let latest = new AuthState();
  for (const path of await usersPathsIn(fs, stateDir)) {
    const saved = await readUsersFile(fs, path);
    if (saved === null || (clusterId !== null && saved.clusterId !== clusterId)) continue;
    if (saved.auth.revision > latest.revision) latest = saved.auth;
  }
  return latest;
}

/**
 * Returns the secrets in all readable users files of the directory. Those of other clusters count too, because tokens
 * outlast StartRaft.
 */
export async function loadTokenSecrets(fs: FileSystem, stateDir: string): Promise<SavedTokenSecrets> {
  return secretsIn(await readIntactUsersFiles(fs, stateDir));
}

/** Returns the keys with which the servers in the directory sign tokens, for a process that cannot ask them. */
export async function loadSigningKeys(
  fs: FileSystem,
  stateDir: string,
  tokenKey: string,
): Promise<readonly string[]> {
  return (await loadTokenSecrets(fs, stateDir)).get(tokenKey) ?? [];
}

function secretsIn(files: readonly SavedUsers[]): SavedTokenSecrets {
  const secrets = new Map<string, readonly string[]>();
  for (const {
    auth: { tokenKey },
    tokenSecrets,
  } of files) {
    if (tokenKey !== null)
      secrets.set(tokenKey, usableSecrets(tokenKey, [...(secrets.get(tokenKey) ?? []), ...tokenSecrets]));
  }
  return secrets;
}

/**
 * Returns the secrets without duplicates, and without the replicated key that `tokenKey` has retired. Release 0.8 keeps that key
 * among its secrets, although older backups reveal it.
 */
export function usableSecrets(tokenKey: string, secrets: readonly string[]): readonly string[] {
  return [...new Set(secrets)].filter((secret) => retiredTokenKey(secret) !== tokenKey);
}

async function readIntactUsersFiles(fs: FileSystem, stateDir: string): Promise<readonly SavedUsers[]> {
  const paths = await usersPathsIn(fs, stateDir);
  const files = await Promise.all(paths.map((path) => readUsersFile(fs, path).catch(nullIfRaftKvError)));
  return files.filter((file) => file !== null);
}

async function usersPathsIn(fs: FileSystem, stateDir: string): Promise<readonly string[]> {
  const names = (await fs.listDirectory(stateDir)) ?? [];
  return names.filter((name) => USERS_FILE_PATTERN.test(name)).map((name) => `${stateDir}/${name}`);
}

/** Lets the scrubber check and repair a users file. `save` rewrites the file, and must not reject. */
export function repairableUsersFile(
  fs: FileSystem,
  path: string,
  save: () => Promise<void>,
): FileRepairableFromMemory {
  const isIntact = (): Promise<boolean> => canReadIntact(() => readUsersFile(fs, path));
  return { path, isDamaged: async () => !(await isIntact()), tryRewrite: () => save().then(isIntact) };
}

export function usersPath(stateDir: string, serverId: number): string {
  return `${stateDir}/users_${serverId}.jsonl`;
}

async function readUsersFile(fs: FileSystem, path: string): Promise<SavedUsers | null> {
  const bytes = await fs.readFile(path);
  if (bytes === null) return null;
  const saved = decode(Buffer.from(bytes));
  if (saved !== null) return saved;
  throw new RaftKvError(
    "corruption",
    `${path} is damaged: delete it only if another users file in this directory has the same users`,
  );
}

function decode(bytes: Buffer): SavedUsers | null {
  const json = decodeTextRecord(bytes, 0, bytes.length - 1);
  if (json === null) return null;
  // The checksum matches, so RaftKV wrote the record, and its shape needs no validation.
  const { clusterId, users, tokenSecrets } = JSON.parse(json) as UsersFileJson;
  const loader = new AuthLoader();
  for (const [section, values] of users) loader.add(section, values);
  return { clusterId, auth: loader.finish() ?? new AuthState(), tokenSecrets: tokenSecrets ?? [] };
}
