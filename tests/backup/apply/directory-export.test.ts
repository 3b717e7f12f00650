import { expect, test } from "bun:test";
import { mkdirSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { exportAsDirectory, type DirectoryExport } from "../../../src/backup/apply/directory-export.ts";
import { readDirectory } from "../../../src/backup/apply/directory.ts";
import type { StoredKeyValue } from "../../../src/backup/undo/history-source.ts";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";

function exportKeys(values: Readonly<Record<string, string>>, directory: string): Promise<DirectoryExport> {
  async function* pages(): AsyncGenerator<readonly StoredKeyValue[]> {
    for (const [name, value] of Object.entries(values))
      yield [{ key: `p/${name}`, value, lease: name === "leased" ? 7n : 0n, modRevision: 2 }];
  }
  return exportAsDirectory(pages(), "p/", directory, new AbortController().signal);
}

test("a directory reads back as the exported keys, except those that are listed", async () => {
  await using directory = await temporaryDirectory();
  const values = { "a b/\xff/c": "\0\xfe\r\n", "a b/d": "", "line\n": "x", "x..": "1" };
  mkdirSync(join(directory.path, ".git"));
  for (const target of [directory.path, join(directory.path, "new/é")]) {
    expect(await exportKeys({ ".git/config": "x", ...values, leased: "x" }, target)).toEqual({
      fileCount: 4,
      leasedKeys: new Set(["p/leased"]),
      hiddenKeys: new Set(["p/.git/config"]),
    });
    expect(Object.fromEntries(readDirectory(target))).toEqual(values);
  }
  expect(readdirSync(join(directory.path, ".git"))).toEqual([]);
});

test.each(["../x", "b/../../x", "./x", "/x", "b//c", "b/", "", "a/b", "b\0", "b".repeat(256)])(
  "the key %j beside a is refused, and no file is left",
  async (name) => {
    await using directory = await temporaryDirectory();
    for (const target of [directory.path, join(directory.path, "new")])
      await expect(exportKeys({ a: "1", [name]: "2" }, target)).rejects.toThrow("cannot be a file, because");
    expect(readdirSync(directory.path)).toEqual([]);
  },
);

test("a directory that has files is left as it is", async () => {
  await using directory = await temporaryDirectory();
  writeFileSync(join(directory.path, "a"), "mine");
  await expect(exportKeys({ a: "1" }, directory.path)).rejects.toThrow(
    "already has a: choose a new or empty",
  );
  expect([...readDirectory(directory.path)]).toEqual([["a", "mine"]]);
});
