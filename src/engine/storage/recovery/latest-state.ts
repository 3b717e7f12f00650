/** Finds out which files of a stopped server are the latest, when its state file may be an older one that was put back. */
import { nullIfExpected } from "../../../base/errors.ts";
import { completeAssembly } from "../copies/assembly.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { logFileName, snapshotIndexOf } from "../server-files.ts";
import { isOlderThanCopy, readStateCopy, type ServerState } from "../state-file.ts";

/** Resolves to `state`, unless its copy or the directory has later files. A log file that is named and lost stays named. */
export async function latestState(
  fs: FileSystem,
  directory: string,
  state: ServerState,
): Promise<ServerState> {
  const copy = await readStateCopy(fs, directory);
  const isOwn =
    copy?.identity.clusterId === state.identity.clusterId &&
    copy.identity.serverId === state.identity.serverId;
  const named = isOwn && !isOlderThanCopy(copy, state) && namesLaterFiles(copy, state) ? copy : state;
  const found = await completeAssembly(fs, directory, named).catch(nullIfExpected);
  if (found === null || !namesLaterFiles(found.state, named)) return named;
  const next = logFileName(found.last.index + 1);
  return {
    ...found.state,
    log: [...new Set([...found.state.log, ...named.log.filter((name) => name >= next)])],
  };
}

function namesLaterFiles(a: ServerState, b: ServerState): boolean {
  const lead = (snapshotIndexOf(a.snapshot ?? "") ?? 0) - (snapshotIndexOf(b.snapshot ?? "") ?? 0);
  return lead === 0 ? (a.log.at(-1) ?? "") > (b.log.at(-1) ?? "") : lead > 0;
}
