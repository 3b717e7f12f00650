import { expect, test } from "bun:test";
import { MemoryDisk } from "../../../src/sim/world/memory-file-system.ts";

test.each([
  [100, 300],
  [1000, 1024],
  [5000, 2300],
])(
  "with %d free bytes, padding ends at byte %d: a full disk cuts it only at a sector",
  async (free, size) => {
    const disk = new MemoryDisk();
    const fs = disk.mount();
    const file = await fs.openAppend("log");
    await file.append(Buffer.alloc(300, 1));
    disk.capacityBytes = disk.usedBytes + free;
    await file.pad(2000);
    expect(await fs.readFile("log")).toHaveLength(size);
  },
);
