import { RaftKvError } from "../../../base/errors.ts";
import type { Entry, LogIndex } from "../../raft/entry.ts";
import type { SavedLog } from "../../raft/persistent-state.ts";
import { TermsByLogIndex } from "../../raft/term-runs.ts";
import type { DiskLog } from "../log/disk-log.ts";
import type { RecoveredLog } from "./log-recovery.ts";

const READ_SLICE_BYTES = 1024 * 1024;

/**
 * Loads the end of the log into memory for the Raft core at startup. It loads enough to include all entries after
 * `commitIndex`, the last `windowBytes` bytes, and the last entry. Rejects with RaftKvError.
 *
 * The core also needs the membership changes from the older part of the log. They are taken from `found.entries`, which
 * must hold all of the log's membership changes and nothing else.
 */
export async function loadRecentEntries(
  log: DiskLog,
  directory: string,
  found: RecoveredLog,
  commitIndex: LogIndex,
  windowBytes: number,
): Promise<SavedLog> {
  const { base, lastPosition } = found;
  const wanted = Math.min(
    commitIndex + 1,
    lastPosition.index,
    log.oldestIndexWithinBytesOf(lastPosition.index, windowBytes),
  );
  const start = Math.max(base.index + 1, wanted);
  const entries: Entry[] = [];
  for (let from = start; from <= lastPosition.index; from = start + entries.length) {
    const read = await log.read(from, {
      through: lastPosition.index,
      maxEntries: Infinity,
      maxBytes: READ_SLICE_BYTES,
    });
    // The entry was verified a moment ago, so report an I/O error, not damage.
    if (read === null)
      throw new RaftKvError("io", `${directory}: entry ${from} of the log can no longer be read`);
    for (const entry of read.entries) entries.push(entry);
  }
  if (start === base.index + 1) return { base, entries };
  const terms = new TermsByLogIndex(base);
  terms.extend(found.terms);
  terms.removeFrom(start);
  return {
    base,
    older: { terms, configurations: found.entries.filter(({ index }) => index < start) },
    entries,
  };
}
