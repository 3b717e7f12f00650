import { expect, spyOn, test } from "bun:test";
import { hash } from "node:crypto";
import { MemoryDisk } from "../../src/sim/world/memory-file-system.ts";
import { readBackupFile } from "../../src/backup/backup-file.ts";
import { onBothFileSystems } from "../engine/storage/fs/both-file-systems.ts";
import { sampleMachine, writeSnapshot } from "../engine/storage/sample-snapshot.ts";
import type { FileSystem } from "../../src/engine/storage/fs/file-system.ts";
import type { SnapshotInfo } from "../../src/engine/storage/snapshot/snapshot-stream.ts";

async function infoOf(fs: FileSystem, path: string): Promise<SnapshotInfo> {
  await using backup = await readBackupFile(fs, path);
  return backup.info;
}

/** Resolves to the file as 08cada9 sends it to etcdctl. */
async function withTrailer(fs: FileSystem, path: string): Promise<Buffer> {
  const snapshot = Buffer.from((await fs.readFile(path)) ?? []);
  const padded = Buffer.concat([snapshot, Buffer.alloc(512 - (snapshot.length % 512))]);
  return Buffer.concat([padded, hash("sha256", padded, "buffer")]);
}

onBothFileSystems((fresh) => {
  test("a backup is read with the trailer that etcdctl needs, unless a byte is wrong or missing", async () => {
    const { fs, directory } = await fresh();
    const path = `${directory}/backup`;
    await writeSnapshot(fs, path, sampleMachine());
    const info = await infoOf(fs, path);
    const bytes = await withTrailer(fs, path);
    await fs.writeFile(path, bytes);
    expect(await infoOf(fs, path)).toEqual(info);
    for (const damaged of [bytes.subarray(0, -1), bytes.with(info.totalBytes, 1), bytes.with(200, 0)]) {
      await fs.writeFile(path, damaged);
      await expect(readBackupFile(fs, path)).rejects.toMatchObject({ code: "corruption" });
    }
  });
});

test("a backup is read in chunks of any size, and a file of zeros is refused without reading all of it", async () => {
  const fs = new MemoryDisk().mount();
  const info = await writeSnapshot(fs, "/backup");
  let bytes = await withTrailer(fs, "/backup");
  const file = {
    size: bytes.length,
    read: async (offset: number, maxBytes: number) =>
      bytes.subarray(offset, offset + (isOpenedAgain() ? maxBytes : 7)),
    readInto: () => 0,
    close: async () => {},
  };
  const open = spyOn(fs, "openRead").mockResolvedValue(file);
  /** The last reader asks for exact parts. */
  const isOpenedAgain = (): boolean => open.mock.calls.length === 4;
  expect(await infoOf(fs, "/backup")).toEqual(info);
  bytes = Buffer.alloc(7000);
  const read = spyOn(file, "read");
  await expect(readBackupFile(fs, "/backup")).rejects.toThrow("not a snapshot of RaftKV");
  expect(read.mock.calls.length).toBeLessThan(200);
});
