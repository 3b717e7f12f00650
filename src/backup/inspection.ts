/**
 * Checks the files of a server without changing anything: no lock is taken, and no file is opened for writing. So it
 * also works while the server runs.
 */
import { basename, dirname, resolve } from "node:path";
import { unreachable } from "../base/assert.ts";
import { nullIfRaftKvError, RaftKvError } from "../base/errors.ts";
import { decodeCommand } from "../engine/kv/commands/command-codec.ts";
import { usersWithoutBcrypt } from "../engine/kv/auth/password-hash.ts";
import type { Command } from "../engine/kv/commands/command.ts";
import { decodeCopiedVersionsAndLeases } from "../engine/kv/standby/items.ts";
import type { StandbyUpdate } from "../engine/kv/standby/standby-step.ts";
import { SEGMENT_PARTS, type SegmentInfo, type SegmentPart } from "../engine/kv/store/value-segment.ts";
import type { Configuration } from "../engine/raft/configuration.ts";
import type { Entry, LogIndex, MemberId, Term } from "../engine/raft/entry.ts";
import type { LogPosition } from "../engine/raft/snapshot-position.ts";
import { readBackupFile } from "./backup-file.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import { convertEntry } from "../engine/storage/legacy/format1-entry.ts";
import { format1FilesInUse, isFormat1LogFile } from "../engine/storage/legacy/format1-names.ts";
import { hasIncompleteHeader, scanFormat1LogFile } from "../engine/storage/legacy/format1-log-file.ts";
import { loadFormat1Files } from "../engine/storage/legacy/format1-server.ts";
import { decodeFormat1State } from "../engine/storage/legacy/format1-state.ts";
import { readLogFile, scanLogFile } from "../engine/storage/log/log-file.ts";
import { NewerFormatError } from "../engine/storage/refusal.ts";
import { serverPaths, segmentFileName } from "../engine/storage/server-files.ts";
import { loadServerFiles } from "../engine/storage/recovery/server-recovery.ts";
import { readStoppedServerFiles } from "../engine/storage/recovery/stopped-server.ts";
import { decodeStateFile, type StateFileContent } from "../engine/storage/state-file.ts";
import { closeSegments, loadCheckpoint } from "../engine/storage/snapshot/checkpoint-loading.ts";
import { readSnapshotFile } from "../engine/storage/snapshot/snapshot-file.ts";
import { openFileFromOffset, verifyFileChecksum } from "../engine/storage/values/segment-reading.ts";
import { readRequiredFile } from "../engine/storage/recovery/log-recovery.ts";

/** The reason why a file cannot be used. JSON output shows only the `message` string. */
export class UnusableFileReason {
  readonly message: string;
  readonly code: "damaged" | "newer";

  constructor(message: string, code: UnusableFileReason["code"] = "damaged") {
    this.message = message;
    this.code = code;
  }

  toJSON(): string {
    return this.message;
  }
}

/** Converts a caught RaftKvError to a `UnusableFileReason`, and rethrows any other error. */
export function toUnusableFileReason(error: unknown): UnusableFileReason {
  if (!(error instanceof RaftKvError)) throw error;
  return new UnusableFileReason(error.message, error instanceof NewerFormatError ? "newer" : "damaged");
}

export interface FileInspection {
  readonly path: string;
  /** null if the file is damaged or cannot be read. */
  readonly content: FileContent | null;
  /** Why the file is unusable; null if it is intact. The message begins with the file's path. */
  readonly damage: UnusableFileReason | null;
}

export type FileContent =
  | { readonly kind: "state"; readonly state: StateFileContent }
  /** `keys` is null if a segment of a checkpoint is damaged. */
  | {
      readonly kind: "snapshot";
      readonly position: LogPosition;
      readonly keys: number | null;
      /** `format` and `revision` are set only for a backup file. */
      readonly format?: "etcd" | "RaftKV";
      readonly revision?: number;
      /** The backup's users whose password hash is not bcrypt. These users could not log in to etcd. Absent if there are none. */
      readonly usersWithoutBcrypt?: readonly string[];
    }
  /** A segment's keys or values file. Only the bytes that the checkpoint refers to are checked. */
  | { readonly kind: SegmentPart; readonly records: number; readonly checkedBytes: number }
  /** `lastIndex` is `firstIndex` - 1 if there is no entry. */
  | { readonly kind: "log"; readonly firstIndex: LogIndex; readonly lastIndex: LogIndex };

/** A log entry, decoded for display. A no-op has neither a command nor a configuration. */
export interface InspectedEntry {
  readonly index: LogIndex;
  readonly term: Term;
  readonly command?: Command | InspectedStandbyCommand;
  readonly configuration?: Configuration;
}

interface InspectedStandbyCommand {
  readonly kind: "standby";
  readonly step: Omit<StandbyUpdate, "items"> & { readonly items: readonly object[] };
}

export interface LogInspection {
  /** The file's entries. If the file is damaged, only those before the first damage. */
  readonly entries: readonly InspectedEntry[];
  /** The first damage in the file; null if there is none. The message begins with the file's path. */
  readonly damage: UnusableFileReason | null;
}

/** A prediction of what would happen if the server were started with its current files. */
export type StartupPrediction =
  /** The server would start after these repairs, described in one line each. */
  | { readonly kind: "starts"; readonly repairs: readonly string[] }
  | { readonly kind: "refuses"; readonly why: UnusableFileReason }
  | { readonly kind: "running" };

export interface ServerInspection {
  readonly serverId: MemberId;
  readonly files: readonly FileInspection[];
  readonly start: StartupPrediction;
  /**
   * The last log entry that --force-new-cluster would keep. null if the server is running, or if --force-new-cluster
   * would refuse the files.
   */
  readonly lastEntry: LogPosition | null;
}

export const REDACTED_TEXT = "(hidden)";

/**
 * How many times a running server's files are read before damage is reported. A file can look damaged merely because it
 * changed during the read.
 */
const MAX_INSPECTION_ATTEMPTS = 3;

/** Checks every file of one server. */
export async function inspectServer(
  fs: FileSystem,
  stateDir: string,
  serverId: MemberId,
  isRunning: boolean,
): Promise<ServerInspection> {
  const readState = async (): Promise<Buffer> =>
    Buffer.from(
      (await fs.readFile(serverPaths(stateDir, serverId).stateFile).catch(nullIfRaftKvError)) ?? [],
    );
  for (let attempt = 1; ; attempt++) {
    const before = await readState();
    const files = await inspectFiles(fs, stateDir, serverId);
    const start: StartupPrediction = isRunning
      ? { kind: "running" }
      : await predictServerStartup(fs, stateDir, serverId);
    const lastEntry = isRunning
      ? null
      : await readLastLogPosition(fs, stateDir, serverId).catch(nullIfRaftKvError);
    const inspection = { serverId, files, start, lastEntry };
    if (attempt === MAX_INSPECTION_ATTEMPTS || isUndamagedAndStartable(inspection)) return inspection;
    // A running server changes its files during the inspection, which can look like damage. So retry if the server is
    // running. `isRunning` misses members that run in containers or with etcd's flags, so also retry if the state file
    // has changed.
    if (!isRunning && before.equals(await readState())) return inspection;
  }
}

/** Returns whether no file is damaged and the server would start. */
export function isUndamagedAndStartable({ files, start }: ServerInspection): boolean {
  return files.every(({ damage }) => damage === null) && start.kind !== "refuses";
}

/** Checks a snapshot file, which need not belong to a server. */
export async function inspectSnapshot(fs: FileSystem, path: string): Promise<FileInspection> {
  return inspectFile(path, async () => {
    await using backup = await readBackupFile(fs, path);
    const { info, state } = backup;
    const users = usersWithoutBcrypt(state.auth);
    return {
      kind: "snapshot",
      position: info.position,
      keys: state.store.keyCount,
      format: backup.hasEtcdFormat ? "etcd" : "RaftKV",
      revision: state.store.revision,
      ...(users.length > 0 && { usersWithoutBcrypt: users }),
    };
  });
}

/** Reads the log file at `path`, without checking which server wrote it. */
export async function inspectLog(fs: FileSystem, path: string): Promise<LogInspection> {
  const entries: InspectedEntry[] = [];
  try {
    const bytes = await readRequiredFile(fs, path);
    const add = (entry: Entry): number => entries.push(inspectEntry(entry));
    // Show every write, even a retry of an earlier one. Duplicates cannot be recognized without the earlier log files.
    if (isFormat1LogFile(basename(path)))
      scanFormat1LogFile(path, bytes, (entry) =>
        add(convertEntry(entry, { recordUnlessDuplicate: () => true })),
      );
    else scanLogFile(path, bytes, add);
    return { entries, damage: null };
  } catch (error) {
    return { entries, damage: toUnusableFileReason(error) };
  }
}

function inspectEntry({ index, term, payload }: Entry): InspectedEntry {
  switch (payload.kind) {
    case "noop":
      return { index, term };
    case "configuration":
      return { index, term, configuration: payload.configuration };
    case "command":
      return { index, term, command: withoutSecrets(decodeCommand(payload.command)) };
    default:
      return unreachable(payload);
  }
}

/** Redacts password hashes and token keys, because operators may pass the output on to others. */
function withoutSecrets(command: Command): Command | InspectedStandbyCommand {
  if (command.kind === "standby") {
    const { items, users } = command.step;
    return {
      ...command,
      step: { ...command.step, items: decodeStandbyChangesForDisplay(items), users: users && REDACTED_TEXT },
    };
  }
  if (command.kind !== "auth") return command;
  const { change } = command;
  if ("tokenKey" in change) return { ...command, change: { ...change, tokenKey: REDACTED_TEXT } };
  const hasPassword = "passwordHash" in change && change.passwordHash !== null;
  return hasPassword ? { ...command, change: { ...change, passwordHash: REDACTED_TEXT } } : command;
}

/**
 * Decodes the changes in a standby's replication command. A malformed change does not count as file damage: a command
 * is logged before the state machine can refuse it, so an intact log can contain one.
 */
function decodeStandbyChangesForDisplay(items: Buffer): readonly object[] {
  try {
    return Array.from(decodeCopiedVersionsAndLeases(items), (item) => {
      if ("id" in item) return item;
      const { bytes, start, length } = item.value;
      return { ...item, value: bytes.toString("latin1", start, start + length) };
    });
  } catch (error) {
    if (!(error instanceof RaftKvError)) throw error;
    return [{ malformed: error.message }];
  }
}

/** Checks the state file, and every file that it names. */
async function inspectFiles(
  fs: FileSystem,
  stateDir: string,
  serverId: MemberId,
): Promise<readonly FileInspection[]> {
  const { stateFile, directory } = serverPaths(stateDir, serverId);
  if (!fs.exists(stateFile)) return [];
  const first = await inspectFile(stateFile, async () => {
    const bytes = await readRequiredFile(fs, stateFile);
    const old = decodeFormat1State(stateFile, bytes);
    if (old === null) return { kind: "state", state: decodeStateFile(stateFile, bytes) };
    return {
      kind: "state",
      state: { ...old, ...format1FilesInUse((await fs.listDirectory(directory)) ?? []) },
    };
  });
  if (first.content?.kind !== "state") return [first];
  const { identity, snapshot, log, segments } = first.content.state;
  // The checkpoint's segments are checked only after the log files, because a running server may delete the log files
  // soon.
  const checkpoint =
    segments === undefined ? null : await readCheckpointInfo(fs, directory, first.content.state);
  const logs: FileInspection[] = [];
  for (const name of log) {
    const path = `${directory}/${name}`;
    logs.push(
      await inspectFile(path, async () => {
        if (isFormat1LogFile(name)) return inspectFormat1LogFile(path, await readRequiredFile(fs, path));
        const { header, entries } = readLogFile(path, await readRequiredFile(fs, path), identity);
        const { firstIndex } = header;
        return { kind: "log", firstIndex, lastIndex: firstIndex + entries.length - 1 };
      }),
    );
  }
  if (snapshot === null) return [first, ...logs];
  const path = `${directory}/${snapshot}`;
  if (checkpoint === null) return [first, await inspectSnapshot(fs, path), ...logs];
  return [
    first,
    await inspectCheckpoint(fs, checkpoint),
    ...logs,
    ...(await inspectSegments(fs, checkpoint)),
  ];
}

export interface Checkpoint {
  readonly path: string;
  readonly segmentNumbers: readonly number[];
  /** The segments by segment number. Empty if the checkpoint is damaged. */
  readonly segments: ReadonlyMap<number, SegmentInfo>;
}

/** Resolves to the checkpoint in use in a server's directory; null if there is none, or no readable state file. */
export async function findCurrentCheckpoint(fs: FileSystem, directory: string): Promise<Checkpoint | null> {
  const path = `${resolve(directory)}.json`;
  const { content } = await inspectFile(path, async () => {
    return { kind: "state", state: decodeStateFile(path, await readRequiredFile(fs, path)) };
  });
  return content?.kind === "state" ? readCheckpointInfo(fs, directory, content.state) : null;
}

async function readCheckpointInfo(
  fs: FileSystem,
  directory: string,
  { snapshot, segments: numbers }: StateFileContent,
): Promise<Checkpoint | null> {
  if (snapshot === null || numbers === undefined) return null;
  const path = `${directory}/${snapshot}`;
  const content = await readSnapshotFile(fs, path).catch(nullIfRaftKvError);
  const infos = content?.segmentList?.segments ?? [];
  return {
    path,
    segmentNumbers: numbers,
    segments: new Map(infos.map((info, at) => [numbers[at] ?? 0, info])),
  };
}

/** Checks a checkpoint and the records of its segments. The check loads the store's key index into memory, but no values. */
export function inspectCheckpoint(fs: FileSystem, checkpoint: Checkpoint): Promise<FileInspection> {
  const { path, segmentNumbers } = checkpoint;
  return inspectFile(path, async () => {
    const content = await readSnapshotFile(fs, path);
    const { position } = content.info;
    try {
      const opened = await loadCheckpoint(fs, dirname(path), content, segmentNumbers, -1);
      try {
        // Verify each value's own checksum. The file's checksum misses a value that was already damaged when it was
        // copied into the file.
        content.state.store.segments.verifyAllValues();
      } finally {
        await closeSegments(opened);
      }
      return { kind: "snapshot", position, keys: content.state.store.keyCount };
    } catch (error) {
      // A damaged segment file also makes the checkpoint fail to load. That file is reported separately, so report the
      // checkpoint as damaged only if all segments are intact.
      if ((await inspectSegments(fs, checkpoint)).every(({ damage }) => damage === null)) throw error;
      return { kind: "snapshot", position, keys: null };
    }
  });
}

/** Checks the files of a checkpoint's segments, a chunk at a time. Skips files that a running server has garbage-collected meanwhile. */
export async function inspectSegments(
  fs: FileSystem,
  { path, segments }: Checkpoint,
): Promise<readonly FileInspection[]> {
  const directory = dirname(path);
  const files: FileInspection[] = [];
  for (const [number, info] of segments) {
    for (const kind of SEGMENT_PARTS) {
      const partPath = `${directory}/${segmentFileName(number, kind)}`;
      const file = await inspectFile(partPath, async () => {
        const part = await openFileFromOffset(fs, partPath, info[kind].size);
        await verifyFileChecksum(part, info[kind]).finally(() => part.file.close());
        return { kind, records: info.recordCount, checkedBytes: info[kind].size };
      });
      const isCollected =
        !fs.exists(partPath) &&
        (await findCurrentCheckpoint(fs, directory))?.segmentNumbers.includes(number) === false;
      if (!isCollected) files.push(file);
    }
  }
  return files;
}

function inspectFormat1LogFile(path: string, bytes: Buffer): FileContent {
  // Show a file with an incomplete header as empty. `predictServerStartup` decides whether a crash explains the
  // incomplete header.
  if (hasIncompleteHeader(bytes)) return { kind: "log", firstIndex: 1, lastIndex: 0 };
  const { header, lastPosition } = scanFormat1LogFile(path, bytes, () => {});
  return { kind: "log", firstIndex: header.firstIndex, lastIndex: lastPosition.index };
}

async function inspectFile(path: string, read: () => Promise<FileContent>): Promise<FileInspection> {
  try {
    return { path, content: await read(), damage: null };
  } catch (error) {
    return { path, content: null, damage: toUnusableFileReason(error) };
  }
}

async function readLastLogPosition(
  fs: FileSystem,
  stateDir: string,
  serverId: MemberId,
): Promise<LogPosition> {
  const { lastPosition, segments } = await readStoppedServerFiles(fs, stateDir, serverId, true);
  await closeSegments(segments);
  return lastPosition;
}

async function predictServerStartup(
  fs: FileSystem,
  stateDir: string,
  serverId: MemberId,
): Promise<StartupPrediction> {
  try {
    const files = serverPaths(stateDir, serverId);
    const old = await loadFormat1Files(fs, files, serverId);
    if (old !== null) return { kind: "starts", repairs: old.descriptionsOfRepairs };
    const { descriptionsOfRepairs, segments } = await loadServerFiles(fs, files, serverId);
    await closeSegments(segments);
    return { kind: "starts", repairs: descriptionsOfRepairs };
  } catch (error) {
    return { kind: "refuses", why: toUnusableFileReason(error) };
  }
}
