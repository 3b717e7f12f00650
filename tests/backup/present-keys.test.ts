import { expect, test } from "bun:test";
import { tmpdir } from "node:os";
import { readBackupFile } from "../../src/backup/backup-file.ts";
import {
  countLiveKeys,
  openSnapshotKeyReader,
  type LiveKeyInSnapshot,
  type SnapshotKeyReader,
} from "../../src/backup/present-keys.ts";
import { requireDefined } from "../../src/base/assert.ts";
import { FULL_KEY_RANGE } from "../../src/engine/kv/store/revision-store.ts";
import { recordedDisk } from "../engine/storage/releases/recorded.ts";

function contentOf({ key, value, lease }: LiveKeyInSnapshot): LiveKeyInSnapshot {
  return { key, value, lease };
}

async function readAll(keys: SnapshotKeyReader): Promise<readonly LiveKeyInSnapshot[]> {
  const pages = await Array.fromAsync(keys.pages(FULL_KEY_RANGE));
  return pages.flatMap((page) => Array.from(page, contentOf));
}

test.each([
  "d319305",
  "08cada9",
  "c2b57a4",
  "aa9af30c",
  "afa4fc6c",
  "95f98a20",
  "08ae288b",
  "fe22a866",
  "9f757db6",
])("O1: a snapshot of %s has the same keys with and without an index", async (commit) => {
  const fs = (await recordedDisk(commit)).mount();
  await using backup = await readBackupFile(fs, "/backup");
  await using keys = await openSnapshotKeyReader(fs, "/backup", tmpdir());
  const { store } = backup.state;
  const versions = Array.from(store.versionsAt(FULL_KEY_RANGE, store.revision));
  expect(await readAll(keys)).toEqual(versions.filter((version) => version !== null).map(contentOf));
  expect(await countLiveKeys(keys)).toBe(store.keyCount);
});

test("S5: a damaged value is not read", async () => {
  const fs = (await recordedDisk("95f98a20")).mount();
  const text = Buffer.from(requireDefined(await fs.readFile("/backup"), "there is a backup")).toString(
    "latin1",
  );
  await fs.writeFile("/damaged", Buffer.from(text.replaceAll("yes", "yez"), "latin1"));
  await using keys = await openSnapshotKeyReader(fs, "/damaged", tmpdir());
  await expect(readAll(keys)).rejects.toThrow("a value is damaged");
});

test("without a place for the temporary file, the keys are still read", async () => {
  const fs = (await recordedDisk("95f98a20")).mount();
  await using usual = await openSnapshotKeyReader(fs, "/backup", tmpdir());
  await using keys = await openSnapshotKeyReader(fs, "/backup", "/dev/null/no-directory");
  expect(await countLiveKeys(keys)).toBe(await countLiveKeys(usual));
});
