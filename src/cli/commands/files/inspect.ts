import { stat } from "node:fs/promises";
import { basename, dirname, resolve } from "node:path";
import { requireDefined, unreachable } from "../../../base/assert.ts";
import { nullIfRaftKvError, RaftKvError } from "../../../base/errors.ts";
import { NON_BCRYPT_USERS_WARNING } from "../../../engine/kv/auth/password-hash.ts";
import {
  findCurrentCheckpoint,
  toUnusableFileReason,
  inspectCheckpoint,
  inspectLog,
  inspectSegments,
  inspectSnapshot,
  type Checkpoint,
  type LogInspection,
} from "../../../backup/inspection.ts";
import type {
  UnusableFileReason,
  FileContent,
  ServerInspection,
  StartupPrediction,
} from "../../../backup/inspection.ts";
import type { FileSystem } from "../../../engine/storage/fs/file-system.ts";
import { isFormat1LogFile } from "../../../engine/storage/legacy/format1-names.ts";
import { OsFileSystem } from "../../../engine/storage/fs/os-file-system.ts";
import { isLogFile, snapshotIndexOf, serverIdOfStateFile } from "../../../engine/storage/server-files.ts";
import { readSnapshotFile } from "../../../engine/storage/snapshot/snapshot-file.ts";
import { inspectStateDirectory, type DirectoryInspection } from "../../../frontend/supervisor/inspection.ts";
import { ProcessTable } from "../../../frontend/supervisor/process-table.ts";
import { fileRecords, textRecords } from "./file-records.ts";
import { useFileOrSpoolStdin } from "../../../backup/backup-input.ts";
import { argument, defineCommand } from "../../shared/command.ts";
import { verdictResult, type FinishedCommand } from "../../shared/result.ts";
import { renderTable, type Cell } from "../../shared/table.ts";
import { printAll, printData } from "../../shared/terminal.ts";
import { filePathReader } from "../../shared/values.ts";
import { pluralize } from "../../../base/format.ts";
import { IGNORED_CONNECTION_OPTIONS } from "../../shared/connection/connection-options.ts";

export const inspectCommand = defineCommand({
  name: "inspect",
  summary: "Check a state directory or a backup for damage, or print a file of a server as JSON",
  details:
    "For each server the command says whether it would start, and what it would repair. It changes nothing, and the " +
    "servers may be running. Of a log file, a checkpoint, a segment or another file of a server it prints the records, each as a line of JSON. The exit code is 1 if anything " +
    "is damaged. --json gives more details.",
  arguments: {
    path: argument(
      filePathReader,
      'A state directory, a file in it, or a backup. "-" reads a backup from stdin',
    ),
  },
  sharedOptions: IGNORED_CONNECTION_OPTIONS,
  examples: [
    "inspect raft_state",
    "inspect backup.json",
    "inspect raft_state/server_0/log-0000000000000001.bin",
    "inspect raft_state/server_0/segment-00000001.values",
  ],
  async run({ path: name, json }) {
    await using input = await useFileOrSpoolStdin(name);
    const { path } = input;
    const fs = new OsFileSystem();
    if ((await stat(path)).isDirectory()) {
      const running =
        (await new ProcessTable(resolve(path)).listRunningServers().catch(nullIfRaftKvError)) ?? [];
      const directory = await inspectStateDirectory(fs, path, new Set(running.map(({ id }) => id)));
      return verdictResult(directory.sound, describeDirectory(directory), directory);
    }
    if (isLogFile(basename(path)) || isFormat1LogFile(basename(path)))
      return printLog(await inspectLog(fs, path), json);
    const records = fileRecords(fs, path);
    if (records !== null) return printRecords(records, json);
    const checkpoint = await findCurrentCheckpoint(fs, dirname(path));
    if (checkpoint !== null && basename(checkpoint.path) === basename(path))
      return showCheckpoint(fs, checkpoint);
    const snapshot = await inspectSnapshot(fs, path);
    const { content, damage } = snapshot;
    if (content === null) await refuseCheckpointWithoutStateFile(fs, path);
    const text =
      content === null
        ? formatUnusableFileReason(requireDefined(damage, `${path} has neither content nor damage`))
        : `${name}: ${describeFileContent(content)}; not damaged`;
    const users = content?.kind === "snapshot" ? content.usersWithoutBcrypt : undefined;
    const advice = users === undefined ? "" : `\n${NON_BCRYPT_USERS_WARNING}: ${JSON.stringify(users)}`;
    return verdictResult(content !== null, text + advice, snapshot);
  },
});

/**
 * Throws if `path` is a checkpoint that no state file refers to. Without the state file, the checkpoint's segments
 * cannot be loaded, so `raftkv inspect` would misreport it as a truncated backup.
 */
async function refuseCheckpointWithoutStateFile(fs: FileSystem, path: string): Promise<void> {
  const directory = dirname(resolve(path));
  if (snapshotIndexOf(basename(path)) === null || serverIdOfStateFile(`${basename(directory)}.json`) === null)
    return;
  if ((await readSnapshotFile(fs, path).catch(nullIfRaftKvError)) === null) return;
  throw new RaftKvError(
    "failedPrecondition",
    `${path} cannot be checked, because no state file names it: inspect ${dirname(directory)}`,
  );
}

async function printLog(log: LogInspection, asJson: boolean): Promise<FinishedCommand> {
  await printAll(formatLogEntriesInChunks(log, asJson), printData);
  return damageToCliResult(log.damage);
}

/** Yields the log as text: one line for each entry, or one JSON document with --json. */
function* formatLogEntriesInChunks({ entries, damage }: LogInspection, asJson: boolean): Generator<string> {
  const separator = asJson ? "," : "\n";
  if (asJson) yield '{"entries":[';
  for (const [at, entry] of entries.entries())
    yield `${at === 0 ? "" : separator}${stringifyWithBigints(entry)}`;
  yield asJson ? `],"damage":${JSON.stringify(damage)}}\n` : "\n";
}

/** Prints each record on a line as it is read. With --json, damage is reported in a final line. */
async function printRecords(records: AsyncIterable<object>, asJson: boolean): Promise<FinishedCommand> {
  const damage = await printAll(jsonLines(records), printData).then(() => null, toUnusableFileReason);
  if (asJson && damage !== null) await printData(`${stringifyWithBigints({ damage })}\n`);
  return damageToCliResult(damage);
}

function damageToCliResult(damage: UnusableFileReason | null): FinishedCommand {
  const stderr = damage === null ? null : formatUnusableFileReason(damage);
  return verdictResult(damage === null, null, null, stderr);
}

async function* jsonLines(records: AsyncIterable<object>): AsyncGenerator<string> {
  for await (const record of records) yield `${stringifyWithBigints(record)}\n`;
}

/** Prints a checkpoint's records on stdout, and reports on stderr whether the checkpoint or its segments are damaged. */
async function showCheckpoint(fs: FileSystem, checkpoint: Checkpoint): Promise<FinishedCommand> {
  const { path, content, damage: own } = await inspectCheckpoint(fs, checkpoint);
  const damage =
    own ?? (await inspectSegments(fs, checkpoint)).find((file) => file.damage !== null)?.damage ?? null;
  const records = content === null ? [] : await Array.fromAsync(textRecords(fs, path));
  const stdout = content === null ? null : records.map(stringifyWithBigints).join("\n");
  const stderr =
    content === null || damage !== null
      ? formatUnusableFileReason(requireDefined(damage, `${path} has neither content nor damage`))
      : `${path}: ${describeFileContent(content)}; not damaged`;
  return verdictResult(damage === null, stdout, { path, content, damage, records }, stderr);
}

/** Serializes to JSON with 64-bit integers, such as lease ids, as strings. */
function stringifyWithBigints(value: object): string {
  return JSON.stringify(value, (_, field: unknown) => (typeof field === "bigint" ? `${field}` : field));
}

function formatUnusableFileReason({ code, message }: UnusableFileReason): string {
  return `${code}: ${message}`;
}

function describeDirectory({ stateDir, cluster, faults, servers, sound }: DirectoryInspection): string {
  const ids = cluster?.members.map(({ id }) => id).join(", ");
  const missing = faults.length === 0 ? "servers without a frontend" : "no readable record of a cluster";
  const record = cluster === null ? missing : `cluster ${cluster.clusterId}, servers ${ids}`;
  const refusals = servers.flatMap(({ start }) => (start.kind === "refuses" ? [start.why] : []));
  const damages = servers.flatMap(({ files }) => files.flatMap(({ damage }) => damage ?? []));
  const isNewer = [...faults, ...refusals, ...damages].every(({ code }) => code === "newer");
  const isIncomplete = cluster !== null && cluster.state !== "started";
  return [
    [
      `${stateDir}: ${record}${isIncomplete ? " (its creation was interrupted)" : ""}`,
      ...faults.map(formatUnusableFileReason),
    ],
    ...servers.map((server) => serverInspectionLines(server, stateDir)),
    [
      sound
        ? "nothing is damaged"
        : `${isNewer ? "there are files of a newer raftkv" : "there is damage"}: see above`,
    ],
  ]
    .map((lines) => lines.join("\n"))
    .join("\n\n");
}

function serverInspectionLines(
  { serverId, files, start, lastEntry }: ServerInspection,
  stateDir: string,
): readonly string[] {
  const rows = files.map(({ path, content, damage }): readonly Cell[] => {
    const name = path.slice(stateDir.length + 1);
    return content === null
      ? [name, null, { text: damage?.code ?? "damaged", colour: "red" }]
      : [name, describeFileContent(content), "ok"];
  });
  const details = [
    ...(rows.length === 0 ? [] : renderTable(["FILE", "CONTENT", "CHECK"], rows).split("\n")),
    ...files.flatMap(({ damage }) => (damage === null ? [] : [formatUnusableFileReason(damage)])),
    ...(start.kind === "starts" ? start.repairs.map((repair) => `would repair: ${repair}`) : []),
    ...(lastEntry === null ? [] : [`as a survivor: term ${lastEntry.term}, index ${lastEntry.index}`]),
  ];
  return [`server ${serverId}: ${startOutcomeText(start)}`, ...details.map((line) => `  ${line}`)];
}

function startOutcomeText(start: StartupPrediction): string {
  switch (start.kind) {
    case "starts":
      return "would start";
    case "refuses":
      return `would not start: ${start.why.message}`;
    case "running":
      return "running";
    default:
      return unreachable(start);
  }
}

function describeFileContent(content: FileContent): string {
  switch (content.kind) {
    case "state": {
      const { currentTerm, votedFor } = content.state.hardState;
      return `term ${currentTerm}, ${votedFor === null ? "no vote" : `vote for server ${votedFor}`}`;
    }
    case "snapshot": {
      const { format, revision, position, keys } = content;
      const backup = format === undefined ? "" : `in the format of ${format}, revision ${revision}, `;
      return `${backup}state at entry ${position.index}${keys === null ? "" : `, ${pluralize(keys, "key")}`}`;
    }
    case "keys":
    case "values":
      return `${content.records} ${content.kind}, ${content.checkedBytes} bytes`;
    case "log": {
      const { firstIndex, lastIndex } = content;
      return lastIndex < firstIndex ? "no entries" : `entries ${firstIndex} to ${lastIndex}`;
    }
    default:
      return unreachable(content);
  }
}
