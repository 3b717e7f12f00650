/** Reads the files of a server and decides whether it can start with them. Changes nothing. */
import { RaftKvError } from "../../../base/errors.ts";
import type { Entry, ServerId, Term } from "../../raft/entry.ts";
import { ORIGIN, type SnapshotPosition } from "../../raft/snapshot-position.ts";
import { refuseCorrupt } from "./corrupt-mark.ts";
import { STOP_MARK } from "../log/commit-files.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { ADVICE, corrupted, missing, unusable } from "../refusal.ts";
import { readLogFile } from "../log/log-file.ts";
import type { LogContent, LogFile } from "../log/disk-log.ts";
import {
  isLogFile,
  isServerData,
  isValueFile,
  logFileName,
  valueFileName,
  type ServerFiles,
} from "../server-files.ts";
import { readSnapshotFile } from "../snapshot/snapshot-file.ts";
import { decodeStateFile, type ServerState } from "../state-file.ts";
import type { Identity, SnapshotContent } from "../storage.ts";
import { loadCheckpoint } from "../snapshot/checkpoint-loading.ts";
import type { OpenSegment } from "../values/value-files.ts";
import { SEGMENT_PARTS } from "../../kv/store/value-segment.ts";

/** A start checks the newest values. Reading all would take as long as the store is large: the scrubber does that later. */
const VERIFIED_BYTES = 64 * 1024 * 1024;

/** Everything that a server's files hold. */
export interface ServerContent {
  readonly state: ServerState;
  readonly snapshot: SnapshotContent | null;
  /** Open: the caller must close them. */
  readonly segments: readonly OpenSegment[];
  readonly log: LogContent;
  /** Paths of this server's files that the state file does not name. A start deletes them. */
  readonly leftOvers: readonly string[];
  /** What a start changes, one line for each change. */
  readonly repairs: readonly string[];
}

/**
 * Reads the state file, and every file that it names. Rejects with RaftKvError "corruption" or "failedPrecondition" if
 * the server must not start with them; the table in server-storage.ts lists the reasons.
 */
export async function readServer(
  fs: FileSystem,
  files: ServerFiles,
  serverId: ServerId,
  verifiedBytes: number = VERIFIED_BYTES,
  repairsValues = false,
): Promise<ServerContent> {
  await requireServer(fs, files, serverId);
  refuseCorrupt(fs, files, serverId);
  const state = await readState(fs, files, serverId);
  const snapshot = await readSnapshot(fs, files, state);
  const log = await readLog(fs, files, state, snapshot?.info.position ?? ORIGIN);
  const numbers = state.segments ?? [];
  const valueFiles = numbers.flatMap((number) => SEGMENT_PARTS.map((part) => valueFileName(number, part)));
  const used = new Set([state.snapshot, ...state.log, ...valueFiles, STOP_MARK]);
  const names = (await fs.listDirectory(files.directory)) ?? [];
  const unused = names.filter((name) => isServerData(name) && !used.has(name));
  await requireLatestState(fs, files, state, log, unused.filter(isLogFile));
  const leftOvers = unused.map((name) => `${files.directory}/${name}`);
  const repairs = unused
    // Segments that were begun after the checkpoint are left by every stop.
    .filter((name) => !isValueFile(name))
    .map((name) => `${files.directory}/${name}: removed a file that was left over`);
  if (log.tornBytes > 0) {
    const path = `${files.directory}/${state.log.at(-1)}`;
    repairs.push(`${path}: byte ${log.end}: cut off a torn write of ${log.tornBytes} bytes`);
  }
  const segments =
    snapshot === null
      ? []
      : await loadCheckpoint(fs, files.directory, snapshot, numbers, verifiedBytes, repairsValues, true);
  return { state, snapshot, segments, log, leftOvers, repairs };
}

/** Rejects with RaftKvError "failedPrecondition" unless the server's state file and its directory exist. */
export async function requireServer(fs: FileSystem, files: ServerFiles, serverId: ServerId): Promise<void> {
  const names = await fs.listDirectory(files.directory);
  if (fs.exists(files.stateFile)) {
    if (names !== null) return;
    throw unusable(files.directory, `the directory is missing, but the state file exists. ${ADVICE}`);
  }
  if (names?.some(isServerData) === true) {
    throw unusable(files.stateFile, `the state file is missing, but the server's log exists. ${ADVICE}`);
  }
  throw unusable(
    files.stateFile,
    `server ${serverId} has no files here. If its disk was lost, see raftkv replace --help`,
  );
}

async function readState(fs: FileSystem, files: ServerFiles, serverId: ServerId): Promise<ServerState> {
  const state = decodeStateFile(files.stateFile, await readNamed(fs, files.stateFile));
  const found = state.identity.serverId;
  if (found === serverId) return state;
  throw unusable(files.stateFile, `belongs to server ${found}, not to server ${serverId}`);
}

async function readSnapshot(
  fs: FileSystem,
  { directory }: ServerFiles,
  { identity, hardState, snapshot }: ServerState,
): Promise<SnapshotContent | null> {
  if (snapshot === null) return null;
  const path = `${directory}/${snapshot}`;
  if (!fs.exists(path)) throw missing(path);
  const content = await readSnapshotFile(fs, path);
  if (content.clusterId !== identity.clusterId) {
    throw unusable(path, `belongs to cluster ${content.clusterId}, not to ${identity.clusterId}`);
  }
  requireKnownTerm(path, content.info.position, hardState.currentTerm);
  return content;
}

async function readLog(
  fs: FileSystem,
  { directory }: ServerFiles,
  { identity, hardState, log: names }: ServerState,
  snapshot: SnapshotPosition,
): Promise<LogContent> {
  const logFiles: LogFile[] = [];
  const entries: Entry[] = [];
  let base = snapshot;
  let last = snapshot;
  let [end, tornBytes, paddingBytes] = [0, 0, 0];
  for (const name of names) {
    const path = `${directory}/${name}`;
    const logFile = readLogFile(path, await readNamed(fs, path), identity);
    const { firstIndex, previousTerm } = logFile.header;
    if (logFiles.length === 0) base = last = { index: firstIndex - 1, term: previousTerm };
    if (name !== logFileName(last.index + 1) || firstIndex !== last.index + 1 || previousTerm !== last.term) {
      const end = `the log before it ends with entry ${last.index} of term ${last.term}`;
      throw corrupted(path, 0, `begins with entry ${firstIndex} after term ${previousTerm}, but ${end}`);
    }
    const terms = logFile.entries.map(({ term }) => term);
    last = { index: last.index + terms.length, term: terms.at(-1) ?? previousTerm };
    requireKnownTerm(path, last, hardState.currentTerm);
    ({ end, tornBytes, paddingBytes } = logFile);
    if (tornBytes > 0 && name !== names.at(-1)) {
      throw corrupted(path, end, "the file is cut short, but it is not the last one of the log");
    }
    logFiles.push({ name, firstIndex, previousTerm, offsets: [...logFile.offsets], terms });
    for (const entry of logFile.entries) entries.push(entry);
  }
  const { index, term } = snapshot;
  const found = index === base.index ? base.term : entries[index - base.index - 1]?.term;
  if (found !== term) {
    const path = `${directory}/${names.at(-1)}`;
    throw corrupted(
      path,
      end,
      `the log lacks entry ${index} of term ${term}, which the snapshot proves to be durable`,
    );
  }
  return { base, entries, logFiles, end, tornBytes, paddingBytes };
}

/**
 * Refuses an older copy of the state file, which does not name the log that was written since. Otherwise the start would
 * delete it. Files that a crash left over look different: entries leave the end of the log only when a later leader
 * replaces them, so their terms are before currentTerm.
 */
async function requireLatestState(
  fs: FileSystem,
  { stateFile, directory }: ServerFiles,
  { identity, hardState }: ServerState,
  { base, entries }: LogContent,
  unusedLogFiles: readonly string[],
): Promise<void> {
  const lastIndex = base.index + entries.length;
  // Those before the log can be gigabytes: see kept-log.ts.
  for (const name of unusedLogFiles.filter((each) => each > logFileName(base.index))) {
    const path = `${directory}/${name}`;
    const last = readLastEntry(path, await readNamed(fs, path), identity);
    if (last === null || last.index <= lastIndex || last.term < hardState.currentTerm) continue;
    throw corrupted(
      stateFile,
      null,
      `it is an older copy, and does not name the log after entry ${lastIndex} (${name})`,
    );
  }
}

/** Returns null if there is no entry, or the file cannot be read as a part of this server's log. */
function readLastEntry(path: string, bytes: Buffer, identity: Identity): Entry | null {
  try {
    return readLogFile(path, bytes, identity).entries.at(-1) ?? null;
  } catch (error) {
    if (error instanceof RaftKvError) return null;
    throw error;
  }
}

/** Refuses a file that is newer than the state file. */
export function requireKnownTerm(path: string, { term }: SnapshotPosition, currentTerm: Term): void {
  if (term <= currentTerm) return;
  throw corrupted(path, null, `contains term ${term}, but the state file has only seen term ${currentTerm}`);
}

/** Reads a file that the state file names, or the state file itself. */
export async function readNamed(fs: FileSystem, path: string): Promise<Buffer> {
  const bytes = await fs.readFile(path);
  if (bytes !== null) return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  throw missing(path);
}
