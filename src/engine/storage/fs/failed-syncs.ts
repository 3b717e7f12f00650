import { errnoOf, RaftKvError } from "../../../base/errors.ts";
import type { FileSystem } from "./file-system.ts";

/**
 * Returns a `syncDirectory` that fails for good once it has failed for a directory (rule P5).
 *
 * The kernel reports a failed write only once. If the writer of an optional file, such as the journal, gets that report
 * and carries on, a later fsync for the state file could succeed although its rename is lost.
 */
export function syncDirectoryUntilFailure(
  fs: Pick<FileSystem, "syncDirectory">,
): FileSystem["syncDirectory"] {
  const failuresByPath = new Map<string, RaftKvError>();
  return async (path) => {
    try {
      await fs.syncDirectory(path);
    } catch (error) {
      if (error instanceof RaftKvError && error.code === "io" && errnoOf(error.cause) !== "ENOENT")
        failuresByPath.set(path, error);
      throw error;
    }
    const failure = failuresByPath.get(path);
    if (failure !== undefined) throw failure;
  };
}
