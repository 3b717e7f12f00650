/**
 * Keeps the history that a revision jump compacts (rule B2), as a directory of set-aside files. It has hard links to the
 * member's data files, so it takes no disk space until the member deletes its own. That is safe because a member never
 * changes a checkpoint, nor a segment that it has found at its start.
 */
import { nullIfRaftKvError } from "../../../base/errors.ts";
import { replaceFile } from "../fs/durable-files.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { readRequiredFile } from "../recovery/log-recovery.ts";
import { referencedFiles } from "../recovery/left-overs.ts";
import type { ServerPaths } from "../server-files.ts";
import { encodeStateFile, type StateFileContent } from "../state-file.ts";
import { createDirectoryForHistory, deleteSetAsideDirectory } from "./set-aside.ts";

export const HISTORY_NOT_KEPT_ERROR = "the history before the jump of the revision could not be kept";

/**
 * Resolves to the new directory. If the log continues, its last file is copied, so that it does not get the jump.
 * Rejects with RaftKvError, and then leaves no directory.
 */
export async function keepHistory(
  fs: FileSystem,
  files: ServerPaths,
  state: StateFileContent,
  log: "logContinues" | "logEnds",
): Promise<ServerPaths> {
  const kept = await createDirectoryForHistory(fs, files);
  try {
    for (const name of referencedFiles(state)) {
      const [from, to] = [`${files.directory}/${name}`, `${kept.directory}/${name}`];
      if (log === "logContinues" && name === state.log.at(-1))
        await replaceFile(fs, to, await readRequiredFile(fs, from));
      else if (fs.exists(from)) await fs.link(from, to);
    }
    await fs.syncDirectory(kept.directory);
    await replaceFile(fs, kept.stateFile, encodeStateFile(state));
    return kept;
  } catch (error) {
    await deleteSetAsideDirectory(fs, kept, "neverUsed").catch(nullIfRaftKvError);
    throw error;
  }
}
