/** The files that record.sh has packed. */
import { dirname, resolve } from "node:path";
import type { FileSystem } from "../../../../src/engine/storage/file-system.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";

export const VERSIONS = ["3.4.16", "3.5.21", "3.6.5", "3.7.4"] as const;

export async function archiveOf(version: string): Promise<Bun.Archive> {
  return new Bun.Archive(await Bun.file(`${import.meta.dir}/${version}.tar.gz`).bytes());
}

/** Resolves to a disk with the files whose paths begin with `prefix`. */
export async function etcdDisk(version: string, prefix = "/"): Promise<MemoryDisk> {
  const disk = new MemoryDisk();
  const fs = disk.mount();
  for (const [name, file] of await (await archiveOf(version)).files()) {
    const path = resolve("/", name);
    if (!path.startsWith(prefix)) continue;
    await fs.makeDirectory(dirname(path));
    await fs.writeFile(path, await file.bytes());
  }
  disk.crash(() => true);
  return disk;
}

export async function bytesOf(fs: FileSystem, path: string): Promise<Buffer> {
  return Buffer.from((await fs.readFile(path)) ?? []);
}
