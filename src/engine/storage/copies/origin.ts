/**
 * Distinguishes the files that a member wrote from a copy of them (rule P20). The end mark, the file that records where
 * the log ends, stores a fingerprint of file metadata. The fingerprint covers the end mark itself, the directory, and
 * the lock file, to which no member ever writes.
 *
 *   what has happened                                      what differs                   verdict
 *   mv, a reboot, a snapshot of the volume, damage         nothing                        original
 *   a copy in a new place; rsync or tar over old files     the mark is another file       copy
 *   cp -r over the old files                               the lock was written to        copy
 *   cp -a over the old files; chown -R, chmod -R           the lock's attributes changed  touched
 */
import { crc32 } from "node:zlib";
import type { FileSystem } from "../fs/file-system.ts";
import { END_MARK_FILE, LOCK_NAME } from "../server-files.ts";
import { checksumText } from "../text-record.ts";

/**
 * The longest time that a copy tool is assumed to need between creating a small file and last writing to it, even on a
 * busy machine.
 */
const MAX_SMALL_FILE_COPY_MS = 250;

export interface DataFilesProvenance {
  readonly kind: "original" | "copy" | "touched";
  /**
   * Whether the directory itself is the member's original one. If files were copied back into the original directory,
   * they may be mixed with newer files.
   */
  readonly isOriginalDirectory: boolean;
}

/** Returns a fingerprint that changes when the directory is copied: five checksums of file metadata, separated by spaces. */
export function directoryFingerprint(fs: FileSystem, directory: string): string {
  const lock = fs.metadataOf(`${directory}/${LOCK_NAME}`);
  const mark = fs.metadataOf(`${directory}/${END_MARK_FILE}`);
  return [fs.metadataOf(directory)?.id, mark?.id, lock?.id, lock?.modifiedAtMs, lock?.statusChangedAtMs]
    .map((part) => checksumText(crc32(String(part))))
    .join(" ");
}

/**
 * Detects copied files by comparing the directory's fingerprint with `recorded`, the one stored in the end mark file.
 *
 * Release 0.4 stored no fingerprint, so the end mark's timestamps decide instead. A member keeps rewriting the original
 * long after creating it. In a copy, the modification time is either just after the creation time, or before it if the
 * tool preserves timestamps.
 */
export function provenanceOf(
  fs: FileSystem,
  directory: string,
  recorded: string | undefined,
): DataFilesProvenance {
  if (recorded === undefined) {
    const { createdAtMs = 0, modifiedAtMs = 0 } = fs.metadataOf(`${directory}/${END_MARK_FILE}`) ?? {};
    const isCopy = createdAtMs > 0 && modifiedAtMs < createdAtMs + MAX_SMALL_FILE_COPY_MS;
    return { kind: isCopy ? "copy" : "original", isOriginalDirectory: !isCopy };
  }
  const present = directoryFingerprint(fs, directory).split(" ");
  const [isInPlace = false, isSameMark, isSameLock, isUnwritten, isUnchanged] = recorded
    .split(" ")
    .map((part, at) => part === present[at]);
  // Operators delete lock files, so a new lock file does not indicate a copy.
  if (!isSameMark || (isSameLock && !isUnwritten)) return { kind: "copy", isOriginalDirectory: isInPlace };
  return { kind: isSameLock && !isUnchanged ? "touched" : "original", isOriginalDirectory: isInPlace };
}
