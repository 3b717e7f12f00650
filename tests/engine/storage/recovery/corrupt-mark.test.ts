import { expect, test } from "bun:test";
import {
  CorruptStateError,
  markCorrupt,
  throwIfMarkedCorrupt,
} from "../../../../src/engine/storage/recovery/corrupt-mark.ts";
import { makeDirectoryDurably } from "../../../../src/engine/storage/fs/durable-files.ts";
import { serverPaths } from "../../../../src/engine/storage/server-files.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";

test("D3: the mark refuses a start, also after a power loss", async () => {
  const [disk, files] = [new MemoryDisk(), serverPaths("/state", 2)];
  await makeDirectoryDurably(disk.mount(), files.directory);
  expect(() => throwIfMarkedCorrupt(disk.mount(), files, 2)).not.toThrow();
  await markCorrupt(disk.mount(), files);
  disk.crash(() => false);
  expect(() => throwIfMarkedCorrupt(disk.mount(), files, 2)).toThrow(new CorruptStateError(2));
});

test("D3: a store with the mark does not open", async () => {
  const fs = new MemoryDisk().mount();
  await createServerStorage(fs, "/state", { clusterId: "c", serverId: 2, members: [] });
  await markCorrupt(fs, serverPaths("/state", 2));
  await expect(openServerStorage(fs, "/state", 2)).rejects.toThrow(new CorruptStateError(2));
});
