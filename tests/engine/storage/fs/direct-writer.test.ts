import { afterAll, expect, spyOn } from "bun:test";
import { randomBytes } from "node:crypto";
import * as nodeFs from "node:fs";
import * as promises from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import { retryingFileSystem } from "../../../../src/engine/storage/fs/retrying-file-system.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { needs } from "../../../needs.ts";
import { append, group, IDENTITY, puts, readServer, refusal, term } from "../sample-log.ts";

const BLOCK = 4096;
const DATA = randomBytes(2_500_000);
const LARGE = DATA.subarray(0, 200_000);

const fs = new OsFileSystem();
const directory = nodeFs.mkdtempSync(join(tmpdir(), "raftkv-direct-"));
afterAll(() => promises.rm(directory, { recursive: true, force: true }));

const isSupported = [0xef53, 0x58465342, 0x794c7630].includes(nodeFs.statfsSync(directory).type);
const direct = needs("ext4, XFS or overlayfs", process.platform === "linux" && isSupported);

let fileCount = 0;
function newPath(): string {
  return `${directory}/${fileCount++}`;
}

function expectContent(path: string, ...parts: Uint8Array[]): void {
  expect(nodeFs.readFileSync(path).equals(Buffer.concat(parts))).toBe(true);
}

async function writeAndCheck(bytes: Buffer): Promise<void> {
  const path = newPath();
  const file = await fs.openAppend(path);
  await file.append(bytes, "rarelyRead");
  await file.close();
  expectContent(path, bytes);
}

/** Records the offset and length of each direct write. The first ones end with `faults`: an errno or a byte count. */
function watchDirectWrites(...faults: (string | number)[]): Disposable & { ranges: number[][] } {
  const ranges: number[][] = [];
  const { write } = nodeFs;
  type Done = (error: Error | null, count: number) => void;
  const fake = (fd: number, bytes: Buffer, at: number, length: number, offset: number, done: Done): void => {
    ranges.push([offset, length]);
    const fault = faults.shift() ?? length;
    if (typeof fault === "string") done(Object.assign(new Error(fault), { code: fault }), 0);
    else write(fd, bytes, at, fault, offset, done);
  };
  const spy = spyOn(nodeFs, "write").mockImplementation(fake as typeof write);
  return { ranges, [Symbol.dispose]: () => spy.mockRestore() };
}

direct.test("P1: a large append has exactly its bytes, wherever it starts and ends", async () => {
  for (const start of [0, 1, BLOCK - 1, BLOCK]) {
    for (const end of [20 * BLOCK - 1, 20 * BLOCK, 20 * BLOCK + 1, DATA.length]) {
      const path = newPath();
      const file = await fs.openAppend(path);
      await file.append(DATA.subarray(0, start));
      const cuts = [start, start, start + 7, 30_000, end - 1, end];
      const parts = cuts.slice(1).map((cut, at) => DATA.subarray(cuts[at], cut));
      await file.append(parts, "rarelyRead");
      expect(file.directBytes).toBe((Math.floor(end / BLOCK) - Math.ceil(start / BLOCK)) * BLOCK);
      await file.append("next");
      await file.close();
      expectContent(path, DATA.subarray(0, end), Buffer.from("next"));
    }
  }
});

direct.test("P1: a direct write touches neither earlier bytes nor padding", async () => {
  const path = newPath();
  using writes = watchDirectWrites();
  let file = await fs.openAppend(path);
  await file.append("synced");
  await file.pad(2 * BLOCK);
  await file.append(LARGE, "rarelyRead");
  await file.truncate(6);
  await file.append(LARGE, "rarelyRead");
  await file.truncate(6);
  await file.pad(4 * BLOCK);
  await file.close();
  file = await fs.openAppend(path, 4 * BLOCK);
  await file.append(LARGE, "rarelyRead");
  await file.close();
  expect(writes.ranges.map(([offset]) => offset)).toEqual([3 * BLOCK, BLOCK, 5 * BLOCK]);
  expectContent(path, Buffer.from("synced"), LARGE);
});

direct.test("small appends, and data that may be read, go into the page cache", async () => {
  const file = await fs.openAppend(newPath());
  await file.append(DATA.subarray(0, 4 * BLOCK), "rarelyRead");
  await file.append(LARGE, "mayBeRead");
  await file.append(LARGE);
  await file.close();
  expect(file.directBytes).toBe(0);
});

direct.test("files that are written at the same time do not mix their bytes", async () => {
  await Promise.all([0, 1, 2, 3, 4].map((start) => writeAndCheck(DATA.subarray(start))));
});

direct.test("after the kernel refuses a direct write, the file uses the page cache", async () => {
  const path = newPath();
  using writes = watchDirectWrites("EINVAL");
  const file = await fs.openAppend(path);
  await file.append(LARGE, "rarelyRead");
  await file.append(LARGE, "rarelyRead");
  await file.close();
  expect(writes.ranges).toHaveLength(1);
  expectContent(path, LARGE, LARGE);
});

direct.test("another file system, and a file that cannot be opened again, use the page cache", async () => {
  const nfs = { type: 0x6969, bsize: BLOCK };
  for (const obstacle of [
    () => spyOn(promises, "statfs").mockResolvedValue(nfs as never),
    () => spyOn(promises, "open").mockRejectedValue(new Error("EINVAL")),
  ]) {
    const path = newPath();
    const file = await fs.openAppend(path);
    using _ = obstacle();
    await file.append(LARGE, "rarelyRead");
    await file.close();
    expect(file.directBytes).toBe(0);
    expectContent(path, LARGE);
  }
});

direct.test("P11: a file that has replaced the open one is not written", async () => {
  const path = newPath();
  const file = await fs.openAppend(path);
  await fs.rename(path, `${path}.moved`);
  await fs.writeFile(path, Buffer.from("other"));
  await file.append(LARGE, "rarelyRead");
  await file.close();
  expectContent(path, Buffer.from("other"));
  expectContent(`${path}.moved`, LARGE);
});

direct.test("P5: a failed direct write is an io error, and the size counts what was written", async () => {
  const path = newPath();
  using _ = watchDirectWrites(2 * BLOCK, "EIO");
  const file = await fs.openAppend(path);
  expect((await refusal(file.append(LARGE, "rarelyRead"))).code).toBe("io");
  await file.close();
  expect(file.size).toBe(2 * BLOCK);
  expectContent(path, LARGE.subarray(0, file.size));
});

direct.test("P6: an append that fills the disk in the middle of a direct write is repeated", async () => {
  const path = newPath();
  using writes = watchDirectWrites(2 * BLOCK, "ENOSPC");
  const file = await retryingFileSystem(fs, async () =>
    expectContent(path, Buffer.from("synced")),
  ).openAppend(path);
  await file.append("synced");
  await file.append(LARGE, "rarelyRead");
  await file.close();
  expect(writes.ranges.map(([offset]) => offset)).toEqual([BLOCK, 3 * BLOCK, BLOCK]);
  expectContent(path, Buffer.from("synced"), LARGE);
});

direct.test("P1: a log of small and large batches is read back, and leaves no file open", async () => {
  const stateDir = newPath();
  using writes = watchDirectWrites();
  using opens = spyOn(promises, "open");
  await createServerStorage(fs, stateDir, IDENTITY);
  const { storage } = await openServerStorage(fs, stateDir, 1, { maxLogFileBytes: 700_000 });
  const entries = [10, 300_000, 10, 300_000, 300_000, 10].flatMap((bytes, at) => puts(at + 1, 1, 1, bytes));
  for (const entry of entries) await storage.persist(group(term(1), append(entry)));
  await storage.close();
  expect(writes.ranges).toHaveLength(3);
  const handles = await Promise.allSettled(
    opens.mock.results.map(({ value }) => value as Promise<promises.FileHandle>),
  );
  expect(handles.filter((each) => each.status === "fulfilled" && each.value.fd >= 0)).toEqual([]);
  expect((await readServer(fs, stateDir)).log.entries).toEqual(entries);
});
