import { readdir, stat, statfs } from "node:fs/promises";

const SMALL_DISK_BYTES = 1024 ** 3;
const LOG_FILES_PER_DISK = 64;

/** Resolves to null if the file system reports no size. */
export async function freeDiskBytes(directory: string): Promise<number | null> {
  const disk = await statfs(directory).catch(() => null);
  return disk === null || disk.blocks === 0 ? null : Math.min(disk.bavail * disk.bsize, 2 ** 52);
}

/** Resolves to the space that would be free without the files in `directory`. What cannot be measured counts as 0. */
export async function emptyDiskBytes(directory: string): Promise<number> {
  const names = await readdir(directory).catch(() => []);
  const files = await Promise.all(names.map((name) => stat(`${directory}/${name}`).catch(() => null)));
  return files.reduce((sum, file) => sum + (file?.size ?? 0), (await freeDiskBytes(directory)) ?? 0);
}

/** Resolves to the size of a log file on a small disk, and otherwise to undefined. The log gives its space back in whole files. */
export async function logFileBytes(directory: string): Promise<number | undefined> {
  const disk = await statfs(directory).catch(() => null);
  const bytes = (disk?.blocks ?? 0) * (disk?.bsize ?? 0);
  return bytes > 0 && bytes < SMALL_DISK_BYTES ? Math.ceil(bytes / LOG_FILES_PER_DISK) : undefined;
}
