import { expect, test } from "bun:test";
import { MemoryDisk } from "../../src/sim/world/memory-file-system.ts";
import type { FileSystem } from "../../src/engine/storage/fs/file-system.ts";
import {
  inspectServer,
  isUndamagedAndStartable,
  type ServerInspection,
} from "../../src/backup/inspection.ts";
import { logFileName, listServerIdsOnDisk } from "../../src/engine/storage/server-files.ts";
import { decodeStateFile, encodeStateFile } from "../../src/engine/storage/state-file.ts";
import { writeInspectedServer } from "../engine/storage/recovery/inspected-server.ts";
import { contents, IDENTITY } from "../engine/storage/sample-log.ts";
import { longTest } from "../long-test.ts";

const DIR = "raft_state";
const STATE = `${DIR}/server_1.json`;
const SNAPSHOT = `${DIR}/server_1/snapshot-5.jsonl`;
const FIRST = `${DIR}/server_1/${logFileName(6)}`;

async function server(): Promise<FileSystem> {
  const fs = new MemoryDisk().mount();
  await writeInspectedServer(fs, DIR);
  return fs;
}

function refuse(): never {
  throw new Error("an inspection must not write");
}

/** Inspects server 1 on a file system where every write fails the test. */
async function inspect(fs: FileSystem, isRunning = false): Promise<ServerInspection> {
  const readOnly: FileSystem = {
    exists: (path) => fs.exists(path),
    bootId: () => fs.bootId(),
    uniqueFileIdOf: (path) => fs.uniqueFileIdOf(path),
    metadataOf: (path) => fs.metadataOf(path),
    readFile: (path) => fs.readFile(path),
    listDirectory: (path) => fs.listDirectory(path),
    openRead: (path) => fs.openRead(path),
    writeFile: refuse,
    syncFile: refuse,
    rename: refuse,
    link: refuse,
    removeFile: refuse,
    removeDirectory: refuse,
    makeDirectory: refuse,
    syncDirectory: refuse,
    openAppend: refuse,
    lock: refuse,
  };
  return inspectServer(readOnly, DIR, 1, isRunning);
}

async function flipBit(fs: FileSystem, path: string, offset: number): Promise<void> {
  const bytes = Buffer.from((await fs.readFile(path)) ?? []);
  bytes[offset] = (bytes[offset] ?? 0) ^ 2;
  await fs.writeFile(path, bytes);
}

test("the inspection of a sound server shows the content of each file", async () => {
  const inspection = await inspect(await server());
  expect(isUndamagedAndStartable(inspection)).toBe(true);
  expect(inspection.start).toEqual({ kind: "starts", repairs: [] });
  const [state, snapshot, first, ...others] = inspection.files;
  expect(state).toMatchObject({ path: STATE, content: { kind: "state", state: { identity: IDENTITY } } });
  const position = { index: 5, term: 2 };
  expect(snapshot).toEqual({
    path: SNAPSHOT,
    content: { kind: "snapshot", position, keys: 3, format: "RaftKV", revision: 5 },
    damage: null,
  });
  expect(first).toMatchObject({ path: FIRST, content: { kind: "log", firstIndex: 6 } });
  expect(others.at(-1)).toMatchObject({ content: { kind: "log", lastIndex: 20 } });
});

test("the servers of a directory are those with a state file or a directory", async () => {
  const fs = await server();
  await fs.makeDirectory(`${DIR}/server_7`);
  await fs.writeFile(`${DIR}/server_3.json`, Buffer.from("{}"));
  await fs.writeFile(`${DIR}/server_4.log`, Buffer.from(""));
  await fs.writeFile(`${DIR}/cluster.json`, Buffer.from("{}"));
  expect(await listServerIdsOnDisk(fs, DIR)).toEqual([1, 3, 7]);
  expect(await listServerIdsOnDisk(fs, "elsewhere")).toEqual([]);
});

test("P3, P7: a torn write and left-over files are repairs of the next start, not damage", async () => {
  const fs = await server();
  const last = (await inspect(fs)).files.at(-1)?.path ?? "";
  const torn = Buffer.from("the beginning of a record");
  await fs.writeFile(last, Buffer.concat([(await fs.readFile(last)) ?? torn, torn]));
  await fs.writeFile(`${SNAPSHOT}.part`, Buffer.from("left over"));
  const inspection = await inspect(fs);
  expect(isUndamagedAndStartable(inspection)).toBe(true);
  expect(inspection.start).toEqual({
    kind: "starts",
    repairs: [expect.stringContaining(".part"), expect.stringContaining("torn write of 25 bytes")],
  });
});

test("P4: all damaged and missing files are listed", async () => {
  const fs = await server();
  await flipBit(fs, SNAPSHOT, 300);
  await fs.removeFile(FIRST);
  const inspection = await inspect(fs);
  expect(isUndamagedAndStartable(inspection)).toBe(false);
  expect(inspection.start.kind).toBe("refuses");
  const damage = inspection.files.flatMap((file) => (file.damage === null ? [] : [file.damage.message]));
  expect(damage).toEqual([
    expect.stringMatching(/snapshot-5\.jsonl: byte \d+: /),
    expect.stringContaining(`${FIRST}: the file is missing`),
  ]);
});

longTest("P4: a flipped bit in any file that a start needs is found", async () => {
  const fs = await server();
  for (const path of Object.keys(await contents(fs, DIR))) {
    if (path.endsWith("/lock")) continue;
    // A start ignores damage in these files, as in the commit hint, and writes them again.
    const isOptional = path.endsWith("/state-copy.json") || path.endsWith("/synced-end");
    const before = Buffer.from((await fs.readFile(path)) ?? []);
    for (let offset = 0; offset < before.length; offset += 5) {
      await flipBit(fs, path, offset);
      expect([path, offset, isUndamagedAndStartable(await inspect(fs))]).toEqual([path, offset, isOptional]);
      await fs.writeFile(path, before);
    }
  }
});

test("P7: a server without its state file is reported as unable to start", async () => {
  const fs = await server();
  await fs.removeFile(STATE);
  const { files, start } = await inspect(fs);
  expect([files, start]).toEqual([
    [],
    {
      kind: "refuses",
      why: expect.objectContaining({ message: expect.stringContaining("state file is missing") }),
    },
  ]);
});

test("P10: no start is predicted for a running server", async () => {
  const inspection = await inspect(await server(), true);
  expect([inspection.start, isUndamagedAndStartable(inspection)]).toEqual([{ kind: "running" }, true]);
});

test("a server that is not known to run, and replaces its files during the inspection, is not called damaged", async () => {
  const fs = await server();
  const current = Buffer.from((await fs.readFile(STATE)) ?? []);
  const state = decodeStateFile(STATE, current);
  const snapshot = "snapshot-4.jsonl";
  await fs.writeFile(STATE, encodeStateFile({ ...state, snapshot }));
  expect(isUndamagedAndStartable(await inspect(fs))).toBe(false);

  const openRead = fs.openRead.bind(fs);
  fs.openRead = async (path) => {
    if (path.endsWith(snapshot)) await fs.writeFile(STATE, current);
    return openRead(path);
  };
  expect(isUndamagedAndStartable(await inspect(fs))).toBe(true);
});
