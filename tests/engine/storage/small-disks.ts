/**
 * Runs a suite on small disks that fill up: one in memory, and a tmpfs. Only root on Linux may mount a tmpfs; elsewhere that
 * half of the suite is skipped.
 */
import { afterAll, describe } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { mkdtemp } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { MemoryDisk } from "../../../src/sim/world/memory-file-system.ts";
import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import type { Place } from "./fs/both-file-systems.ts";
import { needs } from "../../needs.ts";

/** The size of each disk: a multiple of any page size. */
export const CAPACITY_BYTES = 256 * 1024;

/** Declares the suite once for each kind of disk. `fresh` creates an empty disk. */
export function onSmallDisks(suite: (fresh: () => Promise<Place>) => void): void {
  describe("a small disk in memory", () => {
    suite(async () => {
      const disk = new MemoryDisk();
      disk.capacityBytes = CAPACITY_BYTES;
      const fs = disk.mount();
      await fs.makeDirectory("/work");
      return { fs, directory: "/work" };
    });
  });
  needs("the right to mount", mayMount()).describe("a small tmpfs", () => {
    const mounted: string[] = [];
    afterAll(() => {
      for (const directory of mounted) unmount(directory);
    });
    suite(async () => {
      const directory = await mkdtemp(join(tmpdir(), "raftkv-tmpfs-"));
      mount(directory);
      mounted.push(directory);
      return { fs: new OsFileSystem(), directory };
    });
  });
}

function mayMount(): boolean {
  if (process.platform !== "linux" || process.getuid?.() !== 0) return false;
  const directory = mkdtempSync(join(tmpdir(), "raftkv-tmpfs-"));
  try {
    mount(directory);
    unmount(directory);
    return true;
  } catch {
    rmSync(directory, { recursive: true, force: true });
    return false;
  }
}

function mount(directory: string): void {
  run("mount", "-t", "tmpfs", "-o", `size=${CAPACITY_BYTES}`, "tmpfs", directory);
}

function unmount(directory: string): void {
  run("umount", "-l", directory);
  rmSync(directory, { recursive: true, force: true });
}

function run(...command: readonly string[]): void {
  const { success, stderr } = Bun.spawnSync([...command], {
    stdin: "ignore",
    stdout: "ignore",
    stderr: "pipe",
  });
  if (!success) throw new Error(`${command.join(" ")}: ${stderr.toString()}`);
}
