import type { OperatingSystem } from "./system.ts";

/** Resolves to the free space on the directory's disk; null if it cannot be measured. */
export async function freeDiskBytes(system: OperatingSystem, directory: string): Promise<number | null> {
  return (await system.diskSize(directory))?.freeBytes ?? null;
}

/** Resolves to the disk's free space plus the size of `directory`. A size that cannot be measured counts as 0. */
export async function bytesFreeIfDirectoryDeleted(
  system: OperatingSystem,
  directory: string,
): Promise<number> {
  return (await system.directoryBytes(directory)) + ((await freeDiskBytes(system, directory)) ?? 0);
}
