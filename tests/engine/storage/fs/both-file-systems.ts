/** Runs a suite on the file system of the operating system, and on that of the simulator. */
import { afterAll, describe } from "bun:test";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";

import type { FileSystem } from "../../../../src/engine/storage/fs/file-system.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";

export interface Place {
  readonly fs: FileSystem;
  readonly directory: string;
}

/** Declares the suite once for each file system. `fresh` creates an empty directory. */
export function onBothFileSystems(suite: (fresh: () => Promise<Place>) => void): void {
  describe("file system in memory", () => {
    suite(async () => {
      const fs = new MemoryDisk().mount();
      await fs.makeDirectory("/work");
      return { fs, directory: "/work" };
    });
  });
  describe("file system of the operating system", () => {
    const created: string[] = [];
    afterAll(async () => {
      for (const directory of created) await rm(directory, { recursive: true, force: true });
    });
    suite(async () => {
      const directory = await mkdtemp(join(tmpdir(), "raftkv-storage-"));
      created.push(directory);
      return { fs: new OsFileSystem(), directory };
    });
  });
}
