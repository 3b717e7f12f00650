/**
 * The only module that may remove, truncate or replace a member's files (rule P15, enforced by
 * `tests/architecture.test.ts`). Each caller must pass the reason why no acknowledged data is lost. If no reason
 * applies, the file is set aside instead (rebuild/set-aside.ts).
 *
 * Another directory may take the place of a running member's directory, for example through a mount. The member cannot
 * remove the files in the new directory, because its `FileSystem` refuses to touch them (pinned-file-system.ts).
 */
import { basename } from "node:path";
import { assert } from "../../../base/assert.ts";
import type { AppendableFile, FileSystem } from "./file-system.ts";

export type SafeRemovalReason =
  /**
   * The removed bytes hold no data. Either they were read and contain no record, or the file is only a marker, a lock,
   * a reserve of disk space or a temporary file.
   */
  | "noData"
  /** The caller has just written the file, and the state file has never referred to it. */
  | "neverUsed"
  /** The bytes are a torn write, or entries that a leader has replaced. */
  | "uncommitted"
  /** The data is also in the checkpoint and log files that the durable state file refers to. */
  | "covered"
  /** The data has been copied. The copy is durable, and its checksums have been verified. */
  | "verifiedCopy"
  /** An operator has requested the removal. */
  | "requested";

const DATA_FILE_PATTERN =
  /^(?:log-\d+\.bin|snapshot-[\d-]+\.jsonl|segment-\d+\.(?:keys|values)|server_\d+\.json)$/;

/** Deletes a file, if it exists. The deletion is not durable until the directory is synced. */
export function removeFile(fs: FileSystem, path: string, evidence: SafeRemovalReason): Promise<void> {
  assertRemovalReasonFitsFile(path, evidence);
  return fs.removeFile(path);
}

/** Renames the complete and synced file `from` to `path`, replacing any file there. Does not sync the directory. */
export function renameOver(
  fs: FileSystem,
  from: string,
  path: string,
  evidence: SafeRemovalReason,
): Promise<void> {
  assertRemovalReasonFitsFile(path, evidence);
  return fs.rename(from, path);
}

/** Renames a file to an unused name. Does not sync the directory. */
export function moveFile(fs: FileSystem, from: string, to: string): Promise<void> {
  assert(!fs.exists(to), `${to} would be replaced`);
  return fs.rename(from, to);
}

/** Truncates a file to `size` bytes, without syncing it. `evidence` says why no acknowledged data is lost. */
export function truncateOpenFile(
  file: AppendableFile,
  size: number,
  evidence: SafeRemovalReason,
): Promise<void> {
  assert(size <= file.size, `a cut of bytes that are ${evidence} would extend the file`);
  return file.truncate(size);
}

function assertRemovalReasonFitsFile(path: string, evidence: SafeRemovalReason): void {
  assert(evidence !== "noData" || !DATA_FILE_PATTERN.test(basename(path)), `${path} has data`);
}
