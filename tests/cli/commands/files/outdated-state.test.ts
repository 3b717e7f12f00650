/** A state file from earlier in the same term is put back. Its files are still there, or partly swept. */
import { expect, test } from "bun:test";
import { readdir, rm } from "node:fs/promises";
import type { LingeringFiles } from "../../../../src/engine/storage/copies/lingering-files.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import { forceServerStorage } from "../../../../src/engine/storage/recovery/forced-cluster.ts";
import { isLogFile, serverFiles } from "../../../../src/engine/storage/server-files.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { append, compact, group, IDENTITY, puts, term } from "../../../engine/storage/sample-log.ts";
import { prepareSnapshot } from "../../../engine/storage/sample-snapshot.ts";
import { runCommand } from "../../command-answer.ts";
import { temporaryDirectory } from "../../temporary-directory.ts";

const fs = new OsFileSystem();
const ENTRIES = puts(1, 20, 1, 60);

async function writeOutdated(stateDir: string, hadSnapshot: boolean, keepsLog: boolean): Promise<string> {
  const { stateFile, directory } = serverFiles(stateDir, 1);
  await createServerStorage(fs, stateDir, IDENTITY);
  const lingering = { remove: async () => {}, close: async () => {} } as unknown as LingeringFiles;
  const { storage } = await openServerStorage(fs, stateDir, 1, { maxLogFileBytes: 300, lingering });
  const snapshotAt = async (index: number) => {
    await prepareSnapshot(storage, { index, term: 1 }, ENTRIES);
    await storage.persist(group(null, compact(index, 1)));
  };
  await storage.persist(group(term(1), append(...ENTRIES.slice(0, 6))));
  if (hadSnapshot) await snapshotAt(3);
  const outdated = await Bun.file(stateFile).bytes();
  await storage.persist(group(null, append(...ENTRIES.slice(6))));
  await snapshotAt(20);
  await storage.close();
  await Bun.write(stateFile, outdated);
  if (!keepsLog)
    for (const name of (await readdir(directory)).filter(isLogFile)) await rm(`${directory}/${name}`);
  return stateFile;
}

const CASES = [true, false].flatMap((hadSnapshot) =>
  [true, false].map((keepsLog) => ({ hadSnapshot, keepsLog })),
);

test.each(CASES)("salvage exports every key: %j", async ({ hadSnapshot, keepsLog }) => {
  await using directory = await temporaryDirectory();
  const stateFile = await writeOutdated(directory.path, hadSnapshot, keepsLog);
  const { output } = await runCommand(["salvage", stateFile, `${directory.path}/keys.jsonl`]);
  expect(output.json).toMatchObject({ ok: true, keys: 20 });
});

test.each(CASES)("a forced start keeps every key: %j", async ({ hadSnapshot, keepsLog }) => {
  await using directory = await temporaryDirectory();
  await writeOutdated(directory.path, hadSnapshot, keepsLog);
  const forced = await forceServerStorage(fs, directory.path, 1, {
    clusterId: "next",
    bump: 0,
    check: async () => {},
  });
  expect(forced).toMatchObject({ keys: 20, lostEnd: null });
});
