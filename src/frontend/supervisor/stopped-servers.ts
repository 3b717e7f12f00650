/** Lists, erases and moves the files of stopped servers. */
import { RaftKvError } from "../../base/errors.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import { serverPaths, serverIdOfStateFile } from "../../engine/storage/server-files.ts";
import { eraseServer } from "../../engine/storage/server-storage.ts";
import { serverLogPath } from "./launcher.ts";
import { removeFile, moveFile } from "../../engine/storage/fs/removal.ts";

/** Matches the names of a server's files and its directory. This module touches nothing else in the state directory. */
const SERVER_FILE_PATTERN = /^server_(0|[1-9][0-9]{0,8})(?:\.json|\.json\.tmp|\.log)?$/;

/** Returns the ids of all servers that have any file in the state directory, even just their server_<i>.log. */
export async function serversWithFiles(fs: FileSystem, stateDirectory: string): Promise<readonly MemberId[]> {
  const names = (await fs.listDirectory(stateDirectory)) ?? [];
  return [...new Set(names.flatMap((name) => SERVER_FILE_PATTERN.exec(name)?.[1] ?? []).map(Number))];
}

/** Erases the data and the text log of every server in the state directory. All servers must be stopped. */
export async function eraseServers(fs: FileSystem, stateDirectory: string): Promise<void> {
  for (const id of await serversWithFiles(fs, stateDirectory)) {
    await eraseServer(fs, stateDirectory, id);
    await removeFile(fs, serverLogPath(stateDirectory, id), "requested");
  }
  await fs.syncDirectory(stateDirectory);
}

/** Returns whether there is a state file, without which a server does not start. */
export async function hasStateFile(fs: FileSystem, stateDirectory: string, id: MemberId): Promise<boolean> {
  return ((await fs.listDirectory(stateDirectory)) ?? []).some((name) => serverIdOfStateFile(name) === id);
}

/**
 * Moves a server's files to a new directory, from which an operator can restore them. This works even on a full disk.
 *
 *   <stateDir>/server_<i>.replaced-<time>/server_<i>.json    the state file, which is moved first
 *   <stateDir>/server_<i>.replaced-<time>/server_<i>/        the log and snapshots
 *
 * A crash between the two moves leaves a log without a state file. The server cannot start from that log. Calling this
 * function again sets the log aside too. Resolves to the new directory, or to null if there were no files. Rejects with
 * RaftKvError "failedPrecondition" while a process has the files locked, or with "io".
 */
export async function setServerAside(
  fs: FileSystem,
  stateDirectory: string,
  id: MemberId,
  now: Date,
): Promise<string | null> {
  const aside = timestampedSetAsidePath(serverPaths(stateDirectory, id).directory, now);
  return (await moveServerFilesAside(fs, stateDirectory, id, aside)) ? aside : null;
}

/** Returns the timestamped path to which a replaced directory is moved. */
export function timestampedSetAsidePath(path: string, now: Date): string {
  return `${path}.replaced-${now.toISOString().replaceAll(":", "-")}`;
}

/** Moves a server's files into the directory `aside`, beginning with the state file. Resolves to whether there were any files. */
export async function moveServerFilesAside(
  fs: FileSystem,
  stateDirectory: string,
  id: MemberId,
  aside: string,
): Promise<boolean> {
  const { directory, stateFile, temporaryStateFile, lockFile: lockPath } = serverPaths(stateDirectory, id);
  const names = (await fs.listDirectory(stateDirectory)) ?? [];
  const present = new Set(names.map((name) => `${stateDirectory}/${name}`));
  const files = [temporaryStateFile, stateFile, directory].filter((path) => present.has(path));
  if (files.length === 0) return false;
  const lock = present.has(directory) ? await fs.lock(lockPath) : { release: async () => {} };
  if (lock === null) {
    const what = `${lockPath}: another process holds it; stop server ${id} first`;
    throw new RaftKvError("failedPrecondition", what);
  }
  try {
    await fs.makeDirectory(aside);
    for (const path of files) {
      await moveFile(fs, path, `${aside}${path.slice(stateDirectory.length)}`);
      // Sync the destination first, so that the new name is durable before the old one disappears.
      await fs.syncDirectory(aside);
      await fs.syncDirectory(stateDirectory);
    }
  } finally {
    await lock.release();
  }
  return true;
}
