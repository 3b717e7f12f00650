/** Starts with files that are damaged, missing or foreign: the table at the top of server-storage.ts. */
import { expect, test } from "bun:test";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { RECORD_TERMINATOR } from "../../../../src/engine/storage/log/log-record.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import {
  encodeLogFileHeader,
  scanLogFile,
  SECTOR_BYTES,
} from "../../../../src/engine/storage/log/log-file.ts";
import { CLUSTER_V1_FILE_FORMAT } from "../../../../src/engine/storage/server-files.ts";
import {
  createServerStorage,
  eraseServer,
  openServerStorage,
} from "../../../../src/engine/storage/server-storage.ts";
import { decodeStateFile, encodeStateFile } from "../../../../src/engine/storage/state-file.ts";
import { encodeTextRecord } from "../../../../src/engine/storage/text-record.ts";
import {
  cutAt,
  DIRECTORY,
  ENTRIES,
  expectRefused,
  expectRepaired,
  FIRST,
  flip,
  LAST,
  recordStart,
  MIDDLE,
  OPTIONS,
  read,
  server,
  serverWith,
  SNAPSHOT,
  STATE,
} from "./damaged-server.ts";
import {
  encodeLogRecord,
  append,
  compact,
  contents,
  group,
  IDENTITY,
  killedServer,
  noop,
  put,
  puts,
  readServer,
  refusal,
  term,
  writeServer,
} from "../sample-log.ts";
import { prepareSnapshot } from "../sample-snapshot.ts";
import { leaderSnapshot } from "../sample-snapshot.ts";
import { longTest } from "../../../long-test.ts";

test("P7: a server without any files is refused; the error says what to do", async () => {
  const fs = new MemoryDisk().mount();
  expect((await refusal(readServer(fs, "raft_state"))).message).toContain("has no files here");
  expect(await fs.listDirectory("/")).toEqual([]);
  await createServerStorage(fs, "raft_state", { ...IDENTITY, serverId: 2 });
  await expectRefused(fs, "failedPrecondition", STATE, "server 1 has no files");
});

test("P7, P9: a server without its state file, or without its directory, is refused until it is erased", async () => {
  const headless = await serverWith(STATE, () => null);
  await expectRefused(headless, "failedPrecondition", STATE, "state file is missing");
  expect((await refusal(createServerStorage(headless, "raft_state", IDENTITY))).code).toBe(
    "failedPrecondition",
  );
  const fs = await server();
  for (const name of (await fs.listDirectory(DIRECTORY)) ?? []) await fs.removeFile(`${DIRECTORY}/${name}`);
  await fs.removeDirectory(DIRECTORY);
  await expectRefused(fs, "failedPrecondition", DIRECTORY, "directory is missing");
  expect((await refusal(createServerStorage(fs, "raft_state", IDENTITY))).code).toBe("failedPrecondition");
  await eraseServer(fs, "raft_state", 1);
  expect(await fs.listDirectory("raft_state")).toEqual([]);
});

test("P4: a missing log or snapshot file is refused by name", async () => {
  for (const path of [FIRST, MIDDLE, LAST, SNAPSHOT]) {
    await expectRefused(await serverWith(path, () => null), "corruption", path, "missing");
  }
});

longTest("P4: one flipped bit, at any byte of any file, is refused or makes no difference", async () => {
  const expected = await readServer(await server(), "raft_state", OPTIONS);
  for (const path of [STATE, FIRST, MIDDLE, LAST, SNAPSHOT]) {
    const fs = await server();
    const whole = await read(fs, path);
    let refusals = 0;
    for (let at = 0; at < whole.length; at++) {
      await fs.writeFile(path, flip(at, 1 << (at % 8))(Buffer.from(whole)));
      const found = await readServer(fs, "raft_state", OPTIONS).catch((error: unknown) => error);
      if (found instanceof Error) refusals++;
      else expect(found).toEqual(expected);
    }
    expect([path, refusals]).toEqual([path, expect.any(Number)]);
    expect(refusals).toBeGreaterThan(whole.length / 2);
  }
});

longTest(
  "P4, P7: a state file, a snapshot or an earlier part of the log that is cut short anywhere is refused",
  async () => {
    for (const path of [STATE, FIRST, MIDDLE, SNAPSHOT]) {
      const { length } = await read(await server(), path);
      for (let size = 0; size < length - 1; size += 7) {
        await expectRefused(await serverWith(path, cutAt(size)), "corruption");
      }
    }
  },
);

test("P10: a file of another server, cluster or format is refused", async () => {
  const renamed = await server();
  await createServerStorage(renamed, "raft_state", { ...IDENTITY, serverId: 2 });
  await renamed.rename("raft_state/server_2.json", STATE);
  await expectRefused(renamed, "failedPrecondition", STATE, "belongs to server 2");
  const older = CLUSTER_V1_FILE_FORMAT - 1;
  await expectRefused(
    await serverWith(STATE, () => `{"format":${older}}`),
    "failedPrecondition",
    STATE,
    `format ${older}`,
  );

  const header = {
    format: CLUSTER_V1_FILE_FORMAT,
    clusterId: "cluster-a",
    serverId: 1,
    firstIndex: 5,
    previousTerm: 1,
  };
  const withHeader = (changed: object) =>
    serverWith(MIDDLE, (bytes) => {
      const line = encodeTextRecord(JSON.stringify({ ...header, ...changed }));
      return Buffer.concat([line, bytes.subarray(recordStart(bytes, 1))]);
    });
  expect((await readServer(await withHeader({}), "raft_state")).log.entries).toEqual(ENTRIES);
  await expectRefused(await withHeader({ format: older }), "failedPrecondition", MIDDLE, `format ${older}`);
  await expectRefused(await withHeader({ clusterId: "b" }), "failedPrecondition", MIDDLE, "cluster b");
  await expectRefused(await withHeader({ serverId: 0 }), "failedPrecondition", MIDDLE, "server 0");
  await expectRefused(
    await withHeader({ previousTerm: 0 }),
    "corruption",
    MIDDLE,
    "begins with entry 5 after term 0",
  );

  const foreign = (await leaderSnapshot({ index: 3, term: 1 }, "cluster-b")).bytes;
  await expectRefused(await serverWith(SNAPSHOT, () => foreign), "failedPrecondition", SNAPSHOT, "cluster-b");
});

/** Returns the server with one more entry at the end of its log. */
function serverPlus(index: number, entryTerm: number) {
  const record = encodeLogRecord({ entry: noop(index, entryTerm), wereEarlierRecordsSynced: false });
  return serverWith(LAST, (bytes) => Buffer.concat([bytes, record]));
}

test("P4: a log that does not match its names, its order, the snapshot or currentTerm is refused", async () => {
  const middle = await read(await server(), MIDDLE);
  await expectRefused(await serverWith(LAST, () => middle), "corruption", LAST, "begins with entry 5");
  await expectRefused(await serverPlus(12, 2), "corruption", LAST, "this is entry 12, not 11");
  await expectRefused(await serverPlus(11, 1), "corruption", LAST, "the term falls");
  await expectRefused(await serverPlus(11, 3), "corruption", LAST, "term 3", "only seen term 2");
  const later = (await leaderSnapshot({ index: 3, term: 2 })).bytes;
  await expectRefused(await serverWith(SNAPSHOT, () => later), "corruption", "entry 3 of term 2");
  const unnamed = await server();
  const state = decodeStateFile(STATE, await read(unnamed, STATE));
  await unnamed.writeFile(STATE, encodeStateFile({ ...state, log: [] }));
  await expectRefused(unnamed, "corruption", STATE, "does not name the log after entry 3");
});

test("P3: the last write, cut anywhere, is cut off and the server starts", async () => {
  const whole = await read(await server(), LAST);
  const start = recordStart(whole, 3);
  for (let length = start + 1; length < whole.length; length++) {
    const fs = await server(9);
    await fs.writeFile(LAST, whole.subarray(0, length));
    await expectRepaired(fs, 9, LAST, `byte ${start}`, `${length - start} bytes`);
  }
});

test("P3: a last write with sectors that were never written is cut off, with everything after them", async () => {
  // Sector 0 also holds the durable entries before the write.
  for (const lost of [0, 1, 2, 3, 4]) {
    const last = puts(4, 5, 1, 500);
    const synced = group(term(1), append(...puts(1, 3, 1)));
    const fs = await killedServer([synced]);
    const bytes = await read(await killedServer([synced, group(null, append(...last))]), FIRST);
    const from = Math.max(lost * SECTOR_BYTES, recordStart(bytes, 4));
    await fs.writeFile(FIRST, bytes.fill(0, from, (lost + 1) * SECTOR_BYTES));
    const found = await readServer(fs, "raft_state");
    const kept = bytes.subarray(0, from).filter((byte) => byte === RECORD_TERMINATOR).length;
    expect(found.log.entries).toEqual([...puts(1, 3, 1), ...last].slice(0, kept));
    expect(found.descriptionsOfRepairs[0]).toContain("torn write");
    expect((await readServer(fs, "raft_state")).descriptionsOfRepairs).toEqual([]);
  }
});

test("P4: lost sectors before a record that proves them durable are corruption", async () => {
  const groups = [append(put(1, 1, "k", "v".repeat(950))), append(noop(2, 1))];
  const fs = await killedServer(groups.map((write) => group(term(1), write)));
  const bytes = await read(fs, FIRST);
  const start = recordStart(bytes, 1);
  // The second range also covers the end before the record that proves it.
  for (const end of [2 * SECTOR_BYTES, recordStart(bytes, 2)]) {
    await fs.writeFile(FIRST, Buffer.from(bytes).fill(0, SECTOR_BYTES, end));
    await expectRefused(fs, "corruption", FIRST, `byte ${start}`, "a later record proves");
  }
});

test("P4: a complete last record with a wrong checksum, or a damaged end, is refused", async () => {
  const whole = await read(await server(), LAST);
  const start = recordStart(whole, 3);
  await expectRefused(await serverWith(LAST, flip(start + 30)), "corruption", `byte ${start}`, "checksum");
  for (let bit = 0; bit < 8; bit++) {
    const fs = await serverWith(LAST, flip(whole.length - 1, 1 << bit));
    await expectRefused(fs, "corruption", LAST, `byte ${start}`, "the end of entry 10");
  }
});

test("P4: a damaged last record is refused although its value is full of NULs", async () => {
  const fs = await killedServer([group(term(1), append(put(1, 1, "k", "\0".repeat(3000))))]);
  const bytes = await read(fs, FIRST);
  const start = recordStart(bytes, 1);
  await fs.writeFile(FIRST, flip(start + 2000)(bytes));
  await expectRefused(fs, "corruption", FIRST, `byte ${start}`, "checksum");
});

test("P7: files of this server that the state file does not name are deleted, whatever they contain", async () => {
  for (const content of ["", "garbage", await read(await server(), SNAPSHOT)]) {
    for (const name of [
      "log-0000000000000011.bin",
      "snapshot-9.jsonl",
      "snapshot-9.jsonl.tmp",
      "snapshot-9.jsonl.part",
    ]) {
      const fs = await serverWith(`${DIRECTORY}/${name}`, () => content);
      await expectRepaired(fs, ENTRIES.length, `${DIRECTORY}/${name}`, "removed");
      expect(fs.exists(`${DIRECTORY}/${name}`)).toBeFalse();
    }
    // A running member keeps a replaced checkpoint for a while, so deleting one is no repair.
    const replaced = await serverWith(`${DIRECTORY}/snapshot-2.jsonl`, () => content);
    expect((await readServer(replaced, "raft_state")).descriptionsOfRepairs).toEqual([]);
    expect(replaced.exists(`${DIRECTORY}/snapshot-2.jsonl`)).toBeFalse();
    const fs = await serverWith(`${STATE}.tmp`, () => content);
    expect((await readServer(fs, "raft_state")).log.entries).toEqual(ENTRIES);
  }
});

test("P4, P9: an older copy of the state file is refused, because a start would delete what was logged since", async () => {
  const disk = new MemoryDisk();
  const mount = disk.mount();
  await createServerStorage(mount, "raft_state", IDENTITY);
  const { storage } = await openServerStorage(mount, "raft_state", 1, OPTIONS);
  await storage.persist(group(term(1), append(...puts(1, 2, 1, 60))));
  const copy = await read(mount, STATE);
  await storage.persist(group(null, append(...puts(3, 9, 1, 60))));
  disk.killProcess(mount);
  const fs = disk.mount();
  await fs.writeFile(STATE, copy);
  await expectRefused(fs, "corruption", STATE, "older copy", "after entry 3");
});

test("files that no server has created are left alone", async () => {
  const fs = await server();
  const names = ["log-1.bin", "log-0000000000000001.bin.bak", "notes.txt"];
  for (const name of names) await fs.writeFile(`${DIRECTORY}/${name}`, Buffer.from("foreign"));
  const found = await readServer(fs, "raft_state", OPTIONS);
  expect([found.log.entries, found.descriptionsOfRepairs]).toEqual([ENTRIES, []]);
  for (const name of names) expect((await read(fs, `${DIRECTORY}/${name}`)).toString()).toBe("foreign");
});

test("P10: a lock file that is missing or empty is created again; any other content is refused", async () => {
  const stateDir = await mkdtemp(join(tmpdir(), "raftkv-lock-"));
  try {
    const fs = new OsFileSystem();
    await writeServer(fs, stateDir, [group(term(1), append(...puts(1, 2, 1)))]);
    const path = `${stateDir}/server_1/lock`;
    await fs.removeFile(path);
    expect((await readServer(fs, stateDir)).log.entries).toHaveLength(2);
    await fs.writeFile(path, Buffer.alloc(0));
    expect((await readServer(fs, stateDir)).log.entries).toHaveLength(2);
    const before = await contents(fs, stateDir);
    await fs.writeFile(path, Buffer.alloc(200, "garbage"));
    const error = await refusal(readServer(fs, stateDir));
    expect([error.code, error.message]).toEqual(["io", expect.stringContaining(path)]);
    await fs.writeFile(path, Buffer.alloc(0));
    expect(await contents(fs, stateDir)).toEqual(before);
  } finally {
    await rm(stateDir, { recursive: true, force: true });
  }
});

test("S2: a leftover segment that ends with the last entry of the snapshot is removed", async () => {
  const fs = await server();
  const segment = await read(fs, LAST);
  const { storage } = await openServerStorage(fs, "raft_state", 1, OPTIONS);
  await prepareSnapshot(storage, { index: 10, term: 2 }, ENTRIES);
  await storage.persist(group(null, compact(10, 2)));
  await storage.close();
  await fs.writeFile(FIRST, segment);
  expect((await readServer(fs, "raft_state", OPTIONS)).descriptionsOfRepairs).toEqual([]);
  expect(fs.exists(FIRST)).toBe(false);
});

test("P4: a snapshot that is deleted while the server runs is reported when it is opened", async () => {
  const fs = await server();
  const { storage } = await openServerStorage(fs, "raft_state", 1, OPTIONS);
  await fs.removeFile(SNAPSHOT);
  await expect(storage.openSnapshot()).rejects.toThrow("the file is missing");
});

test("a scan of a segment finds the entries before a torn write", async () => {
  const indexes: number[] = [];
  scanLogFile(LAST, (await read(await server(), LAST)).subarray(0, -5), ({ index }) => indexes.push(index));
  expect(indexes).toEqual([8, 9]);
});

test("P4: a segment is refused if its header alone is wrong, or if it is not the last and ends with a torn write", async () => {
  await expectRefused(
    await serverWith(LAST, () => encodeLogFileHeader(IDENTITY, 9, 1)),
    "corruption",
    "begins with entry 9",
  );
  const middle = await read(await server(), MIDDLE);
  await expectRefused(await serverWith(FIRST, () => middle), "corruption", FIRST);
  await expectRefused(
    await serverWith(MIDDLE, () => Buffer.concat([middle, Buffer.of(1)])),
    "corruption",
    MIDDLE,
    "cut short",
  );
});

test("P4: a snapshot of a term that the state file has not seen is refused", async () => {
  const { bytes } = await leaderSnapshot({ index: 3, term: 3 });
  await expectRefused(await serverWith(SNAPSHOT, () => bytes), "corruption", SNAPSHOT, "only seen term 2");
});

test("P7: an empty state file is reported as empty", async () => {
  await expectRefused(await serverWith(STATE, () => ""), "corruption", "the file is empty");
});
