import type { System } from "./system.ts";

const SMALL_DISK_BYTES = 1024 ** 3;
const LOG_FILES_PER_DISK = 64;

/** Resolves to null if the file system reports no size. */
export async function freeDiskBytes(system: System, directory: string): Promise<number | null> {
  return (await system.diskSize(directory))?.freeBytes ?? null;
}

/** Resolves to the space that would be free without the files in `directory`. What cannot be measured counts as 0. */
export async function emptyDiskBytes(system: System, directory: string): Promise<number> {
  return (await system.directoryBytes(directory)) + ((await freeDiskBytes(system, directory)) ?? 0);
}

/** Resolves to the size of a log file on a small disk, and otherwise to undefined. The log gives its space back in whole files. */
export async function logFileBytes(system: System, directory: string): Promise<number | undefined> {
  const bytes = (await system.diskSize(directory))?.totalBytes ?? 0;
  return bytes > 0 && bytes < SMALL_DISK_BYTES ? Math.ceil(bytes / LOG_FILES_PER_DISK) : undefined;
}
