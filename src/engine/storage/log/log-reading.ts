/** Reads log files in slices, and verifies each record. Used for replication, backups, scrubbing and recovery at startup. */
import { isCorruptionError } from "../../../base/errors.ts";
import type { Entry, LogIndex } from "../../raft/entry.ts";
import type { LogReadLimits, EntriesFromDisk } from "../../raft/batch.ts";
import { TermsByLogIndex } from "../../raft/term-runs.ts";
import type { FileSystem, ReadableFile } from "../fs/file-system.ts";
import { nullIfUnreadable } from "../read-outcome.ts";
import {
  MAX_LOG_HEADER_BYTES,
  readHeaderAndCheckOwner,
  stripLogPadding,
  type LogFile,
  type LogFileContent,
  type LogOwner,
} from "./log-file.ts";
import { decodeLogRecord, RECORD_TERMINATOR } from "./log-record.ts";

/** Log files are read in slices of this size. Decoding a slice blocks the event loop for only about a millisecond. */
const READ_SLICE_BYTES = 256 * 1024;

/**
 * Reads entries from a log file, starting at index `from`. The caller must not request entries that are still being
 * written. Resolves to null if the file is missing, or if an entry is damaged or unreadable. Rejects if there is no
 * free file descriptor, with the same RaftKvError code as for a lack of space: "diskFull".
 */
export async function readEntries(
  fs: FileSystem,
  path: string,
  { firstIndex, terms, entryOffsets, entriesEndOffset: fileEnd }: LogFile,
  from: LogIndex,
  limits: LogReadLimits,
): Promise<EntriesFromDisk | null> {
  const first = from - firstIndex;
  const start = entryOffsets[first] ?? fileEnd;
  const limit = Math.min(entryOffsets.length, first + limits.maxEntries, limits.through + 1 - firstIndex);
  let end = first + 1;
  while (end < limit && (entryOffsets[end + 1] ?? fileEnd) - start <= limits.maxBytes) end += 1;
  const length = (entryOffsets[end] ?? fileEnd) - start;
  const bytes = await withFile(fs, path, (file) => readAsBuffer(file, start, length)).catch(nullIfUnreadable);
  const previousTerm = terms.termAt(from - 1);
  if (bytes === null || previousTerm === null) return null;
  const entries: Entry[] = [];
  const decodedBytes = visitRecordsAndCountBytes(bytes, (entry) => {
    entries.push(entry);
    return entry.index === from + entries.length - 1 && entry.term === terms.termAt(entry.index);
  });
  if (decodedBytes !== length || entries.length !== end - first) return null;
  return { previousPosition: { index: from - 1, term: previousTerm }, entries };
}

/**
 * Reads a whole log file, and keeps only the entries that `keeps` selects. Resolves to null if the file is missing,
 * torn or damaged; `readIntactPart` gives the details. Rejects on a file system error, or for a file of another server,
 * cluster or format.
 */
export function readLogFileIfIntact(
  fs: FileSystem,
  path: string,
  owner: LogOwner,
  keeps: (entry: Entry) => boolean,
): Promise<LogFileContent | null> {
  return withFile(fs, path, (file) => scanOpenLogFile(file, path, owner, keeps)).catch((error: unknown) => {
    if (isCorruptionError(error)) return null;
    throw error;
  });
}

async function scanOpenLogFile(
  file: ReadableFile,
  path: string,
  owner: LogOwner,
  keeps: (entry: Entry) => boolean,
): Promise<LogFileContent | null> {
  const { header, headerEnd } = readHeaderAndCheckOwner(
    path,
    await readAsBuffer(file, 0, MAX_LOG_HEADER_BYTES),
    owner,
  );
  const terms = new TermsByLogIndex({ index: header.firstIndex - 1, term: header.previousTerm });
  const entries: Entry[] = [];
  const offsets: number[] = [];
  let end = headerEnd;
  const add = (entry: Entry, offset: number): boolean => {
    if (entry.index !== terms.lastIndex + 1 || entry.term < terms.lastTerm) return false;
    terms.append(entry.index, entry.term);
    offsets.push(end + offset);
    if (keeps(entry)) entries.push(entry);
    return true;
  };
  for (let sliceBytes = READ_SLICE_BYTES; ;) {
    const bytes = await readAsBuffer(file, end, sliceBytes);
    const decodedBytes = visitRecordsAndCountBytes(bytes, add);
    end += decodedBytes;
    const rest = bytes.subarray(decodedBytes);
    if (rest.includes(RECORD_TERMINATOR)) return null;
    if (bytes.length < sliceBytes) {
      if (stripLogPadding(rest).length > 0) return null;
      return {
        header,
        entries,
        terms,
        entryOffsets: offsets,
        entriesEndOffset: end,
        tornBytes: 0,
        paddingBytes: rest.length,
      };
    }
    // The incomplete record at the end of a slice is read again with the next slice. Use larger slices if that wastes
    // more than half of each read.
    if (rest.length > sliceBytes / 2) sliceBytes *= 2;
  }
}

/**
 * Decodes records, and stops at the first one that is incomplete, damaged or refused by `accepts`. Returns the offset
 * at which it stopped.
 */
function visitRecordsAndCountBytes(
  bytes: Buffer,
  accepts: (entry: Entry, offset: number) => boolean,
): number {
  for (let start = 0; ;) {
    const end = bytes.indexOf(RECORD_TERMINATOR, start);
    const record = end === -1 ? null : decodeLogRecord(bytes, start, end);
    if (record === null || !accepts(record.entry, start)) return start;
    start = end + 1;
  }
}

async function withFile<T>(
  fs: FileSystem,
  path: string,
  read: (file: ReadableFile) => Promise<T>,
): Promise<T | null> {
  const file = await fs.openRead(path);
  return file === null ? null : read(file).finally(() => file.close());
}

async function readAsBuffer(file: ReadableFile, offset: number, maxBytes: number): Promise<Buffer> {
  const bytes = await file.read(offset, maxBytes);
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
}
