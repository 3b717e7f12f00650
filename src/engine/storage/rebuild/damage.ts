/** Tells damage, which a rebuild mends, from the other reasons for which a start refuses the files of a member (P4, P10). */
import { isDamage, RaftKvError } from "../../../base/errors.ts";
import type { MemberId } from "../../raft/entry.ts";
import { replaceFile } from "../fs/durable-files.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { isFormat1Data } from "../legacy/format1-names.ts";
import { COMMIT_HINT } from "../log/commit-files.ts";
import { readServer } from "../recovery/server-recovery.ts";
import {
  CORRUPT_MARK,
  DAMAGE_MARK,
  isLogFile,
  isServerData,
  type ServerFiles,
  RETIRED_MARK,
  STATE_COPY,
} from "../server-files.ts";
import { closeSegments } from "../snapshot/checkpoint-loading.ts";
import { decodeStateFile, encodeStateFile } from "../state-file.ts";
import { outcomeOf } from "../read-outcome.ts";
import { refusedFile } from "../refusal.ts";
import { removeFile } from "../fs/removal.ts";

/** Trying every bit of a larger state file would take more than a few seconds. */
const MAX_CORRECTED_BYTES = 8 * 1024;

/** Ends a running member that cannot go on with its files. The process starts again, and rebuilds its files. */
export class NeedsRebuildError extends RaftKvError {
  /** For the log. */
  readonly summary: string;

  constructor(cause: RaftKvError, summary: string = "a file is damaged: starting again to rebuild it") {
    super("corruption", cause.message, { cause });
    this.summary = summary;
  }
}

/** Ends a member whose cluster has a later incarnation of it (P18). */
export class RetiredFilesError extends RaftKvError {
  constructor(id: MemberId) {
    super(
      "failedPrecondition",
      `server ${id} has rejoined its cluster since it last used these files, so they may lack votes and writes`,
    );
  }
}

export interface Damage {
  /** Why a start refuses the files. */
  readonly error: RaftKvError;
  /** Of the first damaged file. */
  readonly path: string;
}

/** Reads all files that a start reads. Resolves to null if they are intact, or are refused for another reason than damage. */
export async function findDamage(fs: FileSystem, files: ServerFiles, id: MemberId): Promise<Damage | null> {
  const names = await fs.listDirectory(files.directory);
  if (names?.some((name) => name === CORRUPT_MARK || isFormat1Data(name)) === true) return null;
  // A member repairs damaged values while it runs, unless it has had to end for that.
  const isMarked = isMarkedDamaged(fs, files);
  const found = await outcomeOf(async () =>
    closeSegments(
      (await readServer(fs, files, id, isMarked ? Infinity : 0, !isMarked, () => false)).segments,
    ),
  );
  if (found.kind === "intact" || found.kind === "unreadable") return null;
  const { error } = found;
  const name = names?.find((each) => refusedFile(error) === `${files.directory}/${each}`);
  const path = name === undefined ? files.stateFile : `${files.directory}/${name}`;
  const lacksDirectory = names === null && fs.exists(files.stateFile);
  return found.kind === "damaged" || lacksDirectory || (await hasDamagedState(fs, files))
    ? { error, path }
    : null;
}

/** The mark only spares the next start from finding out again, so it is not synced. */
export function markRetired(fs: FileSystem, { directory }: ServerFiles): Promise<void> {
  return fs.writeFile(`${directory}/${RETIRED_MARK}`, new Uint8Array());
}

export function isMarkedRetired(fs: FileSystem, { directory }: ServerFiles): boolean {
  return fs.exists(`${directory}/${RETIRED_MARK}`);
}

export function markDamaged(fs: FileSystem, { directory }: ServerFiles): Promise<void> {
  return fs.writeFile(`${directory}/${DAMAGE_MARK}`, new Uint8Array());
}

export function isMarkedDamaged(fs: FileSystem, { directory }: ServerFiles): boolean {
  return fs.exists(`${directory}/${DAMAGE_MARK}`);
}

export async function unmarkDamaged(fs: FileSystem, files: ServerFiles): Promise<void> {
  if (isMarkedDamaged(fs, files)) await removeFile(fs, `${files.directory}/${DAMAGE_MARK}`, "noData");
}

/** Resolves to whether a member has run with these files, and its state file is damaged or missing. */
export async function hasDamagedState(
  fs: FileSystem,
  { stateFile, directory }: ServerFiles,
): Promise<boolean> {
  const names = (await fs.listDirectory(directory)) ?? [];
  if (names.some(isFormat1Data)) return false;
  const bytes = await fs.readFile(stateFile);
  // An interrupted restore leaves a snapshot alone.
  if (bytes === null)
    return (
      names.some(isLogFile) ||
      ([COMMIT_HINT, STATE_COPY].some((name) => names.includes(name)) && names.some(isServerData))
    );
  try {
    decodeStateFile(stateFile, bytes);
    return false;
  } catch (error) {
    return isDamage(error) || correctedStateFile(bytes) !== null;
  }
}

/** Resolves to whether the state file had one flipped bit, and is right again. No other member has its term and vote. */
export async function correctStateFile(fs: FileSystem, files: ServerFiles): Promise<boolean> {
  const bytes = (await hasDamagedState(fs, files)) ? await fs.readFile(files.stateFile) : null;
  const corrected = bytes === null ? null : correctedStateFile(bytes);
  if (corrected !== null) await replaceFile(fs, files.stateFile, corrected);
  return corrected !== null;
}

/** Returns the state file that differs from the damaged `bytes` in one bit, as its checksum proves; null if there is none. */
function correctedStateFile(bytes: Uint8Array): Uint8Array | null {
  if (bytes.length > MAX_CORRECTED_BYTES) return null;
  const trial = Buffer.from(bytes);
  for (const [at, byte] of bytes.entries()) {
    for (let bit = 0; bit < 8; bit++) {
      trial[at] = byte ^ (1 << bit);
      try {
        if (trial.equals(encodeStateFile(decodeStateFile("", trial)))) return trial;
      } catch {
        // It was another bit.
      }
    }
    trial[at] = byte;
  }
  return null;
}
