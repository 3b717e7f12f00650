/** Functions that change files and directories durably, so that a power loss cannot undo the change. */
import { dirname } from "node:path";
import { errnoOf, isUnsupportedSyscallError, RaftKvError } from "../../../base/errors.ts";
import type { FileSystem } from "./file-system.ts";
import { renameOver, removeFile } from "./removal.ts";

/** The errors for a directory that this process may not open. */
const PERMISSION_ERRORS: ReadonlySet<unknown> = new Set(["EACCES", "EPERM"]);

/** Returns the path to which `replaceFile` writes before its rename. A file that a crash leaves there can be ignored. */
export function temporaryPath(path: string): string {
  return `${path}.tmp`;
}

/**
 * A callback of `replaceFile` that syncs the other files to which the new content refers. It runs in parallel with the
 * sync of the new content, which saves one wait for the disk.
 */
export type SyncReferencedFilesCallback = () => Promise<unknown>;

/**
 * Replaces a file as a whole, or creates it. At every instant, and after a power loss, `path` has the old content or the
 * new one. The new one is durable when this resolves.
 */
export async function replaceFile(
  fs: FileSystem,
  path: string,
  data: Uint8Array,
  syncReferenced?: SyncReferencedFilesCallback,
): Promise<void> {
  const temporary = temporaryPath(path);
  // Delete an old temporary file instead of overwriting it. A power loss during a rename can leave `temporary` and
  // `path` as two links to one file, so overwriting `temporary` would destroy `path`.
  if (fs.exists(temporary)) await removeFile(fs, temporary, "noData");
  await fs.writeFile(temporary, data);
  // Sync before the rename. Otherwise a power loss could leave partial content under the final name.
  await Promise.all([fs.syncFile(temporary), syncReferenced?.()]);
  await renameOver(fs, temporary, path, "covered");
  await fs.syncDirectory(dirname(path));
}

/** Creates a directory and its missing parents, durably. */
export async function makeDirectoryDurably(fs: FileSystem, path: string): Promise<void> {
  const parent = dirname(path);
  if ((await fs.listDirectory(path)) === null) {
    if (await isDirectoryMissing(fs, parent)) await makeDirectoryDurably(fs, parent);
    // The parent exists, but the process that created it may have died before it synced the parent's directory entry.
    else await syncParent(fs, parent);
  }
  await fs.makeDirectory(path);
  await syncParent(fs, path);
}

/** A directory that this process is not permitted to list counts as existing. */
async function isDirectoryMissing(fs: FileSystem, path: string): Promise<boolean> {
  try {
    return (await fs.listDirectory(path)) === null;
  } catch (error) {
    if (isPermissionError(error)) return false;
    throw error;
  }
}

/**
 * Makes a directory's name durable by syncing its parent. Skips a parent that is unreadable or does not support fsync,
 * such as a container's read-only root file system.
 */
async function syncParent(fs: FileSystem, path: string): Promise<void> {
  try {
    await fs.syncDirectory(dirname(path));
  } catch (error) {
    const lacksSync = error instanceof RaftKvError && isUnsupportedSyscallError(error.cause);
    if (!isPermissionError(error) && !lacksSync) throw error;
  }
}

function isPermissionError(error: unknown): boolean {
  const cause = error instanceof RaftKvError ? error.cause : null;
  return PERMISSION_ERRORS.has(errnoOf(cause));
}
