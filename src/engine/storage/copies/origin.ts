/**
 * Distinguishes the files that a member wrote from a copy of them (rule P20). The end mark, the file that records where
 * the log ends, stores a fingerprint of file metadata. The fingerprint covers the file ids of the end mark, the
 * directory and the lock file. It also covers the timestamps of the lock file, to which no member ever writes.
 *
 *   what has happened                                      what differs                   verdict
 *   mv, a reboot, a snapshot of the volume, damage         nothing                        original
 *   a copy in a new place; rsync or tar over old files     the end mark's file id         copy
 *   cp -r over the old files                               the lock file's mtime          copy
 *   cp -a over the old files; chown -R, chmod -R           the lock file's ctime          touched
 *
 * "touched" means that the files may be either a copy or the originals.
 */
import { crc32 } from "node:zlib";
import type { FileSystem } from "../fs/file-system.ts";
import { END_MARK_FILE, LOCK_NAME } from "../server-files.ts";
import { checksumText } from "../text-record.ts";

/**
 * Used for an end mark that stores no `directoryFingerprint`. A member keeps rewriting its end mark, whereas a copy
 * tool writes the file only once. So the file counts as a copy if it was last modified less than this long after its
 * creation. A copy tool is assumed to write a small file within this time, even on a busy machine.
 */
const COPY_DETECTION_THRESHOLD_MS = 250;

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
 * Detects copied files by comparing the current `directoryFingerprint` with `recorded`, the one stored in the end mark.
 *
 * Release 0.4 stored no fingerprint, so the end mark's timestamps decide instead. A member keeps rewriting its end mark
 * long after creating the file. A copied end mark has an mtime just after its creation time, or even before it if
 * timestamps were preserved, as with `cp -a`.
 */
export function provenanceOfDataFiles(
  fs: FileSystem,
  directory: string,
  recorded: string | undefined,
): DataFilesProvenance {
  if (recorded === undefined) {
    const { createdAtMs = 0, modifiedAtMs = 0 } = fs.metadataOf(`${directory}/${END_MARK_FILE}`) ?? {};
    const isCopy = createdAtMs > 0 && modifiedAtMs < createdAtMs + COPY_DETECTION_THRESHOLD_MS;
    return { kind: isCopy ? "copy" : "original", isOriginalDirectory: !isCopy };
  }
  const present = directoryFingerprint(fs, directory).split(" ");
  const [isInPlace = false, isSameMark, isSameLock, isUnwritten, isUnchanged] = recorded
    .split(" ")
    .map((part, at) => part === present[at]);
  // No member writes to the lock file, so a changed mtime shows that a copy overwrote it. An entirely new lock file
  // proves nothing, because operators sometimes delete the old one.
  if (!isSameMark || (isSameLock && !isUnwritten)) return { kind: "copy", isOriginalDirectory: isInPlace };
  return { kind: isSameLock && !isUnchanged ? "touched" : "original", isOriginalDirectory: isInPlace };
}
