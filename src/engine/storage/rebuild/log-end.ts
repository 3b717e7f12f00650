/** Finds the end of another member's log, even if that member's files are damaged. */
import { isLessUpToDate, LOG_ORIGIN, type LogPosition } from "../../raft/snapshot-position.ts";
import { logFileName, STATE_COPY_FILE } from "../server-files.ts";
import type { StateFileContent } from "../state-file.ts";
import { firstRecordOf } from "../text-record.ts";
import { nullIfRaftKvError } from "../../../base/errors.ts";
import {
  readStateFileIfIntact,
  STATE_FILE_NAME_FOR_CHUNK_READER,
  readWholeFile,
  type FileChunkReader,
} from "./file-source.ts";
import { readFragment } from "./log-fragment.ts";

/**
 * Resolves to the position of the last readable entry, or to null if neither the state file nor its copy is readable.
 * Rejects if `source` fails.
 */
export async function readLogEnd(source: FileChunkReader): Promise<LogPosition | null> {
  let end: LogPosition | null = null;
  // Read both the state file and its copy, because either may be damaged or outdated.
  for (const name of [STATE_FILE_NAME_FOR_CHUNK_READER, STATE_COPY_FILE]) {
    const state = await readStateFileIfIntact(source, name).catch(nullIfRaftKvError);
    if (state !== null) end = laterPosition(end ?? LOG_ORIGIN, await lastPositionInFiles(source, state));
  }
  // The log may continue in newer files that neither the state file nor its copy lists.
  while (end !== null) {
    const next = await lastPositionInFiles(source, { snapshot: null, log: [logFileName(end.index + 1)] });
    if (!isLessUpToDate(end, next)) break;
    end = next;
  }
  return end;
}

async function lastPositionInFiles(
  source: FileChunkReader,
  { snapshot, log }: Pick<StateFileContent, "snapshot" | "log">,
): Promise<LogPosition> {
  const header = snapshot === null ? null : firstRecordOf(await source(snapshot, 0));
  const { position = LOG_ORIGIN }: { position?: LogPosition } = JSON.parse(header ?? "{}");
  for (const name of log.toReversed()) {
    const { lastIndex: index, terms } = readFragment(name, await readWholeFile(source, name));
    const term = terms.get(index);
    if (term !== undefined) return laterPosition(position, { index, term });
  }
  return position;
}

export function laterPosition(a: LogPosition, b: LogPosition): LogPosition {
  return isLessUpToDate(a, b) ? b : a;
}
