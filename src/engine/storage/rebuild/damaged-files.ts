/**
 * Keeps copies of the most recent damaged files in the member's directory, for inspection. There are two series of
 * copies, each with its own counter N:
 *
 * - `damaged-<N>-<name>` is saved by the Nth rebuild of the stopped member's files. After a restart, these names tell
 *   how many rebuilds there have been.
 * - `damaged-running-<N>-<name>` is saved when the member repairs a file while it runs.
 */
import { basename } from "node:path";
import type { FileSystem } from "../fs/file-system.ts";
import {
  damagedCopyName,
  damagedCopyNumber,
  type DamagedCopyNamePrefix,
  type ServerPaths,
} from "../server-files.ts";
import { nullIfRaftKvError } from "../../../base/errors.ts";
import { removeFile } from "../fs/removal.ts";

const MAX_KEPT_DAMAGED_COPIES = 3;
const MAX_BYTES_COPIED_PER_DAMAGED_FILE = 32 * 1024 * 1024;

export interface DamagedFile {
  readonly name: string;
  /** The first 32 MiB of the file; empty if it is missing. */
  readonly bytes: Uint8Array;
}

export async function readDamagedFile(fs: FileSystem, path: string): Promise<DamagedFile> {
  const read = async (): Promise<Uint8Array | undefined> => {
    const file = await fs.openRead(path);
    return file?.read(0, MAX_BYTES_COPIED_PER_DAMAGED_FILE).finally(() => file.close());
  };
  return { name: basename(path), bytes: (await read().catch(nullIfRaftKvError)) ?? new Uint8Array() };
}

/** Resolves to how often the member was rebuilt. */
export function countRebuilds(fs: FileSystem, { directory }: ServerPaths): Promise<number> {
  return highestDamagedCopyNumber(fs, directory, "damaged");
}

/**
 * Tries to save a numbered copy of the damaged file that caused a rebuild. Resolves to the intended path, even if a
 * full disk has left the copy empty or prevented its creation.
 */
export async function saveDamagedCopy(
  fs: FileSystem,
  { directory }: ServerPaths,
  file: DamagedFile,
): Promise<string> {
  const path = await writeCopyOfDamagedFile(fs, directory, file, "damaged");
  await fs.syncDirectory(directory).catch(nullIfRaftKvError);
  return path;
}

/**
 * Saves a copy of a running member's damaged file, if possible. The copy is not synced: a member must stop after a
 * failed sync, and the copy is not worth that risk.
 */
export async function copyDamagedFileWithoutSync(
  fs: FileSystem,
  directory: string,
  path: string,
): Promise<void> {
  await writeCopyOfDamagedFile(fs, directory, await readDamagedFile(fs, path), "damaged-running").catch(
    nullIfRaftKvError,
  );
}

async function highestDamagedCopyNumber(
  fs: FileSystem,
  directory: string,
  series: DamagedCopyNamePrefix,
): Promise<number> {
  const names = (await fs.listDirectory(directory)) ?? [];
  return Math.max(0, ...names.map((name) => damagedCopyNumber(name, series) ?? 0));
}

async function writeCopyOfDamagedFile(
  fs: FileSystem,
  directory: string,
  { name, bytes }: DamagedFile,
  series: DamagedCopyNamePrefix,
): Promise<string> {
  const number = (await highestDamagedCopyNumber(fs, directory, series)) + 1;
  for (const each of (await fs.listDirectory(directory)) ?? []) {
    if ((damagedCopyNumber(each, series) ?? number) <= number - MAX_KEPT_DAMAGED_COPIES)
      await removeFile(fs, `${directory}/${each}`, "covered");
  }
  const path = `${directory}/${damagedCopyName(number, name, series)}`;
  await fs
    .writeFile(path, bytes)
    .catch(() => fs.writeFile(path, new Uint8Array()))
    .catch(nullIfRaftKvError);
  return path;
}
