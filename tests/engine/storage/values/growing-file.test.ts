import { expect, spyOn, test } from "bun:test";
import { VanishedFileError } from "../../../../src/engine/storage/fs/file-system.ts";
import { GrowingFile } from "../../../../src/engine/storage/values/growing-file.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { putMany } from "../../kv/command-arbitrary.ts";
import { FILES, Member, RAISE, snapshotFiles } from "../sample-member.ts";

const PUTS = putMany([..."abcdefgh"].map((key) => [key, key.repeat(100)]));

/** Resolves to a file whose write-back lasts until the test ends it. */
async function duringWriteBack() {
  const inner = await new MemoryDisk().mount().openAppend("/file");
  const fsync = Promise.withResolvers<void>();
  spyOn(inner, "sync").mockImplementationOnce(() => fsync.promise);
  const file = new GrowingFile(inner);
  await file.append("first");
  return { inner, file, fsync, writeBack: file.flushDirtyPages() };
}

test("P5: a failed write-back fails the sync that waits for it, and all later ones", async () => {
  const { file, fsync, writeBack } = await duringWriteBack();
  const outcomes = Promise.allSettled([writeBack, file.sync()]);
  fsync.reject(new Error("EIO"));
  expect((await outcomes).map(({ status }) => status)).toEqual(["rejected", "rejected"]);
  await expect(file.sync()).rejects.toThrow("EIO");
});

test("G13: a write-back delays no append, and its file is closed after it", async () => {
  const { inner, file, fsync } = await duringWriteBack();
  await file.append("two");
  expect(file.dirtyBytes).toBe(3);
  const close = spyOn(inner, "close");
  const closing = file.close();
  await Bun.sleep(0);
  expect([file.dirtyBytes, close.mock.calls.length]).toEqual([0, 0]);
  fsync.resolve();
  await closing;
  expect(close).toHaveBeenCalledTimes(1);
});

test("G13: a deleted segment fails no write-back, but the checkpoint that would name it", async () => {
  const member = await Member.create(new MemoryDisk().mount());
  for (const command of [RAISE, PUTS, PUTS]) await member.write(command);
  await member.storage.writeBufferedSegmentData(member.machine.store.segments);
  const [, values] = (await snapshotFiles(member.fs)).found;
  await member.fs.removeFile(`${FILES.directory}/${values}`);
  await member.storage.flushDirtySegmentPages(1);
  await expect(member.checkpoint()).rejects.toBeInstanceOf(VanishedFileError);
});

test("a write-back syncs only files that have grown enough since the last one", async () => {
  const synced: string[] = [];
  const fs = new MemoryDisk().mount(({ name, path }) => {
    if (name === "append.sync" && path.includes("segment-")) synced.push(path);
    return null;
  });
  const member = await Member.create(fs, { segmentBytes: 10_000, chunkBytes: 100, stepKeys: 100 });
  for (const command of [RAISE, PUTS]) await member.write(command);
  await member.storage.writeBufferedSegmentData(member.machine.store.segments);
  await member.storage.flushDirtySegmentPages(1000);
  expect(synced).toEqual([]);
  await member.storage.flushDirtySegmentPages(600);
  await member.storage.flushDirtySegmentPages(600);
  expect(synced).toEqual([expect.stringMatching(/\.values$/)]);
});
