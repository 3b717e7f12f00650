import { expect, test } from "bun:test";
import { closeSync, openSync, readFileSync, readSync, rmSync } from "node:fs";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import { DescriptorPool, ReopenableFile } from "../../../../src/engine/storage/fs/reopened-file.ts";
import { temporaryDirectory } from "../../../cli/temporary-directory.ts";

function textOf(file: ReopenableFile): string {
  const bytes = Buffer.alloc(10);
  return bytes.toString("latin1", 0, readSync(file.fd, bytes, 0, 10, 0));
}

test("any number of files is readable, and only the newest ones stay open", async () => {
  await using directory = await temporaryDirectory();
  const names = ["a", "b", "c", "d", "e"];
  for (const name of names) await Bun.write(`${directory.path}/${name}`, name);
  const openFiles = new DescriptorPool(2, { open: (path) => openSync(path, "r"), close: closeSync });
  const files = names.map((name) => new ReopenableFile(`${directory.path}/${name}`, openFiles));
  expect(files.map(textOf)).toEqual(names);
  // A removed file is readable only while it is open.
  for (const { path } of files) rmSync(path);
  expect(files.slice(3).map(textOf)).toEqual(["d", "e"]);
  for (const file of files.slice(0, 3)) expect(() => textOf(file)).toThrow("ENOENT");
  for (const file of files) file.close();
  for (const file of files) expect(() => textOf(file)).toThrow("read after it was closed");
});

test("a file that stays on disk is read in both ways", async () => {
  const content = readFileSync(import.meta.path);
  const file = await new OsFileSystem().openRead(import.meta.path, true);
  const target = Buffer.alloc(5);
  expect([file?.size, file?.readInto(target, 0, 5, 2)]).toEqual([content.length, 5]);
  expect([target, await file?.read(2, 5)]).toEqual([content.subarray(2, 7), content.subarray(2, 7)]);
  await file?.close();
});
