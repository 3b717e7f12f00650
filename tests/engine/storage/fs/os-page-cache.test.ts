import { expect, test } from "bun:test";
import { closeSync, fsyncSync, openSync, rmSync, writeFileSync } from "node:fs";
import { requireDefined } from "../../../../src/base/assert.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import { temporaryDirectory } from "../../../cli/temporary-directory.ts";

const CONTENT = Buffer.from(Array.from({ length: 600_000 }, (_, at) => at % 251));

async function openedFile(path: string) {
  const fd = openSync(path, "w");
  writeFileSync(fd, CONTENT);
  fsyncSync(fd);
  closeSync(fd);
  const file = requireDefined(await new OsFileSystem().openRead(path, true), "the file was written");
  return { file, pageCache: requireDefined(file.pageCache, "the file stays on disk") };
}

test("loaded bytes are read into exactly their place, if the system can tell what is cached", async () => {
  await using directory = await temporaryDirectory();
  const { file, pageCache } = await openedFile(`${directory.path}/values`);
  await pageCache.load(1000, 500_000);
  const whole = Buffer.alloc(500_020, 255);
  const target = whole.subarray(7);
  const outcome = pageCache.tryRead(target, 3, 500_000, 1000);
  if (outcome === "unknown") file.readInto(target, 3, 500_000, 1000);
  expect(outcome).not.toBe("cold");
  const margin = Buffer.alloc(10, 255);
  expect(whole.equals(Buffer.concat([margin, CONTENT.subarray(1000, 501_000), margin]))).toBe(true);
  await file.close();
});

test("a read beyond the file or the target does not succeed, and nothing fails once the file is gone", async () => {
  await using directory = await temporaryDirectory();
  const { file, pageCache } = await openedFile(`${directory.path}/values`);
  const target = Buffer.alloc(100);
  expect(pageCache.tryRead(target, 0, 100, CONTENT.length - 50)).not.toBe("read");
  expect(pageCache.tryRead(target, 1, 100, 0)).toBe("unknown");
  await pageCache.load(CONTENT.length - 50, 100);
  await file.close();
  rmSync(`${directory.path}/values`);
  expect(pageCache.tryRead(target, 0, 100, 0)).toBe("unknown");
  pageCache.startLoading(0, 100);
  await pageCache.load(0, 100);
});
