/** A state file from earlier in the same term is put back. Its files are still there, or partly swept. */
import { expect, test } from "bun:test";
import { rm } from "node:fs/promises";
import { END_MARK_FILE, logFileName, STATE_COPY_FILE } from "../../../../src/engine/storage/server-files.ts";
import { temporaryDirectory } from "../../temporary-directory.ts";
import { force, salvage, writeOutdated } from "./outdated-files.ts";

const CASES = [true, false].flatMap((hadSnapshot) =>
  [true, false].map((keepsLog) => ({ hadSnapshot, keepsLog })),
);

test.each(CASES)("salvage and a forced start keep every key: %j", async ({ hadSnapshot, keepsLog }) => {
  await using directory = await temporaryDirectory();
  const stateFile = await writeOutdated(directory.path, hadSnapshot, keepsLog);
  expect(await salvage(stateFile)).toMatchObject({ ok: true, keys: 20 });
  expect(await force(directory.path)).toMatchObject({ keyCount: 20, lostLogTailMessage: null });
});

test.each([
  [["snapshot-20.jsonl"]],
  [[STATE_COPY_FILE, "snapshot-3.jsonl"]],
  [[END_MARK_FILE, ...[7, 10, 13, 16, 19].map(logFileName)]],
])("they also do without %j", async (lost) => {
  await using directory = await temporaryDirectory();
  const stateFile = await writeOutdated(directory.path, true, true);
  for (const name of lost) await rm(`${directory.path}/server_1/${name}`);
  expect(await salvage(stateFile)).toMatchObject({ ok: true, keys: 20 });
  expect(await force(directory.path)).toMatchObject({ keyCount: 20, lostLogTailMessage: null });
});

test("salvage reports a lost log, also without the mark of its end", async () => {
  await using directory = await temporaryDirectory();
  const stateFile = await writeOutdated(directory.path, true, false, 15);
  await rm(`${directory.path}/server_1/${END_MARK_FILE}`);
  expect(await salvage(stateFile)).toMatchObject({ ok: false, keys: 15 });
});

test("salvage reports a lost snapshot, also without the mark of the end", async () => {
  await using directory = await temporaryDirectory();
  const stateFile = await writeOutdated(directory.path, true, true);
  for (const name of [END_MARK_FILE, "snapshot-20.jsonl", logFileName(19)])
    await rm(`${directory.path}/server_1/${name}`);
  const logDamage = expect.stringContaining("snapshot-20.jsonl");
  expect(await salvage(stateFile)).toMatchObject({ ok: false, keys: 18, logDamage });
});

test("salvage reads the files of a forced start with the state file from before it", async () => {
  await using directory = await temporaryDirectory();
  const stateFile = await writeOutdated(directory.path, true, true);
  const outdated = await Bun.file(stateFile).bytes();
  await force(directory.path);
  await Bun.write(stateFile, outdated);
  expect(await salvage(stateFile)).toMatchObject({ ok: true, keys: 20 });
});
