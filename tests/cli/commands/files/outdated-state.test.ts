/** A state file from earlier in the same term is put back. Its files are still there, or partly swept. */
import { expect, test } from "bun:test";
import { readdir, rm } from "node:fs/promises";
import type { LingeringFiles } from "../../../../src/engine/storage/copies/lingering-files.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import { forceServerStorage } from "../../../../src/engine/storage/recovery/forced-cluster.ts";
import {
  END_MARK,
  isLogFile,
  logFileName,
  serverFiles,
  STATE_COPY,
} from "../../../../src/engine/storage/server-files.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { append, compact, group, IDENTITY, puts, term } from "../../../engine/storage/sample-log.ts";
import { prepareSnapshot } from "../../../engine/storage/sample-snapshot.ts";
import { runCommand } from "../../command-answer.ts";
import { temporaryDirectory } from "../../temporary-directory.ts";

const fs = new OsFileSystem();
const ENTRIES = puts(1, 20, 1, 60);

async function writeOutdated(
  stateDir: string,
  hadSnapshot: boolean,
  keepsLog: boolean,
  lastSnapshot = 20,
): Promise<string> {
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
  await snapshotAt(lastSnapshot);
  await storage.close();
  await Bun.write(stateFile, outdated);
  if (!keepsLog)
    for (const name of (await readdir(directory)).filter(isLogFile)) await rm(`${directory}/${name}`);
  return stateFile;
}

const CASES = [true, false].flatMap((hadSnapshot) =>
  [true, false].map((keepsLog) => ({ hadSnapshot, keepsLog })),
);

async function salvage(stateFile: string) {
  return (await runCommand(["salvage", stateFile, `${stateFile}.export`])).output.json;
}

function force(stateDir: string) {
  return forceServerStorage(fs, stateDir, 1, { clusterId: "next", bump: 0, check: async () => {} });
}

test.each(CASES)("salvage and a forced start keep every key: %j", async ({ hadSnapshot, keepsLog }) => {
  await using directory = await temporaryDirectory();
  const stateFile = await writeOutdated(directory.path, hadSnapshot, keepsLog);
  expect(await salvage(stateFile)).toMatchObject({ ok: true, keys: 20 });
  expect(await force(directory.path)).toMatchObject({ keys: 20, lostEnd: null });
});

test.each([[[STATE_COPY, "snapshot-3.jsonl"]], [[END_MARK, ...[7, 10, 13, 16, 19].map(logFileName)]]])(
  "they also do without %j",
  async (lost) => {
    await using directory = await temporaryDirectory();
    const stateFile = await writeOutdated(directory.path, true, true);
    for (const name of lost) await rm(`${directory.path}/server_1/${name}`);
    expect(await salvage(stateFile)).toMatchObject({ ok: true, keys: 20 });
    expect(await force(directory.path)).toMatchObject({ keys: 20, lostEnd: null });
  },
);

test("salvage reports a lost log, also without the mark of its end", async () => {
  await using directory = await temporaryDirectory();
  const stateFile = await writeOutdated(directory.path, true, false, 15);
  await rm(`${directory.path}/server_1/${END_MARK}`);
  expect(await salvage(stateFile)).toMatchObject({ ok: false, keys: 15 });
});

test("salvage reads up to a damaged record after the latest snapshot", async () => {
  await using directory = await temporaryDirectory();
  const stateFile = await writeOutdated(directory.path, true, true, 15);
  const log = Bun.file(`${directory.path}/server_1/${logFileName(19)}`);
  const bytes = Buffer.from(await log.bytes());
  bytes.write("x", bytes.indexOf("vvv"));
  await log.write(bytes);
  expect(await salvage(stateFile)).toMatchObject({ ok: false, keys: 18 });
});
