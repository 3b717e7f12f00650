import { expect, test, spyOn } from "bun:test";
import { crc32 } from "node:zlib";
import { hardStateAfterRejoin } from "../../../../src/engine/raft/hard-state.ts";
import type { FileSystem } from "../../../../src/engine/storage/fs/file-system.ts";
import {
  guardAgainstReplacedDirectories,
  ReplacedDirectoryError,
} from "../../../../src/engine/storage/fs/pinned-file-system.ts";
import { findDamagedValues } from "../../../../src/engine/storage/rebuild/checkpoint-verification.ts";
import {
  findDamage,
  isMarkedAsEarlierIncarnation,
  markAsEarlierIncarnation,
} from "../../../../src/engine/storage/rebuild/damage.ts";
import {
  localFileChunkReader,
  readFileAsFarAsPossible,
} from "../../../../src/engine/storage/rebuild/file-source.ts";
import { resetFilesForRejoin } from "../../../../src/engine/storage/rebuild/rebuild.ts";
import { IntactValueFinder } from "../../../../src/engine/storage/rebuild/spare-copies.ts";
import {
  logFileName,
  segmentFileName,
  STATE_COPY_FILE,
} from "../../../../src/engine/storage/server-files.ts";
import { eraseServer } from "../../../../src/engine/storage/server-storage.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { putMany } from "../../kv/command-arbitrary.ts";
import { leaderSnapshot } from "../sample-snapshot.ts";
import { expectRefused, flip, read, STATE } from "../recovery/damaged-server.ts";
import { contents, IDENTITY, readServer, refusal } from "../sample-log.ts";
import { FILES, Member, NO_IDS, RAISE, STATE_DIR } from "../sample-member.ts";
import { forceNewClusterOnDisk } from "../../../../src/engine/storage/recovery/forced-cluster.ts";
import { decodeKeyRecords } from "../../../../src/engine/storage/rebuild/key-records.ts";
import {
  beginSetAside,
  deleteSetAsideDirectory,
  hasOnlyGarbageCollectedFiles,
  hasUnfinishedSetAside,
  listSetAsideDirectories,
  setAsideGarbageCollectedFiles,
} from "../../../../src/engine/storage/rebuild/set-aside.ts";
import { decodeStateFile } from "../../../../src/engine/storage/state-file.ts";
import { longTest } from "../../../long-test.ts";

const KEYS = [..."abcdefghijkl"];
const VALUES = KEYS.map((key) => key.repeat(60));
const FIRST_VALUES = `${FILES.directory}/${segmentFileName(1, "values")}`;

/** Eight values are only in segments, and four only in the log. */
async function filledDisk() {
  const disk = new MemoryDisk();
  const member = await Member.create(disk.mount());
  await member.write(RAISE);
  for (const key of KEYS) {
    await member.write(putMany([[key, key.repeat(60)]]));
    if (key === "h") await member.checkpoint();
  }
  disk.killAllProcesses();
  return disk;
}

const rejoin = (fs: FileSystem) =>
  resetFilesForRejoin(
    fs,
    FILES,
    { ...IDENTITY, incarnation: 20 },
    hardStateAfterRejoin({ index: 20, term: 1 }, 1),
  );

/** A search in memory ends before the next turn of the event loop. */
async function copiesIn(spares: IntactValueFinder, keys = KEYS) {
  const lookUp = () =>
    keys.map((key) =>
      spares.getCachedOrStartSearch({
        key,
        modRevision: 1,
        valueLength: 60,
        valueChecksum: crc32(key.repeat(60)),
      }),
    );
  await new Promise(setImmediate);
  lookUp();
  await new Promise(setImmediate);
  return lookUp().map((copy) => (typeof copy === "string" ? copy : Buffer.from(copy).toString()));
}

test.each([
  ["a start", (fs: FileSystem) => Member.start(fs)],
  [
    "a forced start",
    (fs: FileSystem) =>
      forceNewClusterOnDisk(fs, STATE_DIR, 1, {
        newClusterId: "b",
        revisionBump: 0,
        nowMs: 0,
        checkBeforeChangingFiles: async () => {},
      }),
  ],
])("P15: %s keeps a replaced log file while a segment is damaged", async (_, start) => {
  const disk = new MemoryDisk();
  const member = await Member.create(disk.mount());
  await member.write(RAISE);
  for (const key of KEYS) await member.write(putMany([[key, key.repeat(60)]]));
  const path = `${FILES.directory}/${logFileName(1)}`;
  const replaced = await read(member.fs, path);
  await member.checkpoint();
  disk.killAllProcesses();
  const fs = disk.mount();
  await fs.writeFile(path, replaced);
  await fs.writeFile(FIRST_VALUES, new Uint8Array());
  await start(fs);
  expect(await copiesIn(new IntactValueFinder(fs, FILES, false))).toEqual(VALUES);
});

test("P15, G12: a member without a state file supplies all its values, before and after it rejoins", async () => {
  const fs = (await filledDisk()).mount();
  await fs.writeFile(STATE, Buffer.alloc(500));
  expect(await copiesIn(new IntactValueFinder(fs, FILES, true))).toEqual(VALUES);
  await rejoin(fs);
  expect((await readServer(fs, STATE_DIR)).log.entries).toEqual([]);
  expect(await copiesIn(new IntactValueFinder(fs, FILES, false), [...KEYS, "z"])).toEqual([
    ...VALUES,
    "none",
  ]);
  await eraseServer(fs, STATE_DIR, 1);
  expect(await fs.listDirectory(STATE_DIR)).toEqual([]);
});

test("P15: set-aside files are a state directory", async () => {
  const fs = (await filledDisk()).mount();
  await rejoin(fs);
  const { machine } = await Member.start(fs, undefined, `${FILES.directory}/set-aside-1`);
  expect(KEYS.map((key) => machine.get(key))).toEqual(VALUES);
});

longTest.each([true, false])(
  "P15: a crash at any step of a rejoin loses no value (unsynced writes stay: %p)",
  async (keeps) => {
    for (let step = 0, isDone = false; !isDone; step++) {
      const disk = await filledDisk();
      const dying = disk.mount(({ sequenceNumber }) =>
        sequenceNumber === step ? { kind: "die", when: "after" } : null,
      );
      isDone = await rejoin(dying).then(
        () => true,
        () => false,
      );
      disk.crash(() => keeps);
      await readServer(disk.mount(), STATE_DIR);
      expect([step, await copiesIn(new IntactValueFinder(disk.mount(), FILES, true))]).toEqual([
        step,
        VALUES,
      ]);
    }
  },
);

test("P4, G12: an unreadable file is neither damaged nor without a copy", async () => {
  const disk = await filledDisk();
  let isDenied = true;
  const fs = disk.mount(({ path }) =>
    isDenied && path === FIRST_VALUES ? { kind: "refuse", message: "EACCES" } : null,
  );
  const before = await contents(disk.mount(), STATE_DIR);
  expect((await refusal(readServer(fs, STATE_DIR))).message).toBe(`${FIRST_VALUES}: EACCES`);
  expect([await findDamage(fs, FILES, 1), await contents(disk.mount(), STATE_DIR)]).toEqual([null, before]);
  const spares = new IntactValueFinder(fs, FILES, true);
  expect(await copiesIn(spares, ["a"])).toEqual(["unknown"]);
  isDenied = false;
  expect(await copiesIn(spares)).toEqual(VALUES);
});

test("P15: the proof of a checkpoint names damaged values, and fails for a damaged keys file", async () => {
  const fs = (await filledDisk()).mount();
  const prove = () => findDamagedValues(localFileChunkReader(fs, FILES));
  expect(await prove()).toEqual([]);
  await fs.writeFile(FIRST_VALUES, flip(70)(await read(fs, FIRST_VALUES)));
  expect(await prove()).toMatchObject([{ key: "b" }]);
  await fs.removeFile(FIRST_VALUES.replace("values", "keys"));
  expect((await refusal(prove())).code).toBe("corruption");
});

test("P15: older files that are copied over a directory do not cost its later checkpoint", async () => {
  const fs = (await filledDisk()).mount();
  const older = await contents(fs, STATE_DIR);
  const member = await Member.start(fs);
  await member.write(putMany([["z", "z".repeat(60)]]));
  await member.checkpoint();
  await member.storage.close();
  for (const [path, text] of Object.entries(older)) await fs.writeFile(path, Buffer.from(text, "latin1"));
  expect((await readServer(fs, STATE_DIR)).descriptionsOfRepairs).toEqual([
    expect.stringContaining("set aside"),
  ]);
  expect(await copiesIn(new IntactValueFinder(fs, FILES, false), ["z"])).toEqual(["z".repeat(60)]);
});

test("P10: a snapshot of another cluster is no left-over file", async () => {
  const fs = (await filledDisk()).mount();
  const { bytes } = await leaderSnapshot({ index: 3, term: 1 }, "cluster-b");
  await fs.writeFile(`${FILES.directory}/snapshot-3.jsonl`, bytes);
  await expectRefused(fs, "failedPrecondition", "belongs to cluster cluster-b");
});

test("P16: a member touches nothing in a directory that has taken the place of its own", async () => {
  const fs = (await filledDisk()).mount();
  const volume = await contents(fs, STATE_DIR);
  await fs.rename(STATE_DIR, "volume");
  const member = await Member.create(guardAgainstReplacedDirectories(fs, [STATE_DIR]));
  await member.write(RAISE);
  await fs.rename(STATE_DIR, "hidden");
  await fs.rename("volume", STATE_DIR);
  expect(await refusal(member.checkpoint())).toBeInstanceOf(ReplacedDirectoryError);
  await member.storage.close();
  expect(await contents(fs, STATE_DIR)).toEqual(volume);
});

test("P15: a start keeps a segment from before the checkpoint, which may have values that were given up", async () => {
  const fs = (await filledDisk()).mount();
  const returned = segmentFileName(0, "values");
  await fs.writeFile(`${FILES.directory}/${returned}`, Buffer.from("last copy"));
  expect((await readServer(fs, STATE_DIR)).descriptionsOfRepairs).toEqual([
    expect.stringContaining(`${returned}: set aside`),
  ]);
  expect(String(await read(fs, `${FILES.directory}/set-aside-1/server_1/${returned}`))).toBe("last copy");
});

test("P15, B5: a damaged value does not stop a forced start, which keeps the log", async () => {
  const fs = (await filledDisk()).mount();
  await fs.writeFile(FIRST_VALUES, flip(70)(await read(fs, FIRST_VALUES)));
  const forced = await forceNewClusterOnDisk(fs, STATE_DIR, 1, {
    newClusterId: "b",
    revisionBump: 0,
    nowMs: 0,
    checkBeforeChangingFiles: async () => {},
  });
  expect(forced.keyCount).toBe(KEYS.length);
  expect(await findDamagedValues(localFileChunkReader(fs, FILES))).toMatchObject([{ key: "b" }]);
  expect(await copiesIn(new IntactValueFinder(fs, FILES, false), ["l"])).toEqual(["l".repeat(60)]);
});

test("P18: a rejoin durably moves the files, and removes the mark of retired ones and the copy of their state", async () => {
  const disk = await filledDisk();
  await markAsEarlierIncarnation(disk.mount(), FILES);
  await rejoin(disk.mount());
  const fs = disk.copyDurableState().mount();
  const left = [
    FIRST_VALUES,
    `${FILES.directory}/${STATE_COPY_FILE}`,
    `${FILES.directory}/set-aside-1/next-state`,
  ];
  expect([isMarkedAsEarlierIncarnation(fs, FILES), left.filter((path) => fs.exists(path))]).toEqual([
    false,
    [],
  ]);
  expect(fs.exists(`${FILES.directory}/set-aside-1/server_1/${STATE_COPY_FILE}`)).toBe(true);
  const { machine } = await Member.start(fs, undefined, `${FILES.directory}/set-aside-1`);
  expect(KEYS.map((key) => machine.get(key))).toEqual(VALUES);
});

test("P15: a start finishes setting files aside only for the state that was announced", async () => {
  const disk = await filledDisk();
  const state = decodeStateFile(STATE, await read(disk.mount(), STATE));
  const next = { ...state, log: [] };
  await beginSetAside(disk.mount(), FILES, next);
  const fs = disk.copyDurableState().mount();
  expect([
    await hasUnfinishedSetAside(fs, FILES, state),
    await hasUnfinishedSetAside(fs, FILES, next),
  ]).toEqual([false, true]);
});

test("P15: each occasion gets a directory of its own, and a discarded one is gone", async () => {
  const fs = (await filledDisk()).mount();
  for (let count = 0; count < 9; count++) await rejoin(fs);
  await setAsideGarbageCollectedFiles(fs, FILES, []);
  const all = await listSetAsideDirectories(fs, FILES);
  expect([all.length, all.findIndex((each) => hasOnlyGarbageCollectedFiles(fs, each))]).toEqual([10, 9]);
  expect(all[9]?.stateDir).toEndWith("set-aside-10");
  for (const aside of all) await deleteSetAsideDirectory(fs, aside, "verifiedCopy");
  expect(await listSetAsideDirectories(fs, FILES)).toEqual([]);
});

test("a source gives only the files of a member, and a read ends where the source fails", async () => {
  const source = localFileChunkReader((await filledDisk()).mount(), FILES);
  await expect(source("../secret", 0)).rejects.toThrow("is no file of a member");
  expect(await readFileAsFarAsPossible(source, "../secret")).toBeEmpty();
  expect(await readFileAsFarAsPossible(source, STATE_COPY_FILE)).not.toBeEmpty();
});

test("records of keys may be cut anywhere between chunks", async () => {
  const bytes = await read((await filledDisk()).mount(), FIRST_VALUES.replace(".values", ".keys"));
  async function* chunks(size: number): AsyncGenerator<Uint8Array> {
    for (let at = 0; at < bytes.length; at += size) yield bytes.subarray(at, at + size);
  }
  const recordsIn = async (size: number) => (await Array.fromAsync(decodeKeyRecords(chunks(size)))).flat();
  expect((await recordsIn(1)).slice(0, 2)).toMatchObject([
    { key: "a", offsetInValuesFile: 0 },
    { key: "b", offsetInValuesFile: 60 },
  ]);
  expect(await recordsIn(1)).toEqual(await recordsIn(bytes.length));
});

test("G12: a value that is larger than a chunk is found in the log, proven and read", async () => {
  const member = await Member.create(new MemoryDisk().mount(), {
    segmentBytes: 1e6,
    chunkBytes: 1e5,
    stepKeys: 3,
  });
  const source = localFileChunkReader(member.fs, FILES);
  const value = "x\n".repeat(150_000);
  await member.write(RAISE);
  await member.write(putMany([["k", value]]));
  expect(await findDamagedValues(source)).toEqual([]);
  const spares = new IntactValueFinder(member.fs, FILES, false);
  const name = { key: "k", modRevision: 2, valueLength: value.length, valueChecksum: crc32(value) };
  spares.getCachedOrStartSearch(name);
  await new Promise(setImmediate);
  expect(spares.getCachedOrStartSearch(name)).toHaveLength(value.length);
  await member.checkpoint();
  const proven = new Set<string>();
  expect(await findDamagedValues(source, proven)).toEqual([]);
  expect((await readFileAsFarAsPossible(source, segmentFileName(1, "values"))).length).toBe(value.length);
  await member.fs.writeFile(FIRST_VALUES, Buffer.from("cut"));
  expect([await findDamagedValues(source, proven), await findDamagedValues(source)]).toMatchObject([
    [],
    [{ key: "k" }],
  ]);
});

test("G12: values that are asked for together take one search, and a damaged one is no copy", async () => {
  const fs = (await filledDisk()).mount();
  await fs.writeFile(FIRST_VALUES, flip(1)(await read(fs, FIRST_VALUES)));
  const list = spyOn(fs, "listDirectory");
  expect(await copiesIn(new IntactValueFinder(fs, FILES, true))).toEqual(["none", ...VALUES.slice(1)]);
  expect(list).toHaveBeenCalledTimes(2);
  expect(await copiesIn(new IntactValueFinder(fs, FILES, false), ["b"])).toEqual(["none"]);
});

test("P15: the proof of a checkpoint ignores damage to a compacted value", async () => {
  const member = await Member.start((await filledDisk()).mount());
  const { fs, machine } = member;
  await member.write(putMany([["b", "new"]]));
  await member.write({ kind: "compact", revision: machine.revision, ...NO_IDS });
  while (machine.store.spaceReclaimer.reclaimStep(false) !== null);
  await member.checkpoint();
  const [inB, inC] = [70, 130];
  for (const at of [inB, inC]) await fs.writeFile(FIRST_VALUES, flip(at)(await read(fs, FIRST_VALUES)));
  expect(await findDamagedValues(localFileChunkReader(fs, FILES))).toMatchObject([{ key: "c" }]);
});
