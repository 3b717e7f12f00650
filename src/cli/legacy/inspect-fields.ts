/**
 * Computes the fields that `inspect --json` printed in release 0.0. The current inspection result lacks most of them,
 * so this module reads the files again.
 */
import { stat } from "node:fs/promises";
import { basename } from "node:path";
import { nullIfRaftKvError } from "../../base/errors.ts";
import type { Entry } from "../../engine/raft/entry.ts";
import { readBackupFile } from "../../backup/backup-file.ts";
import { COMMIT_HINT_FILE, CLEAN_STOP_FILE } from "../../engine/storage/log/commit-files.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import type { FileInspection, ServerInspection } from "../../backup/inspection.ts";
import { convertEntry } from "../../engine/storage/legacy/format1-entry.ts";
import { FORMAT_1_RESERVE_FILE, isFormat1LogFile } from "../../engine/storage/legacy/format1-names.ts";
import { scanFormat1LogFile, type Format1LogFile } from "../../engine/storage/legacy/format1-log-file.ts";
import { OsFileSystem } from "../../engine/storage/fs/os-file-system.ts";
import { readLogFile, type LogOwner } from "../../engine/storage/log/log-file.ts";
import {
  ADDRESS_CONFLICT_MARKER_FILE,
  DIVERGED_MARKER_FILE,
  END_MARK_FILE,
  isServerDataFile,
  isSegmentFile,
  EARLIER_INCARNATION_MARKER_FILE,
  serverPaths,
  parseSetAsideNumber,
  STATE_COPY_FILE,
  isEventOrMetricsFile,
  LAST_KNOWN_PEERS_FILE,
} from "../../engine/storage/server-files.ts";
import { readSnapshotFile } from "../../engine/storage/snapshot/snapshot-file.ts";
import type { StateFileContent } from "../../engine/storage/state-file.ts";
import type { DirectoryInspection } from "../../frontend/supervisor/inspection.ts";
import { readRequiredFile } from "../../engine/storage/recovery/log-recovery.ts";

const KNOWN_FILE_NAME_PATTERN =
  /^(server_\d+(\.json|\.log|\.replaced-.+)?|users_\d+\.jsonl|cluster\.json|frontend\.lock|secret|auto-tls\.pem)(\.tmp)?$/;
const TEMP_FILE_PATTERN = /\.(tmp|part)$/;

export async function legacyInspectJsonFields(json: DirectoryInspection | FileInspection): Promise<object> {
  const fs = new OsFileSystem();
  if (!("servers" in json)) return legacyFileJson(fs, json, null);
  const { stateDir } = json;
  const servers: object[] = [];
  for (const server of json.servers) servers.push(await legacyServerJson(fs, stateDir, server));
  const names = (await fs.listDirectory(stateDir)) ?? [];
  const strangers = names.filter((name) => !KNOWN_FILE_NAME_PATTERN.test(name));
  return { servers, strangers: strangers.map((name) => `${stateDir}/${name}`) };
}

async function legacyServerJson(fs: FileSystem, stateDir: string, server: ServerInspection): Promise<object> {
  const { directory, lockFile, temporaryStateFile } = serverPaths(stateDir, server.serverId);
  const content = server.files[0]?.content;
  const owner = content?.kind === "state" ? content.state.identity : null;
  const files: object[] = [];
  for (const file of server.files) files.push(await legacyFileJson(fs, file, owner));
  const known = new Set([
    basename(lockFile),
    COMMIT_HINT_FILE,
    CLEAN_STOP_FILE,
    END_MARK_FILE,
    STATE_COPY_FILE,
    EARLIER_INCARNATION_MARKER_FILE,
    ADDRESS_CONFLICT_MARKER_FILE,
    DIVERGED_MARKER_FILE,
    LAST_KNOWN_PEERS_FILE,
    FORMAT_1_RESERVE_FILE,
  ]);
  const listed = await fs.listDirectory(directory).catch(nullIfRaftKvError);
  const names = (listed ?? []).filter(
    (name) => !known.has(name) && !isEventOrMetricsFile(name) && parseSetAsideNumber(name) === null,
  );
  const path = (name: string): string => `${directory}/${name}`;
  const leftOvers = names.filter((name) => isServerDataFile(name) && TEMP_FILE_PATTERN.test(name)).map(path);
  if (fs.exists(temporaryStateFile)) leftOvers.unshift(temporaryStateFile);
  return {
    ...server,
    files,
    leftOvers,
    strangers: names.filter((name) => !isServerDataFile(name)).map(path),
  };
}

/**
 * Returns the fields that release 0.0 printed for one file. Read errors are ignored, because a running server may have
 * deleted the file in the meantime. Any damage is already reported in `file`.
 */
async function legacyFileJson(fs: FileSystem, file: FileInspection, owner: LogOwner | null): Promise<object> {
  const { path, content } = file;
  const bytes = (await stat(path).catch(() => null))?.size ?? null;
  const name = basename(path);
  const common = { ...file, ...content, bytes };
  if (/^server_\d+\.json$/.test(name) && content?.kind !== "snapshot") {
    return {
      ...common,
      kind: "state",
      state: content?.kind === "state" ? legacyStateJson(content.state) : null,
    };
  }
  if (name.startsWith("log-") && content?.kind !== "snapshot") {
    const details =
      content && owner && (await readLegacyFieldsOfLogFile(fs, path, owner).catch(nullIfRaftKvError));
    return { ...common, kind: "segment", ...details };
  }
  if (isSegmentFile(name)) return common;
  await using backup = content ? await readBackupFile(fs, path).catch(nullIfRaftKvError) : null;
  // `readBackupFile` fails on a checkpoint, whose values are in separate segment files. Fall back to
  // `readSnapshotFile`, which does not need the segments.
  const snapshot = backup ?? (content ? await readSnapshotFile(fs, path).catch(nullIfRaftKvError) : null);
  return {
    position: null,
    keys: null,
    ...common,
    kind: "snapshot",
    clusterId: snapshot?.clusterId ?? null,
    members: snapshot?.configuration ?? null,
    checksum: snapshot?.info.checksum ?? null,
  };
}

function legacyStateJson(state: StateFileContent): object {
  const abstainsThrough = Math.max(0, (state.hardState.abstainsUntil?.term ?? 0) - 1);
  return { logReaches: null, installing: null, ...state, hardState: { ...state.hardState, abstainsThrough } };
}

async function readLegacyFieldsOfLogFile(fs: FileSystem, path: string, owner: LogOwner): Promise<object> {
  const bytes = await readRequiredFile(fs, path);
  const { header, entries, tornBytes, isSealed } = isFormat1LogFile(basename(path))
    ? readFormat1LogFile(path, bytes)
    : { ...readLogFile(path, bytes, owner), isSealed: false };
  const { firstIndex, previousTerm } = header;
  const payload = entries.findLast((entry) => entry.payload.kind === "configuration")?.payload;
  return {
    previousTerm,
    lastIndex: firstIndex + entries.length - 1,
    lastTerm: entries.at(-1)?.term ?? previousTerm,
    members: payload?.kind === "configuration" ? payload.configuration : null,
    sealed: isSealed,
    tornBytes,
  };
}

function readFormat1LogFile(path: string, bytes: Buffer): Format1LogFile & { entries: readonly Entry[] } {
  const entries: Entry[] = [];
  const logFile = scanFormat1LogFile(path, bytes, (entry) => {
    entries.push(convertEntry(entry, { recordUnlessDuplicate: () => true }));
  });
  return { ...logFile, entries };
}
