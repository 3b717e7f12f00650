/**
 * Puts a damaged log together again from what is readable in the log files of all members (P14).
 *
 * An entry of another member belongs to this member's log if
 *   - the same file has a later entry of this log, with the same index and term (Log Matching, Raft §5.3), or
 *   - this log has a later entry of the same term, because one leader has then appended both.
 */
import type { Entry, LogIndex, Term } from "../../raft/entry.ts";
import { withoutPadding } from "../log/log-file.ts";
import { decodeLogRecord, END } from "../log/log-record.ts";
import { decodeTextRecord } from "../text-record.ts";

/** What is readable of one log file. */
export interface LogFragment {
  readonly entries: Map<LogIndex, Entry>;
  /** Of the entries, and of the one before the file if the header is intact. */
  readonly terms: Map<LogIndex, Term>;
  /** Whether unreadable bytes follow the last entry. */
  hasDamagedEnd: boolean;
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
  const fragment: LogFragment = { entries: new Map(), terms: new Map(), hasDamagedEnd: false, lastIndex };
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
    add(fragment, entry);
    readableEnd = end + 1;
  }
  fragment.hasDamagedEnd = readableEnd < bytes.length;
  return fragment;
}

/** Returns whether the end of the file is readable, so that no entry can have followed `lastIndex`. */
export function hasIntactEnd({ terms, hasDamagedEnd, lastIndex }: LogFragment): boolean {
  return terms.has(lastIndex) && !hasDamagedEnd;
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
