/** The files that record.sh and record-members.sh have packed. */
import { dirname, resolve } from "node:path";
import type { FileSystem } from "../../src/engine/storage/fs/file-system.ts";
import { MemoryDisk } from "../../src/sim/world/memory-file-system.ts";

export const VERSIONS = ["3.4.16", "3.5.21", "3.6.5", "3.7.4"] as const;

/** `name` is a version, or "members-" and a version. */
export async function archiveOf(name: string): Promise<Bun.Archive> {
  const path = `${import.meta.dir}/${name}.tar`;
  if (!name.startsWith("members-")) return new Bun.Archive(await Bun.file(`${path}.gz`).bytes());
  return new Bun.Archive(Bun.zstdDecompressSync(await Bun.file(`${path}.zst`).bytes()));
}

/** Resolves to a disk with the files whose paths begin with `prefix`. */
export async function etcdDisk(archive: string, prefix = "/"): Promise<MemoryDisk> {
  const disk = new MemoryDisk();
  const fs = disk.mount();
  for (const [name, file] of await (await archiveOf(archive)).files()) {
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
