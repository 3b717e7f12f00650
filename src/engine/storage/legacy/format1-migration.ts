/**
 * Converts the files of a server from format 1. Each step is durable before the next one begins:
 *
 *   1. Write the snapshot and the log under their new names, beside the old files.
 *   2. Replace the state file.
 *   3. Continue with normal startup, which deletes the old files because the state file does not list them.
 *
 * If the conversion is interrupted before step 2, the old release can still use the directory, and the next conversion
 * starts over.
 */
import { RaftKvError } from "../../../base/errors.ts";
import { encodeStateSections } from "../../kv/state/kv-state.ts";
import type { MemberId } from "../../raft/entry.ts";
import { LOG_ORIGIN } from "../../raft/snapshot-position.ts";
import { replaceFile } from "../fs/durable-files.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { LogRecordEncoder } from "../log/log-record.ts";
import { encodeLogFileHeader } from "../log/log-file.ts";
import { isServerDataFile, logFileName, snapshotName, type ServerPaths } from "../server-files.ts";
import { SnapshotFileWriter } from "../snapshot/snapshot-writer.ts";
import { encodeStateFile } from "../state-file.ts";
import { FORMAT_1_RESERVE_FILE, isFormat1DataFile } from "./format1-names.ts";
import { loadFormat1Files, readFormat1State, type LoadedFormat1Files } from "./format1-server.ts";
import { removeFile } from "../fs/removal.ts";

/**
 * Migrates the files if they have format 1, and resolves to a log message for each change. The caller holds the
 * server's lock. Rejects with the errors of `loadServerFiles`, or with RaftKvError "diskFull" or "io".
 */
export async function migrateFormat1(
  fs: FileSystem,
  files: ServerPaths,
  serverId: MemberId,
): Promise<readonly string[]> {
  const server = await loadFormat1Files(fs, files, serverId);
  if (server === null) return [];
  const { directory } = files;
  const { identity, hardState } = server.stateFileContent;
  try {
    await removePartialMigration(fs, files);
    await removeFile(fs, `${directory}/${FORMAT_1_RESERVE_FILE}`, "noData");
    const snapshot = await writeSnapshot(fs, directory, server);
    const log = await writeLog(fs, directory, server);
    await fs.syncDirectory(directory);
    await replaceFile(fs, files.stateFile, encodeStateFile({ identity, hardState, snapshot, log }));
    return server.descriptionsOfRepairs;
  } catch (error) {
    if (!(error instanceof RaftKvError) || error.code !== "diskFull") throw error;
    // If the state file was already replaced, the new files are in use and must not be deleted.
    if ((await readFormat1State(fs, files)) === null) throw error;
    await removePartialMigration(fs, files);
    const advice = "The old files are unchanged: make room for a second copy of them, and start again";
    throw new RaftKvError(
      "diskFull",
      `cannot convert ${directory} from format 1: ${error.message}. ${advice}`,
      { cause: error },
    );
  }
}

async function removePartialMigration(
  fs: FileSystem,
  { directory, temporaryStateFile }: ServerPaths,
): Promise<void> {
  await removeFile(fs, temporaryStateFile, "noData");
  for (const name of (await fs.listDirectory(directory)) ?? []) {
    if (isServerDataFile(name) && !isFormat1DataFile(name))
      await removeFile(fs, `${directory}/${name}`, "neverUsed");
  }
}

/** Writes the converted snapshot, if there is one. Resolves to its file name. */
async function writeSnapshot(
  fs: FileSystem,
  directory: string,
  { snapshot }: LoadedFormat1Files,
): Promise<string | null> {
  if (snapshot === null) return null;
  const { position } = snapshot.info;
  const name = snapshotName(position.index);
  const writer = await SnapshotFileWriter.create(fs, `${directory}/${name}`, { ...snapshot, position });
  try {
    for (const section of encodeStateSections(snapshot.state)) await writer.append(section);
    await writer.finish();
  } catch (error) {
    await writer.abandon().catch(() => {});
    throw error;
  }
  return name;
}

/** Writes the converted log. Resolves to its file names. */
async function writeLog(
  fs: FileSystem,
  directory: string,
  { stateFileContent: state, snapshot, entries }: LoadedFormat1Files,
): Promise<readonly string[]> {
  if (entries.length === 0) return [];
  const { index, term } = snapshot?.info.position ?? LOG_ORIGIN;
  const records = new LogRecordEncoder();
  // The whole file is synced before it is used, so it cannot contain a torn write. `wereEarlierRecordsSynced` tells recovery that
  // the preceding entries were durable, so that damage to them is reported as corruption.
  for (const entry of entries) records.add({ entry, wereEarlierRecordsSynced: true });
  const name = logFileName(index + 1);
  const path = `${directory}/${name}`;
  await fs.writeFile(
    path,
    Buffer.concat([encodeLogFileHeader(state.identity, index + 1, term), records.bytes]),
  );
  await fs.syncFile(path);
  return [name];
}
