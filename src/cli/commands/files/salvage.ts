import { basename, dirname } from "node:path";
import { isCorruptionError } from "../../../base/errors.ts";
import { bytesToJson, type TextOrBase64 } from "../../../base/json-bytes.ts";
import { decodeCommand } from "../../../engine/kv/commands/command-codec.ts";
import { KvStateMachine } from "../../../engine/kv/state-machine.ts";
import { closeSegments, loadCheckpoint } from "../../../engine/storage/snapshot/checkpoint-loading.ts";
import { chooseLatestReadableFiles, scanLog } from "../../../engine/storage/recovery/latest-state.ts";
import type { FileSystem } from "../../../engine/storage/fs/file-system.ts";
import { OsFileSystem } from "../../../engine/storage/fs/os-file-system.ts";
import { serverIdOfStateFile } from "../../../engine/storage/server-files.ts";
import { readSnapshotFile } from "../../../engine/storage/snapshot/snapshot-file.ts";
import {
  decodeStateFile,
  type StateFileContent,
  readCopyOfStateFile,
} from "../../../engine/storage/state-file.ts";
import { backupSummaryResult, outputDisplayName, writeBackup } from "./backup-output.ts";
import { exportStoreAsJsonLines } from "../../../backup/export.ts";
import { joinIntoTextChunks } from "../../../backup/text-chunks.ts";
import { argument, defineCommand } from "../../shared/command.ts";
import { UsageError } from "../../shared/result.ts";
import { filePathReader } from "../../shared/values.ts";
import { readRequiredFile, readSyncedEnd } from "../../../engine/storage/recovery/log-recovery.ts";
import { corruptFileError } from "../../../engine/storage/refusal.ts";
import { IGNORED_CONNECTION_OPTIONS } from "../../shared/connection/connection-options.ts";

export const salvageCommand = defineCommand({
  name: "salvage",
  summary: "Export the intact keys from the files of a stopped server that has damaged values",
  details:
    'The last resort for a cluster of one without a backup. The file has the format of "raftkv export": import it into a new ' +
    "cluster. The command lists the keys that are lost, and then has the exit code 1. It changes none of the server's files.",
  arguments: {
    server: argument(filePathReader, "The state file of the server"),
    file: argument(filePathReader, 'The file to write. "-" writes to stdout'),
  },
  sharedOptions: IGNORED_CONNECTION_OPTIONS,
  examples: ["salvage raft_state/server_0.json data.jsonl"],
  async run({ server, file }) {
    if (serverIdOfStateFile(basename(server)) === null)
      throw new UsageError(`${server} is not a state file, such as raft_state/server_0.json`);
    const fs = new OsFileSystem();
    const directory = `${dirname(server)}/${basename(server, ".json")}`;
    const { stateFileContent, snapshotDamage } = await chooseLatestReadableFiles(
      fs,
      directory,
      await readStateFileOrItsCopy(fs, server, directory),
    );
    const machine = new KvStateMachine();
    const content =
      stateFileContent.snapshot === null
        ? null
        : await readSnapshotFile(fs, `${directory}/${stateFileContent.snapshot}`);
    const segments =
      content === null
        ? []
        : await loadCheckpoint(fs, directory, content, stateFileContent.segments ?? [], -1);
    if (content === null) machine.setInitialClusterVersion(stateFileContent.identity.firstVersion);
    else machine.restore(content.state);
    const replayDamage = await replayLogUntilDamage(fs, directory, stateFileContent, machine);
    const logDamage =
      snapshotDamage === null
        ? replayDamage
        : `${snapshotDamage}; ${replayDamage ?? "the log ends before it"}`;
    const lost: TextOrBase64[] = [];
    let keys = 0;
    const lines = exportStoreAsJsonLines(
      machine.store,
      () => (keys += 1),
      (key) => lost.push(bytesToJson(key)),
    );
    const warnings = await writeBackup(fs, file, joinIntoTextChunks(lines)).finally(() =>
      closeSegments(segments),
    );
    const index = machine.appliedIndex;
    const losses = [
      ...lost.map((key) => `lost: ${JSON.stringify(key)}`),
      ...(logDamage === null ? [] : [`lost: the writes after entry ${index}: ${logDamage}`]),
    ];
    const text = [
      `saved ${keys} keys of the state at entry ${index} to ${outputDisplayName(file)}`,
      ...losses,
    ].join("\n");
    const json = { ok: losses.length === 0, file, index, keys, lost, logDamage };
    return { ...backupSummaryResult(file, text, warnings, json), exitCode: json.ok ? 0 : 1 };
  },
});

/** Reads the state file, falling back to its copy if it is damaged or missing. */
async function readStateFileOrItsCopy(
  fs: FileSystem,
  path: string,
  directory: string,
): Promise<StateFileContent> {
  try {
    if (!fs.exists(path)) throw corruptFileError(path, null, "there is no such file, and no copy of it");
    return decodeStateFile(path, await readRequiredFile(fs, path));
  } catch (error) {
    const copy = isCorruptionError(error) ? await readCopyOfStateFile(fs, directory) : null;
    if (copy === null) throw error;
    return copy;
  }
}

/**
 * Applies the log, including uncommitted entries. Resolves to a description of the damage that stopped the replay, or
 * to null.
 */
async function replayLogUntilDamage(
  fs: FileSystem,
  directory: string,
  state: StateFileContent,
  machine: KvStateMachine,
): Promise<string | null> {
  try {
    await scanLog(fs, directory, state, machine.appliedIndex, ({ index, payload }) => {
      if (payload.kind === "command") machine.apply(index, decodeCommand(payload.command));
      else machine.skipNonCommandEntry(index);
    });
    const synced = (await readSyncedEnd(fs, directory, state))?.index ?? 0;
    return synced > machine.appliedIndex
      ? `the log has lost its end: it was synced up to entry ${synced}`
      : null;
  } catch (error) {
    if (!isCorruptionError(error)) throw error;
    return error.message;
  }
}
