import { expect, spyOn, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { DiskReserve } from "../../../../src/engine/storage/fs/reserve.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";

test.each([false, true])(
  "I8: writes fail only if the reserve cannot hold them (copy on write: %p)",
  async (copies) => {
    const disk = new MemoryDisk();
    const fs = disk.mount();
    await fs.makeDirectory("d");
    const reserve = new DiskReserve(fs, "d", async () => disk.freeBytes, 400);
    await reserve.resize(() => 1000);
    const drawing = reserve.wrapToUseReserveWhenFull(fs);
    const files = await Promise.all(["d/a", "d/b", "d/c"].map((path) => drawing.openAppend(path)));
    disk.isCopyOnWrite = copies;
    disk.capacityBytes = disk.usedBytes + 10;

    await Promise.all(files.map((file) => file.append(new Uint8Array(300))));
    expect(files.map(({ size }) => size)).toEqual([300, 300, 300]);
    await expect(files[0]?.append(new Uint8Array(300))).rejects.toThrow("ENOSPC");
  },
);

test("P6: a write that space does not help uses the reserve up, however often it is refilled", async () => {
  const disk = new MemoryDisk();
  const fs = disk.mount();
  await fs.makeDirectory("d");
  const reserve = new DiskReserve(fs, "d", async () => disk.freeBytes, 400);
  const refill = () => reserve.resize(() => 300);
  await refill();
  const sizes: number[] = [];
  fs.writeFile = async () => {
    await refill();
    if (sizes.push(reserve.size) > 10) throw new Error("repeated without end");
    throw new RaftKvError("diskFull", "no free inode");
  };

  await expect(reserve.wrapToUseReserveWhenFull(fs).writeFile("d/a", new Uint8Array(1))).rejects.toThrow(
    "no free inode",
  );
  expect(sizes).toEqual([300, 200, 100, 0]);
  await refill();
  expect(reserve.size).toBe(300);
});

test("G13: a large reserve is written back as it grows, and a failure of that is ignored", async () => {
  const fs = new MemoryDisk().mount();
  await fs.makeDirectory("d");
  const syncFile = spyOn(fs, "syncFile").mockRejectedValueOnce(new RaftKvError("io", "cannot sync"));
  const reserve = new DiskReserve(fs, "d", async () => null);
  const syncs: number[] = [];
  for (const mebibytes of [3, 5, 6, 6, 5]) {
    await reserve.resize(() => mebibytes * 1024 ** 2);
    syncs.push(syncFile.mock.calls.length);
  }
  expect(syncs).toEqual([0, 1, 2, 2, 2]);
});
