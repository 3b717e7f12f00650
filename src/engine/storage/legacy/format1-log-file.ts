/**
 * A log file of format 1. Each line is a text record:
 *
 *   <crc> {"format":1,"clusterId":"…","serverId":0,"firstIndex":1,"previousTerm":0}
 *   <crc> {"index":1,"term":1,"synced":0,"kind":"put","key":"k","value":"v"}
 *   <crc> {"sealed":true,"nextIndex":2}        appended when the next log file is durable
 *
 * `synced`: the log was durable up to that index. A torn write is distinguished from corruption as in log-file.ts.
 */
import type { Configuration } from "../../raft/configuration.ts";
import type { LogIndex, Term } from "../../raft/entry.ts";
import type { LogPosition } from "../../raft/snapshot-position.ts";
import { corruptFileError, wrongFormatError } from "../refusal.ts";
import { containsZeroedSector, type LogOwner } from "../log/log-file.ts";
import { CLUSTER_V1_FILE_FORMAT } from "../server-files.ts";
import { decodeTextRecord } from "../text-record.ts";
import { parseJsonObjectOrEmpty } from "./format1-state.ts";

export interface Format1RequestIds {
  readonly clientId?: number;
  readonly requestId?: number;
  readonly routerId?: number;
  readonly routerCall?: number;
  readonly routerPending?: number;
  readonly routerRetried?: boolean;
}

/** A log entry of format 1. Its keys and values are text, not bytes. In `writes`, keys and values alternate. */
export type Format1Entry = LogPosition &
  Format1RequestIds &
  (
    | { readonly kind: "noop" }
    | { readonly kind: "configuration"; readonly members: Configuration }
    | { readonly kind: "put"; readonly key: string; readonly value: string }
    | { readonly kind: "putMany"; readonly writes: readonly string[] }
  );

interface Header extends LogOwner {
  readonly format: number;
  readonly firstIndex: LogIndex;
  readonly previousTerm: Term;
}

export interface Format1LogFile {
  readonly header: Header;
  /** The position of the file's last entry. If the file has none, it is the position of the preceding entry. */
  readonly lastPosition: LogPosition;
  /** Where the last entry ends, in bytes. */
  readonly entriesEndOffset: number;
  readonly tornBytes: number;
  readonly isSealed: boolean;
}

type Line = Format1Entry & { readonly synced?: LogIndex; readonly nextIndex?: LogIndex };

const NEWLINE = 0x0a;
const ENTRY_KINDS: ReadonlySet<string> = new Set(["noop", "configuration", "put", "putMany"]);
/**
 * The maximum size of a header. The header is synced before any entry is appended. A file above this size already has
 * entries, so its header cannot be a torn write.
 */
const MAX_HEADER_BYTES = 512;

/** Returns whether a crash interrupted the write of the file's header. */
export function hasIncompleteHeader(bytes: Buffer): boolean {
  return bytes.length <= MAX_HEADER_BYTES && !bytes.includes(NEWLINE);
}

/** Calls `onEntry` for each entry before the first damage. Throws RaftKvError "corruption" or "failedPrecondition". */
export function scanFormat1LogFile(
  path: string,
  bytes: Buffer,
  onEntry: (entry: Format1Entry) => void,
): Format1LogFile {
  const header = recordAt(bytes, 0) as Header | null;
  if (header === null) throw corruptFileError(path, 0, "the log file's header is damaged");
  if (header.format !== 1) throw wrongFormatError(path, header.format, CLUSTER_V1_FILE_FORMAT);
  let last: LogPosition = { index: header.firstIndex - 1, term: header.previousTerm };
  let end = nextLineOffset(bytes, 0);
  for (; end < bytes.length; end = nextLineOffset(bytes, end)) {
    const line = recordAt(bytes, end) as Line | null;
    const index = last.index + 1;
    if (line === null) {
      throwUnlessTornWrite(path, bytes, end, index);
      break;
    }
    if (line.nextIndex === index && nextLineOffset(bytes, end) === bytes.length) {
      return { header, lastPosition: last, entriesEndOffset: end, tornBytes: 0, isSealed: true };
    }
    if (line.index !== index || line.term < last.term || !ENTRY_KINDS.has(line.kind)) {
      throw corruptFileError(path, end, `this is not entry ${index}`);
    }
    onEntry(line);
    last = line;
  }
  return {
    header,
    lastPosition: last,
    entriesEndOffset: end,
    tornBytes: bytes.length - end,
    isSealed: false,
  };
}

function throwUnlessTornWrite(path: string, bytes: Buffer, offset: number, index: LogIndex): void {
  for (let start = offset; start < bytes.length; start = nextLineOffset(bytes, start)) {
    // A zeroed sector may have erased a newline, so the next record may start right after the NULs.
    const afterNuls = start + bytes.subarray(start, nextLineOffset(bytes, start)).lastIndexOf(0) + 1;
    const { synced = 0, nextIndex = 0 } = (recordAt(bytes, afterNuls) ?? {}) as Line;
    if (synced >= index || nextIndex > index) {
      throw corruptFileError(
        path,
        offset,
        `entry ${index} is damaged, and a later record proves that it was durable`,
      );
    }
  }
  if (containsZeroedSector(bytes, offset, nextLineOffset(bytes, offset))) return;
  if (bytes.includes(NEWLINE, offset) || decodeTextRecord(bytes, offset, bytes.length - 1) !== null) {
    throw corruptFileError(path, offset, `entry ${index} is complete, but damaged`);
  }
}

/** Parses the line at `start`. Returns null if it is damaged or lacks its newline. */
function recordAt(bytes: Buffer, start: number): object | null {
  const json = decodeTextRecord(bytes, start, bytes.indexOf(NEWLINE, start));
  return json === null ? null : parseJsonObjectOrEmpty(json);
}

function nextLineOffset(bytes: Buffer, start: number): number {
  const newline = bytes.indexOf(NEWLINE, start);
  return newline === -1 ? bytes.length : newline + 1;
}
