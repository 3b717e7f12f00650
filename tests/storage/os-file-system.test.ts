import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync } from "node:fs";
import { mkdtemp, rm, stat } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

import { OsFileSystem } from "../../src/storage/os-file-system.ts";
import { createServerStore, openServerStore } from "../../src/storage/server-store.ts";
import { append, group, IDENTITY, puts, readServer, refusal, term } from "./sample-log.ts";

const fs = new OsFileSystem();
let directory = "";

beforeAll(async () => {
  directory = await mkdtemp(join(tmpdir(), "raftkv-os-"));
});

afterAll(() => rm(directory, { recursive: true, force: true }));

/** Starts a process that opens server 1, persists three entries, prints "ready" and keeps running. */
function otherProcess(stateDir: string) {
  const source = `
    import { OsFileSystem } from ${JSON.stringify(join(import.meta.dir, "../../src/storage/os-file-system.ts"))};
    import { openServerStore } from ${JSON.stringify(join(import.meta.dir, "../../src/storage/server-store.ts"))};
    import { append, group, puts, term } from ${JSON.stringify(join(import.meta.dir, "sample-log.ts"))};
    const { store } = await openServerStore(new OsFileSystem(), ${JSON.stringify(stateDir)}, 1);
    await store.persist(group(term(1), append(...puts(1, 3, 1))));
    console.log("ready");
    setInterval(() => store, 1000);
  `;
  return Bun.spawn([process.execPath, "-e", source], { stdout: "pipe", stderr: "inherit", stdin: "ignore" });
}

test("P1, P10: a killed process releases the lock, and its entries can be read", async () => {
  const stateDir = `${directory}/raft_state`;
  await createServerStore(fs, stateDir, IDENTITY);
  const other = otherProcess(stateDir);
  try {
    const { value } = await other.stdout.getReader().read();
    expect(Buffer.from(value ?? []).toString()).toBe("ready\n");
    const error = await refusal(openServerStore(fs, stateDir, 1));
    expect(error.code).toBe("failedPrecondition");
    expect(error.message).toContain(`${stateDir}/server_1`);
    expect(await fs.lock(`${stateDir}/server_1/lock`)).toBeNull();
  } finally {
    other.kill("SIGKILL");
    await other.exited;
  }
  const found = await readServer(fs, stateDir);
  expect(found.log.entries).toEqual(puts(1, 3, 1));
  expect(await fs.listDirectory(`${stateDir}/server_1`)).toEqual(["lock", "log-0000000000000001.bin"]);
}, 60_000);

test("only the owner can read the state directory and its files", async () => {
  const stateDir = `${directory}/private`;
  await createServerStore(fs, stateDir, IDENTITY);
  const { store } = await openServerStore(fs, stateDir, 1);
  await store.persist(group(term(1), append(...puts(1, 3, 1))));
  await store.close();
  const paths = Array.from(new Bun.Glob("**").scanSync({ cwd: stateDir, onlyFiles: false }));
  expect(paths.toSorted()).toEqual([
    "server_1",
    "server_1.json",
    "server_1/lock",
    "server_1/log-0000000000000001.bin",
  ]);
  for (const path of ["", ...paths]) {
    const { mode } = await stat(join(stateDir, path));
    expect([path, (mode & 0o077).toString(8)]).toEqual([path, "0"]);
  }
});

test("locking a file with foreign content is an io error", async () => {
  await fs.writeFile(`${directory}/not-a-lock`, Buffer.from("something else entirely ".repeat(100)));
  expect((await refusal(fs.lock(`${directory}/not-a-lock`))).code).toBe("io");
});

test.if(existsSync("/dev/full"))(
  "P6: writing to a full disk fails with diskFull and the reason",
  async () => {
    const file = await fs.openAppend("/dev/full");
    const error = await refusal((async () => file.append("x"))());
    expect(error.code).toBe("diskFull");
    expect(error.message).toMatch(/^cannot write \/dev\/full: ENOSPC/);
    expect(file.size).toBe(0);
    await file.close();
  },
);

test("a file can be appended to while it is synced", async () => {
  const file = await fs.openAppend(`${directory}/log`);
  await file.append("one");
  const synced = file.sync();
  await file.append("two");
  await synced;
  await file.sync();
  await file.close();
  expect(Buffer.from((await fs.readFile(`${directory}/log`)) ?? []).toString()).toBe("onetwo");
});

test("200 entries in several segments are read back", async () => {
  const stateDir = `${directory}/other`;
  await createServerStore(fs, stateDir, IDENTITY);
  const { store } = await openServerStore(fs, stateDir, 1, { maxSegmentBytes: 2000 });
  for (let at = 0; at < 20; at++)
    await store.persist(group(term(1), append(...puts(1 + at * 10, 10, 1, 64))));
  await store.close();
  expect((await readServer(fs, stateDir)).log.entries).toEqual(puts(1, 200, 1, 64));
});

test.if(process.platform === "linux")(
  "P6: without free file descriptors, writes wait and only a snapshot fails",
  async () => {
    const script = fileURLToPath(import.meta.resolve("./without-descriptors.ts"));
    const limited = 'ulimit -n 100 && exec "$0" "$@"';
    const child = Bun.spawn(["sh", "-c", limited, process.execPath, script, `${directory}/limited`]);
    const found = JSON.parse(await child.stdout.text());
    expect(found).toMatchObject({ snapshot: "diskFull", hardState: term(2), entries: 2 });
    expect(found.waits).toEqual([expect.stringContaining("EMFILE"), expect.stringContaining("EMFILE")]);
  },
);

test("P1: on macOS every sync flushes the cache of the drive, and fails if that fails", async () => {
  // A copy of the module for macOS, with a fake C library.
  const { outputs } = await Bun.build({
    entrypoints: [join(import.meta.dir, "../../src/storage/os-file-system.ts")],
    target: "bun",
    define: { "process.platform": '"darwin"' },
  });
  const source = (await outputs[0]?.text()) ?? "";
  const fake = `export const symbols = {}; const dlopen = () => ({ symbols });`;
  await Bun.write(`${directory}/macos.js`, source.replace('import { dlopen } from "bun:ffi";', fake));
  const macos = await import(`${directory}/macos.js`);
  const macosFs: OsFileSystem = new macos.OsFileSystem();
  const path = `${directory}/flushed`;
  const file = await macosFs.openAppend(path);
  for (const sync of [
    () => file.sync(),
    () => macosFs.syncFile(path),
    () => macosFs.syncDirectory(directory),
  ]) {
    macos.symbols.fcntl = (_fd: number, command: number) => (command === 51 ? 0 : -1);
    await sync();
    macos.symbols.fcntl = () => -1;
    await expect(sync()).rejects.toMatchObject({ code: "io" });
  }
  await file.close();
});

test("each sync of a growing file reports its duration", async () => {
  const durations: number[] = [];
  const file = await new OsFileSystem((ms) => durations.push(ms)).openAppend(`${directory}/measured`);
  const startMs = performance.now();
  await file.sync();
  expect(durations[0]).toBeWithin(0, performance.now() - startMs);
  await file.close();
});
