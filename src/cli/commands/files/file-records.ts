/**
 * Converts the files of a state directory to JSON for `raftkv inspect`. Secrets are redacted, because users share this
 * output.
 */
import { basename } from "node:path";
import { COMMIT_HINT_FILE, CLEAN_STOP_FILE } from "../../../engine/storage/log/commit-files.ts";
import type { FileSystem } from "../../../engine/storage/fs/file-system.ts";
import { REDACTED_TEXT } from "../../../backup/inspection.ts";
import { decodeFormat1State } from "../../../engine/storage/legacy/format1-state.ts";
import { corruptFileError } from "../../../engine/storage/refusal.ts";
import {
  ADDRESS_CONFLICT_MARKER_FILE,
  DIVERGED_MARKER_FILE,
  REWOUND_MARKER_FILE,
  CORRUPT_MARKER_FILE,
  END_MARK_FILE,
  isSegmentFile,
  EARLIER_INCARNATION_MARKER_FILE,
  STATE_COPY_FILE,
  serverIdOfStateFile,
  EVENTS_FILE,
  LAST_KNOWN_PEERS_FILE,
  METRIC_SERIES_FILE,
} from "../../../engine/storage/server-files.ts";
import { readFileInChunks, readLinesWithOffsets } from "../../../engine/storage/snapshot/snapshot-file.ts";
import { decodeStateFile } from "../../../engine/storage/state-file.ts";
import { decodeTextRecord } from "../../../engine/storage/text-record.ts";
import { segmentRecords, decodeRevisionStamps } from "./segment-records.ts";
import { readRequiredFile } from "../../../engine/storage/recovery/log-recovery.ts";

const TEXT_RECORD_FILE_NAMES = new Set([
  COMMIT_HINT_FILE,
  CLEAN_STOP_FILE,
  END_MARK_FILE,
  CORRUPT_MARKER_FILE,
  EARLIER_INCARNATION_MARKER_FILE,
  ADDRESS_CONFLICT_MARKER_FILE,
  DIVERGED_MARKER_FILE,
  REWOUND_MARKER_FILE,
  LAST_KNOWN_PEERS_FILE,
  EVENTS_FILE,
  METRIC_SERIES_FILE,
  "lock",
  "frontend.lock",
]);

/**
 * Returns the records of a file, whose format is recognised by its name. Returns null for log files, snapshots and
 * unknown names. The iterator throws RaftKvError if the file is damaged.
 */
export function fileRecords(fs: FileSystem, path: string): AsyncIterable<object> | null {
  const name = basename(path);
  if (isSegmentFile(name)) return segmentRecords(fs, path);
  if (serverIdOfStateFile(name) !== null || name === STATE_COPY_FILE || name === "cluster.json")
    return jsonFileRecords(fs, path);
  const hasText = TEXT_RECORD_FILE_NAMES.has(name) || /^users_\d+\.jsonl$/.test(name);
  return hasText ? textRecords(fs, path) : null;
}

/** Yields the lines of a file of text records, such as a checkpoint. */
export async function* textRecords(fs: FileSystem, path: string): AsyncGenerator<object> {
  for await (const { offset, line } of readLinesWithOffsets(path, readFileInChunks(fs, path))) {
    const json = decodeTextRecord(line, 0, line.length - 1);
    if (json === null) throw corruptFileError(path, offset, "this line is damaged");
    const record: Record<string, unknown> = JSON.parse(json);
    // The file users_ID.jsonl is a server's copy of the users and roles. It stores them as a snapshot does, but nests
    // the sections under "users", as [name, values] pairs.
    const isUsersFile = "clusterId" in record && Array.isArray(record["users"]);
    const newest: unknown = Array.isArray(record["stamps"]) ? record["stamps"][3] : "";
    if (typeof newest === "string" && newest !== "")
      record["newestStamps"] = decodeRevisionStamps(Buffer.from(newest, "base64"));
    yield isUsersFile
      ? { ...record, users: (record["users"] as SnapshotSection[]).map(withoutSecrets) }
      : Object.fromEntries(Object.entries(record).map(withoutSecrets));
    // Only the first line of the commit index file is valid. The file is overwritten in place, so the tail of an older,
    // longer line may follow.
    if (basename(path) === COMMIT_HINT_FILE) return;
  }
}

type SnapshotSection = readonly [name: string, values: unknown];

/**
 * Redacts the secrets in a snapshot section. In the "auth" section, the second value is the key that signs tokens. The
 * "users" section has three values for each user, of which the second is the password hash.
 */
function withoutSecrets([name, values]: SnapshotSection): SnapshotSection {
  if ((name !== "auth" && name !== "users") || !Array.isArray(values)) return [name, values];
  return [name, values.map((value, at) => (at % 3 === 1 && value !== null ? REDACTED_TEXT : value))];
}

async function* jsonFileRecords(fs: FileSystem, path: string): AsyncGenerator<object> {
  const bytes = await readRequiredFile(fs, path);
  if (basename(path) !== "cluster.json" && decodeFormat1State(path, bytes) === null)
    decodeStateFile(path, bytes);
  let content: object;
  try {
    content = JSON.parse(bytes.toString());
  } catch {
    throw corruptFileError(path, null, "this is not JSON");
  }
  yield content;
}
