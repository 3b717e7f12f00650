/**
 * Decides what becomes of the files that a state file does not name. A crash leaves such files, and the named ones cover them. An older
 * copy of the state file, or a mistake of an operator, leaves files that may be the last copy of their data (P15).
 */
import { SEGMENT_PARTS } from "../../kv/store/value-segment.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { STOP_MARK } from "../log/commit-files.ts";
import { readFragment } from "../rebuild/log-fragment.ts";
import { isSettingAside, listSetAside, setAside } from "../rebuild/set-aside.ts";
import { corrupted, unusable } from "../refusal.ts";
import {
  isLogFile,
  isServerData,
  isValueFile,
  logFileName,
  snapshotIndexOf,
  valueFileName,
  type ServerFiles,
} from "../server-files.ts";
import type { ServerState } from "../state-file.ts";
import { firstRecordOf } from "../text-record.ts";
import { readNamed, type RecoveredLog } from "./log-recovery.ts";
import { removeFile } from "../fs/removal.ts";

/** The first line of a snapshot lists the members. */
const HEADER_BYTES = 16 * 1024;

export interface LeftOvers {
  readonly names: readonly string[];
  /** Whether the named files have all their acknowledged data. Otherwise a start sets them aside. */
  readonly areCovered: boolean;
}

/** Resolves to the names of the data files that `state` does not name. */
export async function unnamedFiles(
  fs: FileSystem,
  { directory }: ServerFiles,
  { snapshot, log, segments = [] }: ServerState,
): Promise<readonly string[]> {
  const values = segments.flatMap((number) => SEGMENT_PARTS.map((part) => valueFileName(number, part)));
  const named = new Set([snapshot, ...log, ...values, STOP_MARK]);
  return ((await fs.listDirectory(directory)) ?? []).filter((name) => isServerData(name) && !named.has(name));
}

/** Rejects with RaftKvError: "corruption" if the files show that `state` is an older copy, and "failedPrecondition" for a foreign one. */
export async function findLeftOvers(
  fs: FileSystem,
  files: ServerFiles,
  state: ServerState,
  { base, last }: RecoveredLog,
): Promise<LeftOvers> {
  const names = await unnamedFiles(fs, files, state);
  if (await isSettingAside(fs, files, state)) return { names, areCovered: false };
  for (const name of names.filter(isLogFile)) {
    // Those before the log can be gigabytes: see kept-log.ts.
    if ((await isOfThisCluster(fs, `${files.directory}/${name}`, state)) && name > logFileName(base.index))
      await refuseLaterLog(fs, files, state, name, last.index);
  }
  // A crash during --force-new-cluster leaves a checkpoint of the new cluster at this index.
  const forcedIndex = Math.max(last.index, snapshotIndexOf(state.snapshot ?? "") ?? 0) + 1;
  for (const name of names.filter((each) => (snapshotIndexOf(each) ?? forcedIndex) !== forcedIndex))
    await isOfThisCluster(fs, `${files.directory}/${name}`, state);
  const hasLaterState = names.some((name) => (snapshotIndexOf(name) ?? 0) > last.index);
  return { names, areCovered: !hasLaterState && !(await hasReturnedSegment(fs, files, state, names)) };
}

/** Deletes the files, or sets them aside. The caller holds the lock. */
export async function clearLeftOvers(
  fs: FileSystem,
  files: ServerFiles,
  { names, areCovered }: LeftOvers,
): Promise<void> {
  // The previous process may have been killed between replacing the state file and making its name durable.
  await fs.syncDirectory(files.stateDir);
  if (!areCovered) await setAside(fs, files, names);
  else for (const name of names) await removeFile(fs, `${files.directory}/${name}`, "covered");
}

/** Resolves to false for a log file or a snapshot from before --force-new-cluster. Rejects for a foreign one. */
async function isOfThisCluster(fs: FileSystem, path: string, { identity }: ServerState): Promise<boolean> {
  const file = await fs.openRead(path);
  const start = file === null ? null : await file.read(0, HEADER_BYTES).finally(() => file.close());
  const { clusterId = identity.clusterId, serverId = identity.serverId } = JSON.parse(
    firstRecordOf(start) ?? "{}",
  );
  if (identity.formerClusters?.includes(clusterId) === true) return false;
  if (clusterId === identity.clusterId && serverId === identity.serverId) return true;
  const owner = clusterId === identity.clusterId ? `server ${serverId}` : `cluster ${clusterId}`;
  throw unusable(
    path,
    `belongs to ${owner}: move its files away, with the segments that the state file does not name`,
  );
}

/** Entries leave the end of the log only when a later leader replaces them. So those that a crash leaves have a term before currentTerm. */
async function refuseLaterLog(
  fs: FileSystem,
  { stateFile, directory }: ServerFiles,
  { hardState }: ServerState,
  name: string,
  lastIndex: LogIndex,
): Promise<void> {
  const fragment = readFragment(name, await readNamed(fs, `${directory}/${name}`));
  const last = fragment.entries.get(fragment.lastIndex);
  if (last === undefined || last.index <= lastIndex || last.term < hardState.currentTerm) return;
  throw corrupted(
    stateFile,
    null,
    `it is an older copy, and does not name the log after entry ${lastIndex} (${name})`,
  );
}

/** Resolves to whether an operator may have put back a segment whose values the member has given up as lost. */
async function hasReturnedSegment(
  fs: FileSystem,
  files: ServerFiles,
  { segments = [] }: ServerState,
  names: readonly string[],
): Promise<boolean> {
  const newest = valueFileName(
    segments.reduce((a, b) => Math.max(a, b), 0),
    "keys",
  );
  const older = names.filter((name) => isValueFile(name) && name < newest);
  const aside = older.length === 0 ? [] : await listSetAside(fs, files);
  return aside.some(({ directory }) => older.some((name) => fs.exists(`${directory}/${name}`)));
}
