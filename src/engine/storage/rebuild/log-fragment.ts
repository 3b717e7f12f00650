/**
 * Reconstructs a damaged log from the readable parts of all members' log files (rule P14).
 *
 * A peer's entry belongs to this member's log if
 *   - the peer's file and this log share a later entry, with equal index and term (Log Matching, Raft §5.3), or
 *   - this log has a later entry of the same term, because one leader has then appended both.
 *
 * For example, entry 41 is damaged here, and entry 42 has term 7. A peer's entry 41 is accepted if it has term 7, or if
 * the peer's file also has entry 42 of term 7.
 *
 * A misdirected disk write can put valid but obsolete records into a file, which would break these rules.
 * `withoutOverlapsOrConflicts` filters such records out first. A rollback of disks breaks them too, because it lets a
 * cluster reuse indexes and terms. `haveDifferentHistories` finds such a peer.
 */
import { lineageChecksumAfter } from "../../kv/state/lineage.ts";
import type { Entry, LogIndex, Term } from "../../raft/entry.ts";
import type { LogPosition } from "../../raft/snapshot-position.ts";
import { stripLogPadding } from "../log/log-file.ts";
import { decodeLogRecord, RECORD_TERMINATOR } from "../log/log-record.ts";
import { decodeTextRecord } from "../text-record.ts";

/** The entries and terms that are known of one member's log. There may be gaps. */
export interface SparseLog {
  readonly entries: Map<LogIndex, Entry>;
  /** The term of each entry. If the log file's header is intact, this includes the entry just before the file's first. */
  readonly terms: Map<LogIndex, Term>;
}

/** The entries that could be read from one log file, which may be damaged. */
export interface LogFragment extends SparseLog {
  readonly firstIndex: LogIndex;
  /** Whether the file mixes records of different logs: their indexes and terms contradict each other. */
  hasConflictingEntries: boolean;
  /** Whether unreadable bytes follow the last entry. */
  hasDamagedEnd: boolean;
  lastIndex: LogIndex;
}

/** The last entries of a log, without gaps. */
export interface LogSuffix {
  readonly baseIndex: LogIndex;
  /** The term of the entry at `baseIndex`, just before `entries`; null if unknown. */
  readonly baseTerm: Term | null;
  readonly entries: readonly Entry[];
}

/** Decodes the readable records of a log file, skipping damage. The first index is taken from the file's `name`. */
export function readFragment(name: string, file: Buffer): LogFragment {
  const bytes = stripLogPadding(file);
  const lastIndex = Number(name.replaceAll(/\D/g, "")) - 1;
  const fragment: LogFragment = {
    entries: new Map(),
    terms: new Map(),
    firstIndex: lastIndex + 1,
    hasConflictingEntries: false,
    hasDamagedEnd: false,
    lastIndex,
  };
  let readableEnd = bytes.indexOf("\n") + 1;
  const header = JSON.parse(decodeTextRecord(bytes, 0, readableEnd - 1) ?? "null");
  if (header?.firstIndex === lastIndex + 1) fragment.terms.set(lastIndex, header.previousTerm);
  // The header should end at the first newline. If a record terminator comes earlier, the header's newline was
  // destroyed, and `readableEnd` points into a record. In that case, scan for records from the start of the file.
  if (bytes.subarray(0, readableEnd).includes(RECORD_TERMINATOR)) readableEnd = 0;
  const seen: LogPosition[] = Array.from(fragment.terms, ([index, term]) => ({ index, term }));
  for (
    let start = readableEnd, end;
    (end = bytes.indexOf(RECORD_TERMINATOR, start)) !== -1;
    start = end + 1
  ) {
    // A zeroed block may have wiped out the previous record's terminator, so this range may span two records. An intact
    // record contains no NUL, so it can only start after the last NUL.
    start += bytes.subarray(start, end).lastIndexOf(0) + 1;
    const entry = decodeLogRecord(bytes, start, end)?.entry;
    if (entry === undefined || entry.index < fragment.firstIndex) continue;
    seen.push(entry);
    if (entry.index <= fragment.lastIndex) continue;
    addEntry(fragment, entry);
    readableEnd = end + 1;
  }
  fragment.hasDamagedEnd = readableEnd < bytes.length;
  fragment.hasConflictingEntries = !couldBeFromOneLog(seen);
  return fragment;
}

/** Returns whether the positions can come from one log: each index has one term, and terms never decrease. */
function couldBeFromOneLog(positions: readonly LogPosition[]): boolean {
  return positions
    .toSorted((a, b) => a.index - b.index || b.term - a.term)
    .every(({ term }, at, sorted) => term >= (sorted[at - 1]?.term ?? 0));
}

/**
 * Removes misplaced entries from one member's log. `log` has one fragment per log file, in log order. A fragment with
 * `hasConflictingEntries` is dropped entirely. An entry is dropped if its index is at or after the start of the next
 * fragment.
 */
export function withoutOverlapsOrConflicts(log: readonly LogFragment[]): readonly SparseLog[] {
  return log.flatMap(({ entries, terms, hasConflictingEntries }, at) => {
    const end = log[at + 1]?.firstIndex ?? Infinity;
    const within = <Value>(all: Map<LogIndex, Value>): Map<LogIndex, Value> =>
      new Map(all.entries().filter(([index]) => index < end));
    return hasConflictingEntries ? [] : { entries: within(entries), terms: within(terms) };
  });
}

/** Returns whether two members have different entries with the same index and term (rule D5). */
export function haveDifferentHistories(own: readonly SparseLog[], other: readonly SparseLog[]): boolean {
  const ownEntries = new Map(own.flatMap(({ entries }) => [...entries]));
  return other.some(({ entries }) =>
    entries.values().some((entry) => {
      const ownEntry = ownEntries.get(entry.index);
      return (
        ownEntry?.term === entry.term && lineageChecksumAfter(0, ownEntry) !== lineageChecksumAfter(0, entry)
      );
    }),
  );
}

/** Returns whether the end of the file is readable, so that no entry can have followed `lastIndex`. */
export function hasIntactEnd({ terms, hasDamagedEnd, lastIndex }: LogFragment): boolean {
  return terms.has(lastIndex) && !hasDamagedEnd;
}

/** Reconstructs the log backwards from `lastIndex`, for as long as some member has an entry that provably belongs to it. */
export function reconstructLogSuffix(
  lastIndex: LogIndex,
  own: readonly SparseLog[],
  others: readonly SparseLog[],
): LogSuffix {
  const [matching, all] = [new Set(own), [...own, ...others]];
  const entries: Entry[] = [];
  for (let index = lastIndex; ; index--) {
    const laterTerm = entries.at(-1)?.term ?? Infinity;
    const proof = all.find((each) => {
      const found = each.terms.get(index);
      return found !== undefined && (matching.has(each) ? found <= laterTerm : found === laterTerm);
    });
    const term = proof?.terms.get(index) ?? null;
    const holders = all.filter(({ terms }) => terms.get(index) === term);
    const entry = holders.find((each) => each.entries.has(index))?.entries.get(index);
    if (entry === undefined) return { baseIndex: index, baseTerm: term, entries: entries.toReversed() };
    for (const holder of holders) matching.add(holder);
    entries.push(entry);
  }
}

function addEntry(fragment: LogFragment, entry: Entry): void {
  fragment.entries.set(entry.index, entry);
  fragment.terms.set(entry.index, entry.term);
  fragment.lastIndex = Math.max(fragment.lastIndex, entry.index);
}
