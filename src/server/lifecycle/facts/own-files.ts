/**
 * Stores the membership status of a member with --auto-join, and sets aside the files that a member no longer uses.
 *
 *   raftkv-standing.json         an `OwnMembershipRecord`. It is ignored unless its cluster id and member id match
 *                                the member's current files
 *   raftkv-removed-CLUSTER-N/    the files of a removed member. set-aside-keeper.ts deletes them after the member
 *                                has joined CLUSTER again
 *   raftkv-replaced-CLUSTER-N/   any other files. They may have the last copy of writes, so only an operator
 *                                deletes them
 *   server_ID.replaced-CLUSTER/  without --auto-join, the files of a cluster that was bootstrapped by mistake. ID is
 *                                the id with which the member has rejoined. Other members may share the state directory
 *
 * These directories have the layout of a data directory. The name ends with ".tmp" until all files have been
 * moved, so that the next start can finish an interrupted move.
 *
 * An old copy of a member's files may date from when it was the only voter (rule M11). So before the leader promotes a
 * third voter, it stores the log index of the two-voter configuration on the platform.
 */
import type { MemberId } from "../../../engine/raft/entry.ts";
import {
  makeDirectoryDurably,
  replaceFile,
  temporaryPath,
} from "../../../engine/storage/fs/durable-files.ts";
import type { FileSystem } from "../../../engine/storage/fs/file-system.ts";
import { moveFile, removeFile, renameOver } from "../../../engine/storage/fs/removal.ts";
import {
  deleteSetAsideDirectory,
  listSetAsideDirectories,
} from "../../../engine/storage/rebuild/set-aside.ts";
import {
  listServerIdsOnDisk,
  DIVERGED_MARKER_FILE,
  serverPaths,
  type ServerPaths,
} from "../../../engine/storage/server-files.ts";
import { takeLock } from "../../../engine/storage/server-storage.ts";
import type { ClusterIdAndAddresses, OwnMembershipRecord } from "../model/facts.ts";

const MEMBERSHIP_STATUS_FILE = "raftkv-standing.json";
const MEMBER_FILE_PATTERN = /^(?:server_\d+(?:\.json|\.json\.tmp|\.forced)?|users_\d+\.jsonl)$/;
const SET_ASIDE_DIRECTORY_PATTERN = /^raftkv-(?:removed|replaced)-(?!unknown-)([\w-]+)-\d+$/;
const UNFINISHED_SET_ASIDE_PATTERN = /^(raftkv-(?:removed|replaced)-.*)\.tmp$/;
const UNFINISHED_CLAIMED_FILES_PATTERN = /^(server_(\d+)\.replaced-.*)\.tmp$/;

export interface StateLocation {
  readonly fs: FileSystem;
  readonly stateDirectory: string;
}

/** Resolves to "" if the file does not exist. */
export async function readTextOrEmpty(fs: FileSystem, path: string): Promise<string> {
  return fs.exists(path) ? Buffer.from((await fs.readFile(path)) ?? []).toString() : "";
}

export async function readMembershipRecord(
  { fs, stateDirectory }: StateLocation,
  clusterId: string,
  id: MemberId,
): Promise<OwnMembershipRecord> {
  const mark = parseMembershipRecord(await fs.readFile(`${stateDirectory}/${MEMBERSHIP_STATUS_FILE}`));
  return mark?.clusterId === clusterId && mark.id === id ? mark : { clusterId, id, standing: "member" };
}

function parseMembershipRecord(bytes: Uint8Array | null): OwnMembershipRecord | null {
  try {
    return JSON.parse(Buffer.from(bytes ?? []).toString()) as OwnMembershipRecord | null;
  } catch {
    return null;
  }
}

/** Stores the membership status durably. For a new member, call this before its other files are created. */
export async function writeMembershipRecord(
  { fs, stateDirectory }: StateLocation,
  mark: OwnMembershipRecord,
): Promise<void> {
  const path = `${stateDirectory}/${MEMBERSHIP_STATUS_FILE}`;
  await makeDirectoryDurably(fs, stateDirectory);
  if (mark.standing !== "member") return replaceFile(fs, path, Buffer.from(`${JSON.stringify(mark)}\n`));
  await removeFile(fs, path, "noData");
  await fs.syncDirectory(stateDirectory);
}

/**
 * Moves the member's files into a subdirectory, and resolves to that subdirectory's path. `own` is null if the files
 * are incomplete because their creation was interrupted.
 */
export async function setMemberFilesAside(
  location: StateLocation,
  own: OwnMembershipRecord | null,
): Promise<string> {
  const { fs, stateDirectory } = location;
  const isCovered =
    own?.standing === "removed" &&
    !fs.exists(`${serverPaths(stateDirectory, own.id).directory}/${DIVERGED_MARKER_FILE}`);
  const prefix = prefixOfSetAsideDirectory(isCovered ? "removed" : "replaced", own?.clusterId || "unknown");
  const number = 1 + ((await numbersOfSetAsideDirectories(location, prefix)).at(-1) ?? 0);
  const target = `${stateDirectory}/${prefix}${number}`;
  await moveMemberFiles(location, target);
  return target;
}

/** Moves the files of a claimed member away, so that it can rejoin as `newId`. Resolves to their directory. */
export async function setClaimedFilesAside(
  location: StateLocation,
  own: OwnMembershipRecord,
  newId: MemberId,
): Promise<string> {
  const { directory } = serverPaths(location.stateDirectory, newId);
  const target = `${directory}.replaced-${encodeURIComponent(own.clusterId)}`;
  await moveMemberFiles(location, target, own.id);
  return target;
}

/** Finishes a `setClaimedFilesAside` that was interrupted. `id` is null if the member has the directory to itself. */
export async function finishSettingClaimedFilesAside(
  location: StateLocation,
  id: MemberId | null,
): Promise<void> {
  for (const name of (await location.fs.listDirectory(location.stateDirectory)) ?? []) {
    const [, target, owner] = UNFINISHED_CLAIMED_FILES_PATTERN.exec(name) ?? [];
    if (target !== undefined && (id === null || id === Number(owner)))
      await moveMemberFiles(location, `${location.stateDirectory}/${target}`, id);
  }
}

/**
 * Looks for set-aside files in the state directory. Resolves to their cluster's id and the peer addresses saved with
 * them, or to null if there are no such files.
 */
export async function findSetAsideCluster({
  fs,
  stateDirectory,
}: StateLocation): Promise<ClusterIdAndAddresses | null> {
  let clusterId: string | null = null;
  const addresses: string[] = [];
  for (const name of (await fs.listDirectory(stateDirectory)) ?? []) {
    const owner = SET_ASIDE_DIRECTORY_PATTERN.exec(name)?.[1];
    if (owner === undefined) continue;
    clusterId = owner;
    addresses.push(
      ...(parseMembershipRecord(await fs.readFile(`${stateDirectory}/${name}/${MEMBERSHIP_STATUS_FILE}`))
        ?.contacts ?? []),
    );
  }
  return clusterId === null ? null : { clusterId, addresses };
}

/** Finishes a `setMemberFilesAside` that was interrupted. */
export async function finishSettingAside(location: StateLocation): Promise<void> {
  for (const name of (await location.fs.listDirectory(location.stateDirectory)) ?? []) {
    const target = UNFINISHED_SET_ASIDE_PATTERN.exec(name)?.[1];
    if (target !== undefined) await moveMemberFiles(location, `${location.stateDirectory}/${target}`);
  }
}

/** Moves the files of all members, or only the data files of member `onlyId`. */
async function moveMemberFiles(
  { fs, stateDirectory }: StateLocation,
  target: string,
  onlyId: MemberId | null = null,
): Promise<void> {
  await using locks = new AsyncDisposableStack();
  for (const id of onlyId === null ? await listServerIdsOnDisk(fs, stateDirectory) : [onlyId]) {
    const files = serverPaths(stateDirectory, id);
    if (fs.exists(files.lockFile)) locks.adopt(await takeLock(fs, files, id), (lock) => lock.release());
  }
  const unfinished = temporaryPath(target);
  await makeDirectoryDurably(fs, unfinished);
  for (const name of (await fs.listDirectory(stateDirectory)) ?? []) {
    if (!MEMBER_FILE_PATTERN.test(name) && name !== MEMBERSHIP_STATUS_FILE) continue;
    if (onlyId !== null && name.split(".")[0] !== `server_${onlyId}`) continue;
    // Overwrite the target, because a power loss during an earlier move may have left the file under both names.
    await renameOver(fs, `${stateDirectory}/${name}`, `${unfinished}/${name}`, "verifiedCopy");
    await fs.syncDirectory(unfinished);
    await fs.syncDirectory(stateDirectory);
  }
  await moveFile(fs, unfinished, target);
  await fs.syncDirectory(stateDirectory);
}

/** Resolves to the files that removed members of the cluster have left here, the oldest first. */
export async function listRemovedMemberFiles(
  location: StateLocation,
  clusterId: string,
): Promise<readonly ServerPaths[]> {
  const prefix = prefixOfSetAsideDirectory("removed", clusterId);
  const found: ServerPaths[] = [];
  for (const number of await numbersOfSetAsideDirectories(location, prefix)) {
    const directory = `${location.stateDirectory}/${prefix}${number}`;
    found.push(
      ...(await listServerIdsOnDisk(location.fs, directory)).map((id) => serverPaths(directory, id)),
    );
  }
  return found;
}

/** Deletes a removed member's set-aside files. The caller must have verified that the cluster has their data. */
export async function deleteRemovedMemberFiles(fs: FileSystem, files: ServerPaths): Promise<void> {
  for (const nested of await listSetAsideDirectories(fs, files))
    await deleteSetAsideDirectory(fs, nested, "verifiedCopy");
  for (const name of (await fs.listDirectory(files.stateDir)) ?? [])
    if (name.includes(".")) await removeFile(fs, `${files.stateDir}/${name}`, "verifiedCopy");
  await deleteSetAsideDirectory(fs, files, "verifiedCopy");
}

function prefixOfSetAsideDirectory(kind: "removed" | "replaced", clusterId: string): string {
  return `raftkv-${kind}-${encodeURIComponent(clusterId)}-`;
}

async function numbersOfSetAsideDirectories(
  { fs, stateDirectory }: StateLocation,
  prefix: string,
): Promise<readonly number[]> {
  return ((await fs.listDirectory(stateDirectory)) ?? [])
    .filter((name) => name.startsWith(prefix))
    .map((name) => Number(name.slice(prefix.length)))
    .filter((number) => Number.isInteger(number))
    .toSorted((a, b) => a - b);
}
