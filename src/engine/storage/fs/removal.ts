/**
 * The only module that removes, shortens or replaces the files of a member (rule P15). `tests/architecture.test.ts` enforces that. Each
 * caller names its evidence that no acknowledged data goes with the bytes. Files without such evidence are set aside
 * (rebuild/set-aside.ts). A member calls this with a file system that is pinned to its directory (pinned-file-system.ts).
 */
import { basename } from "node:path";
import { assert } from "../../../base/assert.ts";
import type { AppendFile, FileSystem } from "./file-system.ts";

export type SafeRemovalReason =
  /**
   * The file holds no data: it is a marker, lock, reserve or temporary file. This also covers bytes that were read and
   * contain no record.
   */
  | "noData"
  /** The caller has just written the file, and the state file has never referred to it. */
  | "neverUsed"
  /** The bytes are a torn write, or entries that a leader has replaced. */
  | "uncommitted"
  /** The state file durably names a checkpoint and a log that have the data. */
  | "covered"
  /** A durable copy of the data has passed its checksums. */
  | "verifiedCopy"
  /** An operator has requested the removal. */
  | "requested";

const DATA_FILE_PATTERN =
  /^(?:log-\d+\.bin|snapshot-[\d-]+\.jsonl|segment-\d+\.(?:keys|values)|server_\d+\.json)$/;

/** Deletes a file, if it exists. The deletion is not durable until the directory is synced. */
export function removeFile(fs: FileSystem, path: string, evidence: SafeRemovalReason): Promise<void> {
  assertReasonApplies(path, evidence);
  return fs.removeFile(path);
}

/** Renames the complete and synced file `from` to `path`, replacing any file there. Does not sync the directory. */
export function renameOver(
  fs: FileSystem,
  from: string,
  path: string,
  evidence: SafeRemovalReason,
): Promise<void> {
  assertReasonApplies(path, evidence);
  return fs.rename(from, path);
}

/** Renames a file to an unused name. Does not sync the directory. */
export function moveFile(fs: FileSystem, from: string, to: string): Promise<void> {
  assert(!fs.exists(to), `${to} would be replaced`);
  return fs.rename(from, to);
}

/** Truncates a file to `size` bytes, without syncing it. */
export function truncateOpenFile(file: AppendFile, size: number, evidence: SafeRemovalReason): Promise<void> {
  assert(size <= file.size, `a cut of bytes that are ${evidence} would extend the file`);
  return file.truncate(size);
}

function assertReasonApplies(path: string, evidence: SafeRemovalReason): void {
  assert(evidence !== "noData" || !DATA_FILE_PATTERN.test(basename(path)), `${path} has data`);
}
