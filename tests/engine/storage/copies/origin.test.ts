import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { $ } from "bun";
import { expect } from "bun:test";
import {
  findRecoverableFileSetInCopy,
  detectCopiedFiles,
} from "../../../../src/engine/storage/copies/copied-files.ts";
import { provenanceOfDataFiles } from "../../../../src/engine/storage/copies/origin.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import { logFileName, serverPaths } from "../../../../src/engine/storage/server-files.ts";
import {
  createServerStorage,
  openServerStorage,
  takeLock,
} from "../../../../src/engine/storage/server-storage.ts";
import { append, group, IDENTITY, puts, term } from "../sample-log.ts";
import { longTest } from "../../../long-test.ts";

const LOG = `server_1/${logFileName(1)}`;
/** Longer than a step of the clock that stamps files. */
const TICK_MS = 30;
const fs = new OsFileSystem();

/** Runs `script` beside the directory `data`, which has 100 entries, and `backup`, which has the same mark and 80 entries. */
async function after(script: string, isStopped: boolean = false) {
  const root = mkdtempSync(`${tmpdir()}/raftkv-origin-`);
  const run = (line: string) => Bun.sleep(TICK_MS).then(() => $`sh -ec ${line}`.cwd(root).quiet());
  const files = serverPaths(`${root}/data`, 1);
  try {
    await createServerStorage(fs, files.stateDir, IDENTITY);
    const { storage } = await openServerStorage(fs, files.stateDir, 1);
    await storage.persist(group(term(1), append(...puts(1, 80, 1))));
    await run("cp -a data backup");
    await storage.persist(group(null, append(...puts(81, 20, 1))));
    await storage.saveCommitIndex({ index: 100, term: 1 }, isStopped);
    await storage.close();
    await run(`cp -a data/server_1/synced-end backup/server_1/; ${script}`);
    await (await takeLock(fs, files, 1)).release();
    const copy = await detectCopiedFiles(fs, files);
    const assembly = copy && (await findRecoverableFileSetInCopy(fs, files, copy));
    const withoutOrigin = provenanceOfDataFiles(fs, files.directory, undefined).kind;
    return { kind: copy?.kind ?? "original", last: assembly?.lastPosition.index ?? null, withoutOrigin };
  } finally {
    rmSync(root, { recursive: true });
  }
}

longTest.each([
  ["rm -r data; cp -r backup data", "copy"],
  ["rm -r data; mv backup data", "copy"],
  ["cp -r backup/. data", "copy"],
  ["cp -a backup/. data", "touched"],
  ["tar -C backup -c . | tar -C data -x", "copy"],
])("P20: after `%s`, the log may end before its mark", async (script, kind) => {
  expect(await after(script)).toMatchObject({ kind, last: 80 });
});

longTest.each([
  [`truncate -s 900 data/${LOG}`, "original"],
  [`truncate -s 900 data/${LOG}; mv data old; mkdir data; mv old/* data`, "original"],
  [`truncate -s 900 data/${LOG}; rm data/server_1/lock`, "original"],
  [`rm data/${LOG}; cp -a backup/${LOG} data/${LOG}`, "original"],
  [`truncate -s 900 data/${LOG}; chmod -R g+w data`, "touched"],
  [`truncate -s 1024 data/${LOG}; touch -r backup/${LOG} data/${LOG}; chmod -R g+w data`, "touched"],
  [`rm -r data; mv backup data; rm data/${LOG}`, "copy"],
  [`rm -r data; mv backup data; printf '!!' | dd of=data/${LOG} bs=1 seek=700 conv=notrunc`, "copy"],
])("P17: after `%s`, the log stays damaged", async (script, kind) => {
  expect(await after(script)).toMatchObject({ kind, last: null });
});

longTest("P17: the copy of a member that has stopped must reach its mark", async () => {
  expect(await after("rm -r data; mv backup data", true)).toMatchObject({ kind: "copy", last: null });
  expect(await after("mv data old; cp -r old data", true)).toMatchObject({ kind: "copy", last: 100 });
});

longTest("P20: a mark of release 0.4 is a copy if it was not written after its creation", async () => {
  expect((await after("sleep 0.3; touch data/server_1/synced-end")).withoutOrigin).toBe("original");
  expect((await after("rm -r data; cp -a backup data")).withoutOrigin).toBe("copy");
});
