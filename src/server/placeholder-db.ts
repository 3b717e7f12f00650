/**
 * Maintains a placeholder for etcd's `member` directory, which scripts delete or move to reset a member
 * (etcd-files/member-directory.ts).
 */
import { createLogger, type Logger } from "../base/observability/logger.ts";
import { moveDataFilesToMatchPlaceholder, writePlaceholderDb } from "../etcd-files/member-directory.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import { REAL_OPERATING_SYSTEM } from "./system.ts";

/**
 * Sets the server's files aside if etcd's `member` directory was removed. Restores the files if that directory was put
 * back. Rejects with the errors of `moveDataFilesToMatchPlaceholder`.
 */
export async function reconcileWithEtcdMemberDir(
  fs: FileSystem,
  directory: string,
  needsData: boolean,
): Promise<void> {
  const { directoryOfSetAsideFiles, originOfRestoredFiles } = await moveDataFilesToMatchPlaceholder(
    fs,
    directory,
    newShortRandomId(),
    needsData,
  );
  const log = createLogger("server");
  if (directoryOfSetAsideFiles !== null) {
    const how =
      'To get the data again, put the old "member" back, or see "Runbooks" in the manual. To free its disk space, delete the directory in setAside';
    log.warn(`"member" was deleted or replaced, so the data of this member is set aside. ${how}`, {
      setAside: directoryOfSetAsideFiles,
    });
  }
  if (originOfRestoredFiles !== null)
    log.warn('"member" was put back, and so is its data', { from: originOfRestoredFiles });
}

/** Writes a placeholder for etcd's `member` directory, unless it was written before. A failure is only logged. */
export async function ensurePlaceholderDb(fs: FileSystem, directory: string, log: Logger): Promise<void> {
  try {
    await writePlaceholderDb(fs, directory, newShortRandomId());
  } catch (error) {
    const risk = "deleting it does not wipe this member, and etcd would start here with an empty store";
    log.error(`"member" was not written. Until the next start, ${risk}`, { error });
  }
}

function newShortRandomId(): string {
  return REAL_OPERATING_SYSTEM.randomId().slice(-12);
}
