/**
 * Reads the log files that the state file lists, and detects whether synced entries are missing from the end (rules P3,
 * P17). Changes no file.
 */
import { isCorruptionError, type RaftKvError } from "../../../base/errors.ts";
import type { Entry, Term } from "../../raft/entry.ts";
import { mayStopAbstaining } from "../../raft/hard-state.ts";
import { isLessUpToDate, type LogPosition } from "../../raft/snapshot-position.ts";
import { TermsByLogIndex } from "../../raft/term-runs.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { readCommitHint } from "../log/commit-files.ts";
import type { LogContent } from "../log/disk-log.ts";
import { readEndMark, type SyncedLogEnd } from "../log/end-mark.ts";
import { readIntactPart, readLogFile, type LogFileContent, type LogFile } from "../log/log-file.ts";
import { readLogFileIfIntact } from "../log/log-reading.ts";
import { readFragment } from "../rebuild/log-fragment.ts";
import {
  corruptFileError,
  FileError,
  filePathFromError,
  missingFileError,
  LOST_LOG_TAIL_ADVICE,
} from "../refusal.ts";
import { logFileName, type ServerPaths } from "../server-files.ts";
import type { StateFileContent } from "../state-file.ts";

/** Damage that begins after the last readable entry of a log. */
export interface LostLogTail {
  readonly path: string;
  /** A message that names the file and the missing entries. */
  readonly description: string;
  /** The last entry that the member may have acknowledged; null if that is not known. */
  readonly lastAcknowledged: LogPosition | null;
  /** Whether the member could start if the last log file were cut off after its last readable entry. */
  readonly canStartAfterTruncating: boolean;
}

export interface RecoveredLog extends LogContent {
  /** The entries that the caller's filter has selected. */
  readonly entries: readonly Entry[];
  readonly terms: TermsByLogIndex;
  /** The last readable entry. */
  readonly lastPosition: LogPosition;
  readonly lostTail: LostLogTail | null;
}

/** What is readable of the last log file. */
interface LastLogFile {
  /** The readable part; null if even the header is damaged. */
  readonly content: LogFileContent | null;
  readonly damage: RaftKvError | null;
  /** Whether there is a readable entry after the damage or the torn write. */
  readonly hasEntriesAfterDamage: boolean;
}

export function lostLogTailError({ path, description }: LostLogTail): RaftKvError {
  return new FileError("corruption", path, description, LOST_LOG_TAIL_ADVICE);
}

/** Selects the entries to keep in memory while the log is read. The other entries are still verified. */
export type EntryFilter = (entry: Entry) => boolean;

export const KEEP_ALL_ENTRIES: EntryFilter = () => true;

/**
 * Reads and verifies all log files. Damage at the very end of the log is reported in `lostTail`. Rejects with
 * RaftKvError "corruption" for any other damage, and with "failedPrecondition" for a file of another member, cluster or
 * format.
 */
export async function recoverLog(
  fs: FileSystem,
  { directory, stateFile }: ServerPaths,
  state: StateFileContent,
  snapshot: LogPosition,
  keeps: EntryFilter,
): Promise<RecoveredLog> {
  // Read the synced position first, and the log second, because `raftkv inspect` also reads the files of running
  // members. In the other order, an append between the two reads would put the synced position ahead of the log, which
  // looks like lost entries.
  const synced = await readSyncedEnd(fs, directory, state);
  const name = state.log.at(-1);
  const path = name === undefined ? stateFile : `${directory}/${name}`;
  const contents: LogFileContent[] = [];
  for (const each of state.log.slice(0, -1).map((earlier) => `${directory}/${earlier}`))
    contents.push(
      (await readLogFileIfIntact(fs, each, state.identity, keeps)) ??
        readLogFile(each, await readRequiredFile(fs, each), state.identity),
    );
  const tail = name === undefined ? null : await readLastLogFile(fs, directory, name, state, keeps);
  if (tail?.content) contents.push(tail.content);
  const log = joinLogFiles(directory, state, contents, snapshot, keeps);

  const isShort =
    synced !== null && isLessUpToDate(log.lastPosition, synced) && mayStopAbstaining(state.hardState, synced);
  const beforeSnapshot = checkLogReachesSnapshot(path, log, snapshot);
  const damage = tail?.damage ?? beforeSnapshot;
  if (damage === null && !isShort) return { ...log, lostTail: null };
  const error = damage ?? corruptFileError(path, log.entriesEndOffset, "the log has lost its end");
  if (tail?.hasEntriesAfterDamage === true) throw error;
  const lack = isShort
    ? `. It is readable up to entry ${log.lastPosition.index}, but was synced up to entry ${synced.index}`
    : "";
  // The end mark (`synced`) normally shows the last acknowledged entry. Do not trust it if the log goes beyond it: an
  // older release, which does not update the mark, may have written and acknowledged the later entries.
  const acknowledged =
    synced?.coversAllAckedEntries === true && !isLessUpToDate(synced, log.lastPosition) ? synced : null;
  const lostEnd: LostLogTail = {
    path: filePathFromError(error) ?? path,
    description: `${error.problem}${lack}`,
    lastAcknowledged: acknowledged && { index: acknowledged.index, term: acknowledged.term },
    canStartAfterTruncating: Boolean(tail?.content) && log.lastPosition.index >= snapshot.index,
  };
  return { ...log, lostTail: lostEnd };
}

/**
 * Resolves to the position up to which the log was synced, as recorded in the end mark file. If that file is missing or
 * outdated, as after a downgrade, the last saved commit position serves as a lower bound.
 */
export async function readSyncedEnd(
  fs: FileSystem,
  directory: string,
  { identity: { clusterId } }: Pick<StateFileContent, "identity">,
): Promise<SyncedLogEnd | null> {
  const hint = await readCommitHint(fs, directory, clusterId);
  const mark = await readEndMark(fs, directory, clusterId);
  return hint === null || (mark !== null && !isLessUpToDate(mark, hint))
    ? mark
    : { index: hint.index, term: hint.term, coversAllAckedEntries: false };
}

async function readLastLogFile(
  fs: FileSystem,
  directory: string,
  name: string,
  { identity }: StateFileContent,
  keeps: EntryFilter,
): Promise<LastLogFile> {
  const path = `${directory}/${name}`;
  const intact = await readLogFileIfIntact(fs, path, identity, keeps);
  if (intact !== null) return { content: intact, damage: null, hasEntriesAfterDamage: false };
  let bytes: Buffer = Buffer.alloc(0);
  try {
    bytes = await readRequiredFile(fs, path);
    const { damage, ...content } = readIntactPart(path, bytes, identity);
    const hasLaterEntries =
      content.tornBytes > 0 && readFragment(name, bytes).entries.size > content.entries.length;
    return { content, damage, hasEntriesAfterDamage: hasLaterEntries };
  } catch (error) {
    if (!isCorruptionError(error)) throw error;
    return {
      content: null,
      damage: error,
      hasEntriesAfterDamage: readFragment(name, bytes).entries.size > 0,
    };
  }
}

/** Joins the log files into one log. Throws RaftKvError "corruption" unless they are contiguous. */
function joinLogFiles(
  directory: string,
  { hardState, log: names }: StateFileContent,
  contents: readonly LogFileContent[],
  snapshot: LogPosition,
  keeps: EntryFilter,
): Omit<RecoveredLog, "lostTail"> {
  const logFiles: LogFile[] = [];
  const entries: Entry[] = [];
  const terms = new TermsByLogIndex(contents[0]?.terms.base ?? snapshot);
  let last = terms.base;
  for (const [at, logFile] of contents.entries()) {
    const name = names[at] ?? "";
    const path = `${directory}/${name}`;
    const { firstIndex, previousTerm } = logFile.header;
    if (name !== logFileName(last.index + 1) || firstIndex !== last.index + 1 || previousTerm !== last.term) {
      const end = `the log before it ends with entry ${last.index} of term ${last.term}`;
      throw corruptFileError(
        path,
        0,
        `begins with entry ${firstIndex} after term ${previousTerm}, but ${end}`,
      );
    }
    terms.extend(logFile.terms);
    last = { index: terms.lastIndex, term: terms.lastTerm };
    throwIfAboveCurrentTerm(path, last, hardState.currentTerm);
    if (logFile.tornBytes > 0 && name !== names.at(-1))
      throw corruptFileError(
        path,
        logFile.entriesEndOffset,
        "the file is cut short, but it is not the last one of the log",
      );
    logFiles.push({
      name,
      firstIndex,
      terms: logFile.terms,
      entryOffsets: logFile.entryOffsets,
      entriesEndOffset: logFile.entriesEndOffset,
    });
    for (const entry of logFile.entries) if (keeps(entry)) entries.push(entry);
  }
  const { entriesEndOffset = 0, tornBytes = 0, paddingBytes = 0 } = contents.at(-1) ?? {};
  return {
    base: terms.base,
    lastPosition: last,
    terms,
    entries,
    logFiles,
    entriesEndOffset,
    tornBytes,
    paddingBytes,
  };
}

/**
 * Returns null if the log has the snapshot's last entry. If the log ends before that entry, returns a corruption error
 * without throwing it, so that the caller can treat it as a lost tail. Throws for any other mismatch.
 */
function checkLogReachesSnapshot(
  path: string,
  { terms, lastPosition, entriesEndOffset }: Omit<RecoveredLog, "lostTail">,
  { index, term }: LogPosition,
): RaftKvError | null {
  if (terms.termAt(index) === term) return null;
  const what = `the log lacks entry ${index} of term ${term}, which the snapshot proves to be durable`;
  if (lastPosition.index < index) return corruptFileError(path, entriesEndOffset, what);
  throw corruptFileError(path, entriesEndOffset, what);
}

/**
 * Throws if the file at `path` contains a term above the state file's current term, which means that the state file is
 * outdated.
 */
export function throwIfAboveCurrentTerm(path: string, { term }: LogPosition, currentTerm: Term): void {
  if (term <= currentTerm) return;
  throw corruptFileError(
    path,
    null,
    `contains term ${term}, but the state file has only seen term ${currentTerm}`,
  );
}

/** Reads a whole file, and rejects if it is missing. */
export async function readRequiredFile(fs: FileSystem, path: string): Promise<Buffer> {
  const bytes = await fs.readFile(path);
  if (bytes !== null) return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  throw missingFileError(path);
}
