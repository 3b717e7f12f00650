/**
 * Puts a damaged log together again from what is readable in the log files of all members (P14).
 *
 * An entry of another member belongs to this member's log if
 *   - the same file has a later entry of this log, with the same index and term (Log Matching, Raft §5.3), or
 *   - this log has a later entry of the same term, because one leader has then appended both, or
 *   - its record differs in one byte from the damaged one. Records have a checksum, so those of two entries differ in more.
 */
import type { Entry, LogIndex, Term } from "../../raft/entry.ts";
import { withoutPadding } from "../log/log-file.ts";
import { decodeLogRecord, END, LogRecords } from "../log/log-record.ts";
import { decodeTextRecord } from "../text-record.ts";

/** With more bits to try, a checksum would match by chance too often. */
const MAX_CORRECTED_BYTES = 2048;

/** What is readable of one log file. */
export interface LogFragment {
  readonly entries: Map<LogIndex, Entry>;
  /** Of the entries, and of the one before the file if the header is intact. */
  readonly terms: Map<LogIndex, Term>;
  /** The unreadable bytes that follow an entry, by its index. */
  readonly gaps: Map<LogIndex, Buffer>;
  lastIndex: LogIndex;
}

/** The entries at the end of a log that follow each other without a gap. */
export interface LogSuffix {
  readonly baseIndex: LogIndex;
  /** Of the entry before the first one; null if it is not known. */
  readonly baseTerm: Term | null;
  readonly entries: readonly Entry[];
}

/** `name` is that of the log file, and tells its first index. */
export function readFragment(name: string, file: Buffer): LogFragment {
  const bytes = withoutPadding(file);
  const lastIndex = Number(name.replaceAll(/\D/g, "")) - 1;
  const fragment: LogFragment = { entries: new Map(), terms: new Map(), gaps: new Map(), lastIndex };
  let readableEnd = bytes.indexOf("\n") + 1;
  const header = JSON.parse(decodeTextRecord(bytes, 0, readableEnd - 1) ?? "null");
  if (header?.firstIndex === lastIndex + 1) fragment.terms.set(lastIndex, header.previousTerm);
  // The newline is not that of the header.
  if (bytes.subarray(0, readableEnd).includes(END)) readableEnd = 0;
  for (let start = readableEnd, end; (end = bytes.indexOf(END, start)) !== -1; start = end + 1) {
    // Zeroed bytes swallow the end of the record before the next one.
    start += bytes.subarray(start, end).lastIndexOf(0) + 1;
    const entry = decodeLogRecord(bytes, start, end)?.entry;
    if (entry === undefined || entry.index <= fragment.lastIndex) continue;
    if (start > readableEnd) fragment.gaps.set(fragment.lastIndex, bytes.subarray(readableEnd, start));
    add(fragment, entry);
    readableEnd = end + 1;
  }
  if (readableEnd < bytes.length) fragment.gaps.set(fragment.lastIndex, bytes.subarray(readableEnd));
  return fragment;
}

/** Returns whether the end of the file is readable, so that no entry can have followed `lastIndex`. */
export function hasIntactEnd({ terms, gaps, lastIndex }: LogFragment): boolean {
  return terms.has(lastIndex) && !gaps.has(lastIndex);
}

/** Fills the gaps of `own` with the entries of `others` whose records are nearly the damaged bytes. */
export function recogniseRecords(own: LogFragment, others: readonly LogFragment[]): void {
  // The loop also visits the gaps that it adds.
  for (const [index, gap] of own.gaps) {
    for (const entry of others.flatMap(({ entries }) => entries.get(index + 1) ?? [])) {
      const record = recordsOf(entry).find((each) => differsInOneByteAtMost(each, gap));
      if (record === undefined) continue;
      add(own, entry);
      own.gaps.delete(index);
      if (record.length < gap.length) own.gaps.set(entry.index, gap.subarray(record.length));
      break;
    }
  }
}

/**
 * Closes a gap at the end, if one flipped bit explains all its bytes. So no later entry is hidden in it. Only the position of that
 * entry counts: its content must come from another member, or be in a snapshot.
 */
export function correctEnd(own: LogFragment): void {
  const index = own.lastIndex + 1;
  const gap = own.gaps.get(index - 1);
  if (gap === undefined || gap.length > MAX_CORRECTED_BYTES) return;
  for (let bit = 0; bit < 8 * gap.length; bit++) {
    const trial = Buffer.from(gap.with(bit >> 3, (gap[bit >> 3] ?? 0) ^ (1 << (bit % 8))));
    const entry = trial.at(-1) === END ? decodeLogRecord(trial, 0, trial.length - 1)?.entry : undefined;
    if (entry?.index !== index) continue;
    own.terms.set(index, entry.term);
    own.lastIndex = index;
    own.gaps.delete(index - 1);
    return;
  }
}

/** Returns as much of the log that ends at `lastIndex` as the fragments prove. */
export function provenSuffix(
  lastIndex: LogIndex,
  own: readonly LogFragment[],
  others: readonly LogFragment[],
): LogSuffix {
  const [matching, all] = [new Set(own), [...own, ...others]];
  const entries: Entry[] = [];
  for (let index = lastIndex; ; index--) {
    const laterTerm = entries.at(-1)?.term;
    const proof = all.find(
      (each) => each.terms.has(index) && (matching.has(each) || each.terms.get(index) === laterTerm),
    );
    const term = proof?.terms.get(index) ?? null;
    const holders = all.filter(({ terms }) => terms.get(index) === term);
    const entry = holders.find((each) => each.entries.has(index))?.entries.get(index);
    if (entry === undefined) return { baseIndex: index, baseTerm: term, entries: entries.toReversed() };
    for (const holder of holders) matching.add(holder);
    entries.push(entry);
  }
}

function add(fragment: LogFragment, entry: Entry): void {
  fragment.entries.set(entry.index, entry);
  fragment.terms.set(entry.index, entry.term);
  fragment.lastIndex = Math.max(fragment.lastIndex, entry.index);
}

function recordsOf(entry: Entry): readonly Buffer[] {
  return [false, true].map((followsSync) => {
    const records = new LogRecords();
    records.add({ entry, followsSync });
    return records.bytes;
  });
}

function differsInOneByteAtMost(record: Buffer, gap: Buffer): boolean {
  return record.length <= gap.length && record.filter((byte, at) => byte !== gap[at]).length <= 1;
}
