/**
 * Records since when a member runs a release that could raise the cluster version. The wait of rule V6 counts from then.
 *
 * The record is a field of the state file and of its copy, because the log must stay readable by the previous release.
 * That release ignores the field, and writes the copy without it whenever it starts. So after a member has gone back,
 * the next upgrade begins a new wait. So does a start from a copy of the files, like every other recovery.
 */
import { isDiskFull } from "../../base/errors.ts";
import { isMarkedAsNewCopy } from "./copies/rewound-mark.ts";
import { replaceFile } from "./fs/durable-files.ts";
import type { FileSystem } from "./fs/file-system.ts";
import { clusterVersionAt } from "./raised-format.ts";
import type { ServerPaths } from "./server-files.ts";
import {
  encodeStateFile,
  readCopyOfStateFile,
  type StateFileContent,
  type UpgradeStart,
} from "./state-file.ts";

/**
 * Saves `thisStart` in the state file, unless the member already had this release or needs no upgrade. Resolves to the
 * file's content. The caller must hold the directory's lock, and write the copy afterwards.
 */
export async function recordUpgradeStart(
  fs: FileSystem,
  files: ServerPaths,
  state: StateFileContent,
  thisStart: UpgradeStart,
): Promise<StateFileContent> {
  const isNeeded = clusterVersionAt(state.raisedAt) < thisStart.toVersion;
  if (state.upgrade === undefined && !isNeeded) return state;
  const isContinued =
    state.upgrade?.toVersion === thisStart.toVersion &&
    !(await hasOlderReleaseRun(fs, files, state.upgrade)) &&
    !(await isMarkedAsNewCopy(fs, files));
  if (isContinued) return state;
  const next = { ...state, upgrade: isNeeded ? thisStart : undefined };
  try {
    await replaceFile(fs, files.stateFile, encodeStateFile(next));
  } catch (error) {
    // A member with a full disk must start all the same. The next save of the state file includes the record.
    if (!isDiskFull(error)) throw error;
  }
  return next;
}

async function hasOlderReleaseRun(
  fs: FileSystem,
  files: ServerPaths,
  { sinceMs }: UpgradeStart,
): Promise<boolean> {
  const copy = await readCopyOfStateFile(fs, files.directory);
  return copy !== null && copy.upgrade?.sinceMs !== sinceMs;
}
