import { afterAll, beforeAll, expect, spyOn, test } from "bun:test";
import * as nodeFs from "node:fs";
import * as promises from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { append, group, IDENTITY, puts, readServer, refusal, term } from "../sample-log.ts";
import { needs } from "../../../needs.ts";
import { longTest } from "../../../long-test.ts";

const fs = new OsFileSystem();
let directory = "";

beforeAll(async () => {
  directory = await promises.mkdtemp(join(tmpdir(), "raftkv-os-"));
});

afterAll(() => promises.rm(directory, { recursive: true, force: true }));

/** Starts a process that opens server 1, persists three entries, prints "ready" and keeps running. */
function otherProcess(stateDir: string) {
  const source = `
    import { OsFileSystem } from ${JSON.stringify(join(import.meta.dir, "../../../../src/engine/storage/fs/os-file-system.ts"))};
    import { openServerStorage } from ${JSON.stringify(join(import.meta.dir, "../../../../src/engine/storage/server-storage.ts"))};
    import { append, group, puts, term } from ${JSON.stringify(join(import.meta.dir, "../sample-log.ts"))};
    const { storage } = await openServerStorage(new OsFileSystem(), ${JSON.stringify(stateDir)}, 1);
    await storage.persist(group(term(1), append(...puts(1, 3, 1))));
    console.log("ready");
    setInterval(() => storage, 1000);
  `;
  return Bun.spawn([process.execPath, "-e", source], { stdout: "pipe", stderr: "inherit", stdin: "ignore" });
}

longTest("P1, P10: a killed process releases the lock, and its entries can be read", async () => {
  const stateDir = `${directory}/raft_state`;
  await createServerStorage(fs, stateDir, IDENTITY);
  const other = otherProcess(stateDir);
  try {
    const { value } = await other.stdout.getReader().read();
    expect(Buffer.from(value ?? []).toString()).toBe("ready\n");
    const error = await refusal(openServerStorage(fs, stateDir, 1));
    expect(error.code).toBe("failedPrecondition");
    expect(error.message).toContain(`${stateDir}/server_1`);
    expect(await fs.lock(`${stateDir}/server_1/lock`)).toBeNull();
  } finally {
    other.kill("SIGKILL");
    await other.exited;
  }
  const found = await readServer(fs, stateDir);
  expect(found.log.entries).toEqual(puts(1, 3, 1));
  expect(await fs.listDirectory(`${stateDir}/server_1`)).toEqual([
    "lock",
    "log-0000000000000001.bin",
    "state-copy.json",
    "synced-end",
  ]);
});

test("only the owner can read the state directory and its files", async () => {
  const stateDir = `${directory}/private`;
  await createServerStorage(fs, stateDir, IDENTITY);
  const { storage } = await openServerStorage(fs, stateDir, 1);
  await storage.persist(group(term(1), append(...puts(1, 3, 1))));
  await storage.close();
  const paths = Array.from(new Bun.Glob("**").scanSync({ cwd: stateDir, onlyFiles: false }));
  expect(paths.toSorted()).toEqual([
    "server_1",
    "server_1.json",
    "server_1/lock",
    "server_1/log-0000000000000001.bin",
    "server_1/state-copy.json",
    "server_1/synced-end",
  ]);
  for (const path of ["", ...paths]) {
    const { mode } = await promises.stat(join(stateDir, path));
    expect([path, (mode & 0o077).toString(8)]).toEqual([path, "0"]);
  }
});

test("locking a file with foreign content is an io error", async () => {
  await fs.writeFile(`${directory}/not-a-lock`, Buffer.from("something else entirely ".repeat(100)));
  expect((await refusal(fs.lock(`${directory}/not-a-lock`))).code).toBe("io");
});

needs("/dev/full", nodeFs.existsSync("/dev/full")).test(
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
  await createServerStorage(fs, stateDir, IDENTITY);
  const { storage } = await openServerStorage(fs, stateDir, 1, { maxLogFileBytes: 2000 });
  for (let at = 0; at < 20; at++)
    await storage.persist(group(term(1), append(...puts(1 + at * 10, 10, 1, 64))));
  await storage.close();
  expect((await readServer(fs, stateDir)).log.entries).toEqual(puts(1, 200, 1, 64));
});

needs("Linux", process.platform === "linux").longTest(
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
    entrypoints: [join(import.meta.dir, "../../../../src/engine/storage/fs/os-file-system.ts")],
    target: "bun",
    define: { "process.platform": '"darwin"' },
  });
  const source = (await outputs[0]?.text()) ?? "";
  const fake = `export const symbols = {}; const dlopen = () => ({ symbols });`;
  await Bun.write(`${directory}/macos.js`, source.replace(/import \{ dlopen\b.*\} from "bun:ffi";/, fake));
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
  const file = await new OsFileSystem(() => ({
    recordAppend() {},
    recordSync: (ms) => durations.push(ms),
  })).openAppend(`${directory}/measured`);
  const startMs = performance.now();
  await file.sync();
  expect(durations[0]).toBeWithin(0, performance.now() - startMs);
  await file.close();
});

/** Lets `onOpen` see each file that is opened, until the result is disposed. */
function watchingOpen(onOpen: (handle: promises.FileHandle) => unknown): Disposable {
  const { open } = promises;
  return spyOn(promises, "open").mockImplementation(async (...args) => {
    const handle = await open(...args);
    onOpen(handle);
    return handle;
  });
}

test("I3: no call leaves a file open, not even one that refuses a directory or a device", async () => {
  const handles: promises.FileHandle[] = [];
  using _ = watchingOpen((handle) => handles.push(handle));
  const path = `${directory}/closed`;
  await (await fs.openAppend(path)).close();
  await (await fs.openRead(path))?.close();
  await fs.readFile(path);
  await fs.syncFile(path);
  expect((await refusal(fs.openRead(directory))).message).toContain("EISDIR");
  expect((await refusal(fs.openRead("/dev/null"))).message).toContain("no regular file");
  expect(handles.map(({ fd }) => fd)).toEqual(Array(6).fill(-1));
});

function noSpace(): never {
  throw Object.assign(new Error("ENOSPC"), { code: "ENOSPC" });
}

test("P5: every sync reaches the operating system, and its failure is an io error even for lack of space", async () => {
  using _ = watchingOpen((handle) => Object.assign(handle, { sync: noSpace }));
  const error = Object.assign(new Error("ENOSPC"), { code: "ENOSPC" });
  using fdatasync = spyOn(nodeFs, "fdatasync");
  fdatasync.mockImplementation(((_fd, done) => done(error)) as typeof nodeFs.fdatasync);
  const path = `${directory}/unsynced`;
  const file = await fs.openAppend(path);
  for (const sync of [() => file.sync(), () => fs.syncFile(path), () => fs.syncDirectory(directory)]) {
    expect(await refusal(sync())).toMatchObject({ code: "io", cause: { code: "ENOSPC" } });
  }
  await file.close();
});

test("a file is closed only after all its syncs, and a later one fails", async () => {
  const ends: (() => void)[] = [];
  using fdatasync = spyOn(nodeFs, "fdatasync");
  fdatasync.mockImplementation(((fd, done) => {
    ends.push(() => done(nodeFs.fstatSync(fd) && null));
  }) as typeof nodeFs.fdatasync);
  const file = await fs.openAppend(`${directory}/closing`);
  const all = Promise.all([file.sync(), file.sync(), file.close()]);
  for (let ended = 0; ended < 2; ended++) {
    await Bun.sleep(1);
    ends.pop()?.();
  }
  await all;
  expect(await refusal(file.sync())).toMatchObject({ code: "io" });
  expect(fdatasync).toHaveBeenCalledTimes(2);
});

test("P5, P11: not even a quick sync runs on the event loop, and the path is checked every 5 ms", async () => {
  using now = spyOn(performance, "now").mockReturnValue(1000);
  using blocking = spyOn(nodeFs, "fdatasyncSync");
  const file = await fs.openAppend(`${directory}/quick`);
  await file.sync();
  await fs.removeFile(`${directory}/quick`);
  await file.sync();
  expect(blocking).not.toHaveBeenCalled();
  now.mockReturnValue(1005);
  expect((await refusal(file.sync())).message).toContain("was deleted");
  await file.close();
});

test("appends and reads are complete although the operating system transfers three bytes at a time", async () => {
  type Part = [bytes: Uint8Array, at: number, length: number, position: number];
  const { writeSync } = nodeFs;
  const write = (fd: number, ...[bytes, at, length]: Part) => writeSync(fd, bytes, at, Math.min(length, 3));
  using writes = spyOn(nodeFs, "writeSync").mockImplementation(write as typeof writeSync);
  using _ = watchingOpen((handle) => {
    const read = (...[bytes, at, length, position]: Part) => ({
      bytesRead: nodeFs.readSync(handle.fd, bytes, at, Math.min(length, 3), position),
    });
    Object.assign(handle, { read });
  });
  const writer = await fs.openAppend(`${directory}/parts`);
  await writer.append("0123456789");
  expect(writes).toHaveBeenCalledTimes(4);
  const reader = await fs.openRead(`${directory}/parts`);
  expect([writer.size, await reader?.read(1, 8)]).toEqual([10, new TextEncoder().encode("12345678")]);
  await Promise.all([writer.close(), reader?.close()]);
});

test("P10: a lock does not count if its file is replaced meanwhile", async () => {
  let ino = 0;
  using _ = spyOn(nodeFs, "statSync").mockImplementation((() => ({ ino: ino++ })) as never);
  expect((await refusal(fs.lock(`${directory}/replaced`))).message).toContain("keeps replacing");
});
