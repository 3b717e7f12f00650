/**
 * A log file starts with a header, which is one line of text (text-record.ts). One record for each entry follows
 * (log-record.ts).
 *
 *   <crc> {"format":4,"clusterId":"…","serverId":0,"firstIndex":1,"previousTerm":0}
 *
 * NULs after the last record are padding (see `pad` in disk-log.ts), and are ignored.
 *
 * This module decides whether an unreadable record is a torn write or corruption:
 *   torn write   The power failed during the last write, which was not acknowledged. Recovery cuts it off.
 *   corruption   The record was complete once and has changed. Recovery refuses the log.
 *
 * A record counts as torn only if a power loss can explain it, and no later record proves that it was durable. A power
 * loss leaves either a file that ends within the record, or an unwritten sector that reads as NULs. Records never
 * contain a NUL, so a flipped bit cannot produce such a sector.
 *
 * If the disk loses the last synced records, the file also looks torn. end-mark.ts detects that case.
 */
import type { Entry, LogIndex, MemberId, Term } from "../../raft/entry.ts";
import { TermsByLogIndex } from "../../raft/term-runs.ts";
import { decodeLogRecord, RECORD_TERMINATOR } from "./log-record.ts";
import { corruptFileError, unusableFileError, wrongFormatError } from "../refusal.ts";
import { CLUSTER_V1_FILE_FORMAT } from "../server-files.ts";
import { decodeTextRecord, encodeTextRecord, firstRecordOf } from "../text-record.ts";
import { isCorruptionError, type RaftKvError } from "../../../base/errors.ts";

/** The in-memory metadata of one log file. */
export interface LogFile {
  readonly name: string;
  readonly firstIndex: LogIndex;
  readonly terms: TermsByLogIndex;
  /** The byte offset of each entry's record. With all offsets in memory, a truncation does not have to read the file. */
  readonly entryOffsets: number[];
  /** Where the last entry ends, in bytes. */
  entriesEndOffset: number;
}

/** The unit that a disk writes completely or not at all, in bytes. */
export const SECTOR_BYTES = 512;

export const MAX_LOG_HEADER_BYTES = 1024;

const NEWLINE = 0x0a;
const NUL = 0;

/** The server that a log belongs to. */
export interface LogOwner {
  readonly clusterId: string;
  readonly serverId: MemberId;
}

interface LogFileHeader extends LogOwner {
  readonly format: number;
  readonly firstIndex: LogIndex;
  /** The term of the entry before `firstIndex`; 0 if there is none. */
  readonly previousTerm: Term;
}

/** What a log file holds. */
export interface LogFileContent {
  readonly header: LogFileHeader;
  readonly entries: readonly Entry[];
  readonly terms: TermsByLogIndex;
  /** Where the record of each entry starts, in bytes. */
  readonly entryOffsets: number[];
  /** Where the last entry ends, in bytes. */
  readonly entriesEndOffset: number;
  /** The size of a torn write after `entriesEndOffset`; usually 0. */
  readonly tornBytes: number;
  /** The number of NULs that pad the end of the file. */
  readonly paddingBytes: number;
}

/** Returns the header line of a new log file. */
export function encodeLogFileHeader(owner: LogOwner, firstIndex: LogIndex, previousTerm: Term): Buffer {
  const { clusterId, serverId } = owner;
  const header: LogFileHeader = {
    format: CLUSTER_V1_FILE_FORMAT,
    clusterId,
    serverId,
    firstIndex,
    previousTerm,
  };
  return encodeTextRecord(JSON.stringify(header));
}

/**
 * Reads a whole log file. Throws RaftKvError "corruption" with the byte offset of the first damaged record, or
 * "failedPrecondition" for a log file of another format, cluster or server.
 */
export function readLogFile(path: string, file: Buffer, owner: LogOwner): LogFileContent {
  const { damage, ...content } = readIntactPart(path, file, owner);
  if (damage !== null) throw damage;
  return content;
}

/**
 * Reads a log file up to its first damaged record, and counts the rest as `tornBytes`. Throws RaftKvError if the header
 * is damaged or from another server, cluster or format.
 */
export function readIntactPart(
  path: string,
  file: Buffer,
  owner: LogOwner,
): LogFileContent & { readonly damage: RaftKvError | null } {
  const bytes = stripLogPadding(file);
  const { header, headerEnd } = readHeaderAndCheckOwner(path, bytes, owner);
  const terms = new TermsByLogIndex({ index: header.firstIndex - 1, term: header.previousTerm });
  const entries: Entry[] = [];
  const offsets: number[] = [];
  let damage: RaftKvError | null = null;
  try {
    readEntries(path, bytes, headerEnd, header, (entry, offset) => {
      entries.push(entry);
      terms.append(entry.index, entry.term);
      offsets.push(offset);
    });
  } catch (error) {
    if (!isCorruptionError(error)) throw error;
    damage = error;
  }
  const end = offsets.length === 0 ? headerEnd : bytes.indexOf(RECORD_TERMINATOR, offsets.at(-1)) + 1;
  if (bytes.length < file.length && lacksOnlyTerminator(bytes, end))
    damage ??= corruptFileError(
      path,
      end,
      `the end of entry ${header.firstIndex + entries.length} is damaged`,
    );
  return {
    damage,
    header,
    entries,
    terms,
    entryOffsets: offsets,
    entriesEndOffset: end,
    tornBytes: bytes.length - end,
    paddingBytes: file.length - bytes.length,
  };
}

/**
 * Calls `onEntry` for each entry, without checking which server owns the file. Throws RaftKvError at the first damage,
 * or if the file's format is not supported.
 */
export function scanLogFile(path: string, file: Buffer, onEntry: (entry: Entry) => void): void {
  const bytes = stripLogPadding(file);
  const { header, headerEnd } = readHeader(path, bytes);
  readEntries(path, bytes, headerEnd, header, onEntry);
}

/** Returns whether a log file's header is intact. `start` holds the first MAX_LOG_HEADER_BYTES of the file. */
export function hasIntactHeader(start: Uint8Array): boolean {
  return firstRecordOf(start) !== null;
}

/** Returns a log file without the NULs at its end. */
export function stripLogPadding<Bytes extends Uint8Array>(file: Bytes): Bytes {
  return file.subarray(0, file.findLastIndex((byte) => byte !== NUL) + 1) as Bytes;
}

interface ParsedHeader {
  readonly header: LogFileHeader;
  readonly headerEnd: number;
}

/** Reads a log file's header. Throws RaftKvError if it is damaged or from another server, cluster or format. */
export function readHeaderAndCheckOwner(path: string, bytes: Buffer, owner: LogOwner): ParsedHeader {
  const placed = readHeader(path, bytes);
  const { clusterId, serverId } = placed.header;
  if (clusterId !== owner.clusterId) {
    throw unusableFileError(path, `belongs to cluster ${clusterId}, not to ${owner.clusterId}`);
  }
  if (serverId !== owner.serverId) {
    throw unusableFileError(path, `belongs to server ${serverId}, not to server ${owner.serverId}`);
  }
  return placed;
}

function readHeader(path: string, bytes: Buffer): ParsedHeader {
  const headerEnd = bytes.indexOf(NEWLINE) + 1;
  const json = headerEnd === 0 ? null : decodeTextRecord(bytes, 0, headerEnd - 1);
  if (json === null) throw corruptFileError(path, 0, "the log file's header is damaged");
  const header: LogFileHeader = JSON.parse(json);
  // A misdirected disk write can put another file's first line here, such as a snapshot's header. Its checksum would be
  // valid.
  if (header.format === undefined || "position" in header)
    throw corruptFileError(path, 0, "this is not the header of a log file");
  if (header.format !== CLUSTER_V1_FILE_FORMAT)
    throw wrongFormatError(path, header.format, CLUSTER_V1_FILE_FORMAT);
  return { header, headerEnd };
}

function readEntries(
  path: string,
  bytes: Buffer,
  start: number,
  { firstIndex, previousTerm }: LogFileHeader,
  onEntry: (entry: Entry, offset: number) => void,
): void {
  let index = firstIndex;
  let term = previousTerm;
  let offset = start;
  while (offset < bytes.length) {
    const end = bytes.indexOf(RECORD_TERMINATOR, offset);
    const entry = end === -1 ? null : (decodeLogRecord(bytes, offset, end)?.entry ?? null);
    if (entry === null) {
      throwUnlessTornWrite(path, bytes, offset, index);
      break;
    }
    if (entry.index !== index)
      throw corruptFileError(path, offset, `this is entry ${entry.index}, not ${index}`);
    if (entry.term < term)
      throw corruptFileError(path, offset, `the term falls from ${term} to ${entry.term}`);
    onEntry(entry, offset);
    index += 1;
    term = entry.term;
    offset = end + 1;
  }
}

/** Called when the record of entry `index`, at `offset`, cannot be read. Throws unless the cause is a torn write. */
function throwUnlessTornWrite(path: string, bytes: Buffer, offset: number, index: LogIndex): void {
  if (laterRecordProvesSync(bytes, offset)) {
    throw corruptFileError(
      path,
      offset,
      `entry ${index} is damaged, and a later record proves that it was durable`,
    );
  }
  const end = bytes.indexOf(RECORD_TERMINATOR, offset);
  const next = end === -1 ? bytes.length : end + 1;
  if (containsZeroedSector(bytes, offset, next)) return;
  if (end !== -1)
    throw corruptFileError(path, offset, `entry ${index} is complete, but its checksum is wrong`);
  if (decodeLogRecord(bytes, offset, next - 1) !== null) {
    throw corruptFileError(path, offset, `the end of entry ${index} is damaged`);
  }
}

/**
 * Returns whether the record at `offset` lacks only its terminator byte, and the data ends in the middle of a sector. That is corruption,
 * because writes tear only at sector boundaries.
 */
function lacksOnlyTerminator(bytes: Buffer, offset: number): boolean {
  return bytes.length % SECTOR_BYTES !== 0 && decodeLogRecord(bytes, offset, bytes.length) !== null;
}

/**
 * Returns whether an intact record after `offset` has the flag `wereEarlierRecordsSynced`. The flag proves that the
 * record at `offset` was once durable.
 */
function laterRecordProvesSync(bytes: Buffer, offset: number): boolean {
  for (let start = offset; start < bytes.length;) {
    const end = bytes.indexOf(RECORD_TERMINATOR, start);
    if (end === -1) break;
    // A zeroed sector may have erased the previous record's terminator, so the next record may start right after the
    // NULs.
    const lastNul = bytes.subarray(start, end).lastIndexOf(NUL);
    if (decodeLogRecord(bytes, start + lastNul + 1, end)?.wereEarlierRecordsSynced === true) return true;
    start = end + 1;
  }
  return false;
}

/**
 * Returns whether any sector that overlaps the range from `start` to `end` is all NULs. Bytes before `start` are
 * ignored, because the first sector may also hold earlier records.
 */
export function containsZeroedSector(bytes: Buffer, start: number, end: number): boolean {
  for (let from = start; from < end;) {
    const sectorEnd = (Math.floor(from / SECTOR_BYTES) + 1) * SECTOR_BYTES;
    if (bytes.subarray(from, sectorEnd).every((byte) => byte === NUL)) return true;
    from = sectorEnd;
  }
  return false;
}
