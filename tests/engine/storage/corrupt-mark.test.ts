import { expect, test } from "bun:test";
import { CorruptStateError, markCorrupt, refuseCorrupt } from "../../../src/engine/storage/corrupt-mark.ts";
import { makeDirectoryDurably } from "../../../src/engine/storage/durable-files.ts";
import { serverFiles } from "../../../src/engine/storage/server-files.ts";
import { MemoryDisk } from "../../../src/sim/world/memory-file-system.ts";

test("D3: the mark refuses a start, also after a power loss", async () => {
  const [disk, files] = [new MemoryDisk(), serverFiles("/state", 2)];
  await makeDirectoryDurably(disk.mount(), files.directory);
  expect(() => refuseCorrupt(disk.mount(), files, 2)).not.toThrow();
  await markCorrupt(disk.mount(), files);
  disk.crash(() => false);
  expect(() => refuseCorrupt(disk.mount(), files, 2)).toThrow(new CorruptStateError(2));
});
