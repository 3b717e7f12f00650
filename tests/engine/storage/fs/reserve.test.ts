import { expect, test } from "bun:test";
import { retryingFileSystem } from "../../../../src/engine/storage/fs/retrying-file-system.ts";
import { Reserve } from "../../../../src/engine/storage/fs/reserve.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";

test.each([false, true])(
  "I8: writes fail only if the reserve cannot hold them (copy on write: %p)",
  async (copies) => {
    const disk = new MemoryDisk();
    const fs = disk.mount();
    await fs.makeDirectory("d");
    const reserve = new Reserve(fs, "d", async () => disk.freeBytes, 400);
    await reserve.resize(() => 1000);
    const drawOrFail = async (error: Parameters<Reserve["draw"]>[0]): Promise<void> => {
      if (!(await reserve.draw(error))) throw error;
    };
    const drawing = retryingFileSystem(fs, drawOrFail, () => reserve.releases);
    const files = await Promise.all(["d/a", "d/b", "d/c"].map((path) => drawing.openAppend(path)));
    disk.copiesOnWrite = copies;
    disk.capacityBytes = disk.usedBytes + 10;

    await Promise.all(files.map((file) => file.append(new Uint8Array(300))));
    expect(files.map(({ size }) => size)).toEqual([300, 300, 300]);
    await expect(files[0]?.append(new Uint8Array(300))).rejects.toThrow("ENOSPC");
  },
);
