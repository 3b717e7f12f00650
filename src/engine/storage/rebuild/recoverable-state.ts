/** Reads what can still be recovered from a member's damaged files, without changing them. */
import { isCorruptionError, nullIfRaftKvError } from "../../../base/errors.ts";
import type { Configuration } from "../../raft/configuration.ts";
import type { LogIndex, MemberId } from "../../raft/entry.ts";
import { LOG_ORIGIN, type LogPosition } from "../../raft/snapshot-position.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { COMMIT_HINT_FILE } from "../log/commit-files.ts";
import { readLogFile } from "../log/log-file.ts";
import { unusableFileError } from "../refusal.ts";
import {
  firstIndexOfLogFile,
  isLogFile,
  snapshotIndexOf,
  snapshotNamesNewestFirst,
  type ServerPaths,
} from "../server-files.ts";
import {
  decodeStateFileOrNull,
  type StateFileContent,
  isStateOlderThanItsCopy,
  readCopyOfStateFile,
} from "../state-file.ts";
import { decodeTextRecord } from "../text-record.ts";
import { localFileChunkReader, readFileAsFarAsPossible, type FileChunkReader } from "./file-source.ts";
import { laterPosition } from "./log-end.ts";
import { hasIntactEnd, readFragment, type LogFragment } from "./log-fragment.ts";
import { hasForgottenAbstention } from "../recovery/forgotten-abstention.ts";
import { readSyncedEnd } from "../recovery/log-recovery.ts";
import type { SyncedLogEnd } from "../log/end-mark.ts";
import { readSnapshotFile } from "../snapshot/snapshot-file.ts";

const MAX_HEADER_BYTES = 64 * 1024;

export interface RecoverableState {
  /** The state file's content; null if it is lost or outdated. */
  readonly stateFileContent: StateFileContent | null;
  /** The cluster id; null if no readable file has it. */
  readonly clusterId: string | null;
  /** The latest readable membership; empty if there is none. */
  readonly configuration: Configuration;
  /** The readable part of each log file, in order. */
  readonly logFragments: readonly LogFragment[];
  /** Whether the snapshot is readable, and has authentication enabled. */
  readonly isAuthEnabledInSnapshot: boolean;
  /** How far the log was synced; null if unknown. */
  readonly syncedLogEnd: SyncedLogEnd | null;
  /** The last entry that the snapshot covers; null unless the snapshot file has an intact header. */
  readonly snapshotPosition: LogPosition | null;
}

/** The first line of a log file, a snapshot, or the file that stores the commit index (COMMIT_HINT_FILE). */
interface OptionalHeaderFields {
  readonly clusterId?: string;
  readonly serverId?: MemberId;
  readonly position?: LogPosition;
  readonly configuration?: Configuration;
}

interface SnapshotSearchResult extends OptionalHeaderFields {
  /** The snapshot's file name; null if there is no snapshot. */
  readonly fileName: string | null;
}

/**
 * Reads whatever is intact in a member's files. Rejects with RaftKvError "failedPrecondition" for files of another
 * member, cluster or format, and "io" for unreadable ones.
 */
export async function readRecoverableState(
  fs: FileSystem,
  files: ServerPaths,
  id: MemberId,
): Promise<RecoverableState> {
  const source = localFileChunkReader(fs, files);
  const state = decodeStateFileOrNull(
    files.stateFile,
    (await fs.readFile(files.stateFile)) ?? new Uint8Array(),
  );
  const copy = await readCopyOfStateFile(fs, files.directory);
  const { identity } = state ?? copy ?? {};
  if (identity !== undefined && identity.serverId !== id)
    throw unusableFileError(files.directory, `belongs to server ${identity.serverId}, not to server ${id}`);
  const synced = state === null ? null : await readSyncedEnd(fs, files.directory, state);
  const names = (await fs.listDirectory(files.directory)) ?? [];
  const findNewest = (): Promise<SnapshotSearchResult> => newestSnapshot(source, names, identity?.clusterId);
  let snapshot = await (state === null ? findNewest() : readSnapshotHeader(source, state.snapshot));
  const hint = Buffer.from((await fs.readFile(`${files.directory}/${COMMIT_HINT_FILE}`)) ?? []);
  let clusterId = state?.identity.clusterId ?? snapshot.clusterId ?? identity?.clusterId;
  const fragments = new Map<string, LogFragment>();
  const later = logFilesWithIndexOrLater(snapshot.position?.index ?? 0, names);
  for (const name of new Set([...later, ...(state?.log ?? [])].toSorted())) {
    const path = `${files.directory}/${name}`;
    // Read the file directly. `readFileAsFarAsPossible` hides read errors, so a partial read would be mistaken for the whole log.
    const bytes = Buffer.from((await fs.readFile(path)) ?? []);
    clusterId ??= parseHeader(bytes).clusterId;
    // Skip a leftover log file from before --force-new-cluster.
    if (
      identity?.formerClusters?.includes(parseHeader(bytes).clusterId ?? "") === true &&
      !state?.log.includes(name)
    )
      continue;
    const untorn = readFragment(
      name,
      bytes.subarray(0, sizeWithoutTornWrite(path, bytes, clusterId ?? "", id)),
    );
    // If the log was synced beyond the last readable entry, then what looks like a torn write is really damage. Search
    // that part of the file for entries too.
    fragments.set(name, untorn.lastIndex < (synced?.index ?? 0) ? readFragment(name, bytes) : untorn);
  }
  if ((snapshot.clusterId ?? clusterId) !== clusterId)
    throw unusableFileError(
      `${files.directory}/${snapshot.fileName}`,
      `belongs to another cluster than ${clusterId}`,
    );
  const logEnd = fragments
    .values()
    .map(({ lastIndex: index, terms }) => ({ index, term: terms.get(index) ?? 0 }))
    .reduce(laterPosition, snapshot.position ?? LOG_ORIGIN);
  const isLatest =
    state !== null &&
    (snapshot.position?.term ?? 0) <= state.hardState.currentTerm &&
    !isStateOlderThanItsCopy(state, copy) &&
    !(await hasForgottenAbstention(fs, files.directory, state, copy, logEnd)) &&
    !isStateFileOutdated(state, names, fragments);
  if (state !== null && !isLatest) snapshot = await findNewest();
  const log = (isLatest ? state.log : [...fragments.keys()]).flatMap((name) => fragments.get(name) ?? []);
  const snapshotPosition = snapshot.position ?? null;
  const changes = log
    .flatMap(({ entries }) => [...entries.values()])
    .filter(({ index }) => index > (snapshotPosition?.index ?? identity?.membersFrom ?? 0))
    .flatMap(({ payload }) => (payload.kind === "configuration" ? [payload.configuration] : []));
  const content = snapshot.fileName
    ? await readSnapshotFile(fs, `${files.directory}/${snapshot.fileName}`).catch(nullIfRaftKvError)
    : null;
  return {
    isAuthEnabledInSnapshot: content?.state.auth.isEnabled === true,
    stateFileContent: isLatest ? state : null,
    clusterId: clusterId ?? parseHeader(hint).clusterId ?? null,
    configuration: changes.at(-1) ?? snapshot.configuration ?? identity?.members ?? [],
    syncedLogEnd: synced,
    logFragments: log,
    snapshotPosition,
  };
}

/**
 * Returns the log files that may have the entry `index` or later ones. Older log files are skipped, because they may
 * not fit into memory.
 */
function logFilesWithIndexOrLater(index: LogIndex, names: readonly string[]): readonly string[] {
  const all = names.filter(isLogFile);
  return all.slice(
    Math.max(
      0,
      all.findLastIndex((name) => firstIndexOfLogFile(name) <= index),
    ),
  );
}

/**
 * Returns the last index that the log had when it was still intact. Returns null if an unknown number of entries may
 * have followed the last readable one.
 */
export function lastIndexBeforeDamage({
  stateFileContent,
  logFragments,
  syncedLogEnd,
}: RecoverableState): LogIndex | null {
  if (stateFileContent === null) return null;
  const [last, snapshotIndex] = [logFragments.at(-1), snapshotIndexOf(stateFileContent.snapshot ?? "") ?? 0];
  const lastIndex = Math.max(snapshotIndex, ...logFragments.map((fragment) => fragment.lastIndex));
  if (syncedLogEnd?.coversAllAckedEntries === true && syncedLogEnd.index >= lastIndex)
    return syncedLogEnd.index;
  if (syncedLogEnd !== null && syncedLogEnd.index > lastIndex) return null;
  return last === undefined || (hasIntactEnd(last) && last.lastIndex === lastIndex) ? lastIndex : null;
}

async function readSnapshotHeader(
  source: FileChunkReader,
  name: string | null,
): Promise<SnapshotSearchResult> {
  return name === null
    ? { fileName: name }
    : { ...parseHeader(await readFileAsFarAsPossible(source, name, MAX_HEADER_BYTES)), fileName: name };
}

/**
 * Finds the newest snapshot of this member's cluster. The snapshot's cluster id must equal `clusterId`, or the id in
 * the header of the last log file. If neither is known, any id is accepted. The directory may also contain older
 * snapshots (retention/retention-rule.ts), and --force-new-cluster may have left a snapshot with another cluster id.
 */
async function newestSnapshot(
  source: FileChunkReader,
  names: readonly string[],
  clusterId: string | undefined,
): Promise<SnapshotSearchResult> {
  const lastLog = names.findLast(isLogFile);
  for (const name of snapshotNamesNewestFirst(names)) {
    const found = await readSnapshotHeader(source, name);
    if (found.clusterId === undefined) continue;
    if (found.clusterId === clusterId) return found;
    const logged =
      lastLog === undefined
        ? {}
        : parseHeader(await readFileAsFarAsPossible(source, lastLog, MAX_HEADER_BYTES));
    const expected = logged.clusterId ?? clusterId;
    if (expected === undefined || found.clusterId === expected) return found;
  }
  return { fileName: null };
}

/**
 * Returns whether the log or snapshot files show that the member once wrote a newer state file than this one. If so,
 * this one's term and vote cannot be trusted.
 */
function isStateFileOutdated(
  { hardState: { currentTerm }, snapshot, log }: StateFileContent,
  names: readonly string[],
  fragments: ReadonlyMap<string, LogFragment>,
): boolean {
  const snapshotIndex = snapshotIndexOf(snapshot ?? "") ?? 0;
  const wasReplaced = snapshot !== null && !names.includes(snapshot);
  if (wasReplaced && names.some((name) => (snapshotIndexOf(name) ?? 0) >= snapshotIndex)) return true;
  const namedEnd = fragments.get(log.at(-1) ?? "")?.lastIndex ?? snapshotIndex;
  return [...fragments.values()].some(({ terms, entries, lastIndex }) => {
    const term = terms.get(lastIndex) ?? 0;
    return term > currentTerm || (term === currentTerm && entries.size > 0 && lastIndex > namedEnd);
  });
}

/**
 * Returns the size of a log file, not counting any torn write at its end. Returns the full size if the file is corrupt,
 * because a torn write cannot be identified then.
 */
function sizeWithoutTornWrite(path: string, bytes: Buffer, clusterId: string, serverId: MemberId): number {
  try {
    return readLogFile(path, bytes, { clusterId, serverId }).entriesEndOffset;
  } catch (error) {
    if (isCorruptionError(error)) return bytes.length;
    throw error;
  }
}

function parseHeader(bytes: Buffer): OptionalHeaderFields {
  return JSON.parse(decodeTextRecord(bytes, 0, bytes.indexOf("\n")) ?? "{}");
}
