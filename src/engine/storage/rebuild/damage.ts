/**
 * Decides whether a member's files were refused at startup because they are damaged, or for another reason. A rebuild
 * can repair only damage (rules P4, P10).
 */
import { isCorruptionError, RaftKvError } from "../../../base/errors.ts";
import type { MemberId } from "../../raft/entry.ts";
import { replaceFile } from "../fs/durable-files.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { isFormat1DataFile } from "../legacy/format1-names.ts";
import { COMMIT_HINT_FILE } from "../log/commit-files.ts";
import { loadServerFiles } from "../recovery/server-recovery.ts";
import {
  CORRUPT_MARKER_FILE,
  DAMAGE_MARKER_FILE,
  isLogFile,
  isServerDataFile,
  type ServerPaths,
  EARLIER_INCARNATION_MARKER_FILE,
  STATE_COPY_FILE,
} from "../server-files.ts";
import { closeSegments } from "../snapshot/checkpoint-loading.ts";
import { decodeStateFile, encodeStateFile } from "../state-file.ts";
import { tryRead } from "../read-outcome.ts";
import { filePathFromError } from "../refusal.ts";
import { removeFile } from "../fs/removal.ts";

/**
 * The largest state file in which a flipped bit is corrected. The repair tries every bit, which would take too many
 * seconds for a larger file.
 */
const MAX_BYTES_TO_SEARCH_FOR_BIT_FLIP = 8 * 1024;

/** Stops a member that runs with outdated files: those that it used before it rejoined its cluster with new ones. */
export class EarlierIncarnationError extends RaftKvError {
  constructor(id: MemberId) {
    super(
      "failedPrecondition",
      `server ${id} has rejoined its cluster since it last used these files, so they may lack votes and writes`,
    );
  }
}

export interface StorageDamage {
  /** The error that prevents the member from starting with these files. */
  readonly error: RaftKvError;
  /** The path of the first damaged file. */
  readonly path: string;
}

/**
 * Looks for damage in the files that a member needs at startup. Resolves to null if they are intact, or are unusable
 * for a reason other than damage.
 */
export async function findDamage(
  fs: FileSystem,
  files: ServerPaths,
  id: MemberId,
): Promise<StorageDamage | null> {
  const names = await fs.listDirectory(files.directory);
  if (names?.some((name) => name === CORRUPT_MARKER_FILE || isFormat1DataFile(name)) === true) return null;
  // A running member usually repairs damaged values itself, so startup need not verify them. If that repair failed, the
  // member has marked its files as damaged and stopped. Only then are the values verified here.
  const isMarked = isMarkedDamaged(fs, files);
  const found = await tryRead(async () =>
    closeSegments(
      (await loadServerFiles(fs, files, id, isMarked ? Infinity : 0, !isMarked, () => false)).segments,
    ),
  );
  if (found.kind === "intact" || found.kind === "unreadable") return null;
  const { error } = found;
  const name = names?.find((each) => filePathFromError(error) === `${files.directory}/${each}`);
  const path = name === undefined ? files.stateFile : `${files.directory}/${name}`;
  const lacksDirectory = names === null && fs.exists(files.stateFile);
  return found.kind === "damaged" || lacksDirectory || (await hasDamagedStateFile(fs, files))
    ? { error, path }
    : null;
}

/**
 * Marks the files as belonging to an earlier incarnation of the member. The marker file is not synced, because the next
 * start can detect the outdated files again.
 */
export function markAsEarlierIncarnation(fs: FileSystem, { directory }: ServerPaths): Promise<void> {
  return fs.writeFile(`${directory}/${EARLIER_INCARNATION_MARKER_FILE}`, new Uint8Array());
}

export function isMarkedAsEarlierIncarnation(fs: FileSystem, { directory }: ServerPaths): boolean {
  return fs.exists(`${directory}/${EARLIER_INCARNATION_MARKER_FILE}`);
}

export function markDamaged(fs: FileSystem, { directory }: ServerPaths): Promise<void> {
  return fs.writeFile(`${directory}/${DAMAGE_MARKER_FILE}`, new Uint8Array());
}

export function isMarkedDamaged(fs: FileSystem, { directory }: ServerPaths): boolean {
  return fs.exists(`${directory}/${DAMAGE_MARKER_FILE}`);
}

export async function unmarkDamaged(fs: FileSystem, files: ServerPaths): Promise<void> {
  if (isMarkedDamaged(fs, files)) await removeFile(fs, `${files.directory}/${DAMAGE_MARKER_FILE}`, "noData");
}

/** Resolves to true if the state file is damaged, or is missing although other files show that a member has run here. */
export async function hasDamagedStateFile(
  fs: FileSystem,
  { stateFile, directory }: ServerPaths,
): Promise<boolean> {
  const names = (await fs.listDirectory(directory)) ?? [];
  if (names.some(isFormat1DataFile)) return false;
  const bytes = await fs.readFile(stateFile);
  // A missing state file is damage only if other files show that the member has run. A snapshot alone does not show
  // that, because an interrupted restore also leaves a snapshot without a state file.
  if (bytes === null)
    return (
      names.some(isLogFile) ||
      ([COMMIT_HINT_FILE, STATE_COPY_FILE].some((name) => names.includes(name)) &&
        names.some(isServerDataFile))
    );
  try {
    decodeStateFile(stateFile, bytes);
    return false;
  } catch (error) {
    return isCorruptionError(error) || undoSingleBitFlip(bytes) !== null;
  }
}

/**
 * Corrects a single flipped bit in the state file, and resolves to whether it did. The file cannot be repaired from
 * peers, because they do not store this member's term and vote.
 */
export async function repairStateFileBitFlip(fs: FileSystem, files: ServerPaths): Promise<boolean> {
  const bytes = (await hasDamagedStateFile(fs, files)) ? await fs.readFile(files.stateFile) : null;
  const corrected = bytes === null ? null : undoSingleBitFlip(bytes);
  if (corrected !== null) await replaceFile(fs, files.stateFile, corrected);
  return corrected !== null;
}

/**
 * Searches for a single bit flip that turns `bytes` into a state file with a valid checksum. Returns the corrected
 * bytes, or null.
 */
function undoSingleBitFlip(bytes: Uint8Array): Uint8Array | null {
  if (bytes.length > MAX_BYTES_TO_SEARCH_FOR_BIT_FLIP) return null;
  const trial = Buffer.from(bytes);
  for (const [at, byte] of bytes.entries()) {
    for (let bit = 0; bit < 8; bit++) {
      trial[at] = byte ^ (1 << bit);
      try {
        if (trial.equals(encodeStateFile(decodeStateFile("", trial)))) return trial;
      } catch {
        // Flipping this bit gives no valid file, so try the next one.
      }
    }
    trial[at] = byte;
  }
  return null;
}
