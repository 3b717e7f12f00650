/** Rebuilds from the files of other members (P14). All members have the same id here, which a donor's files need not have. */
import { expect, test } from "bun:test";
import type { Entry } from "../../../../src/engine/raft/entry.ts";
import type { FileSystem } from "../../../../src/engine/storage/fs/file-system.ts";
import { RECORD_TERMINATOR, LogRecordEncoder } from "../../../../src/engine/storage/log/log-record.ts";
import {
  repairStateFileBitFlip,
  findDamage,
  markDamaged,
} from "../../../../src/engine/storage/rebuild/damage.ts";
import { countRebuilds, saveDamagedCopy } from "../../../../src/engine/storage/rebuild/damaged-files.ts";
import { localFileChunkReader } from "../../../../src/engine/storage/rebuild/file-source.ts";
import { rebuildFiles } from "../../../../src/engine/storage/rebuild/rebuild.ts";
import { readRecoverableState } from "../../../../src/engine/storage/rebuild/recoverable-state.ts";
import { END_MARK_FILE, segmentFileName } from "../../../../src/engine/storage/server-files.ts";
import { openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { putMany } from "../../kv/command-arbitrary.ts";
import {
  cutAt,
  DIRECTORY,
  ENTRIES,
  FIRST,
  flip,
  LAST,
  MIDDLE,
  OPTIONS,
  read,
  recordStart,
  server,
  serverWith,
  SNAPSHOT,
  STATE,
} from "../recovery/damaged-server.ts";
import {
  append,
  compact,
  contents,
  group,
  killedServer,
  noop,
  puts,
  readServer,
  term,
  IDENTITY,
} from "../sample-log.ts";
import { prepareSnapshot } from "../sample-snapshot.ts";
import { FILES, Member, RAISE, STATE_DIR } from "../sample-member.ts";
import { readEndMark } from "../../../../src/engine/storage/log/end-mark.ts";
import { listSetAsideDirectories } from "../../../../src/engine/storage/rebuild/set-aside.ts";
import { snapshotRepairCandidates } from "../../../../src/engine/storage/rebuild/snapshot-copy.ts";
import { encodeTextRecord } from "../../../../src/engine/storage/text-record.ts";
import { longTest } from "../../../long-test.ts";

async function rebuild(fs: FileSystem, ...others: readonly FileSystem[]): Promise<boolean> {
  const sources = others.map((other) => localFileChunkReader(other, FILES));
  return rebuildFiles(fs, FILES, await readRecoverableState(fs, FILES, 1), sources);
}

async function expectWhole(fs: FileSystem): Promise<void> {
  const { hardState, snapshot, log } = await readServer(fs, STATE_DIR, OPTIONS);
  expect([hardState, log.entries]).toEqual([term(2), ENTRIES.slice(snapshot?.info.position.index)]);
}

async function expectWaits(fs: FileSystem, ...others: readonly FileSystem[]): Promise<void> {
  const before = await contents(fs, STATE_DIR);
  expect(await rebuild(fs, ...others)).toBe(false);
  expect(await contents(fs, STATE_DIR)).toEqual(before);
}

const withLog = (entries: readonly Entry[]): Promise<FileSystem> =>
  killedServer([group(term(2), append(...entries))]);
const garble = (record: number) => (bytes: Buffer) =>
  bytes.fill("?", recordStart(bytes, record) + 9, recordStart(bytes, record) + 19);

longTest("a flipped bit anywhere in the log or the snapshot loses nothing", async () => {
  const donor = await server();
  for (const path of [FIRST, MIDDLE, LAST, SNAPSHOT]) {
    const size = (await read(donor, path)).findLastIndex((byte) => byte !== 0) + 1;
    for (let at = size - 1; at >= 0; at -= 29) {
      const fs = await serverWith(path, flip(at, 1 << (at % 8)));
      expect([(await findDamage(fs, FILES, 1))?.path, at, await rebuild(fs, donor)]).toEqual([
        path,
        at,
        true,
      ]);
      await expectWhole(fs);
    }
  }
});

test("damage in entries that the snapshot covers needs no other member", async () => {
  const fs = await serverWith(FIRST, garble(3));
  expect(await rebuild(fs)).toBe(true);
  await expectWhole(fs);
});

test("a flipped bit in the last entry needs no other member if the snapshot covers it", async () => {
  const fs = await server();
  const { storage } = await openServerStorage(fs, STATE_DIR, 1, OPTIONS);
  await prepareSnapshot(storage, { index: 10, term: 2 }, ENTRIES);
  await storage.persist(group(null, compact(10, 2, 7)));
  await storage.close();
  const bytes = await read(fs, LAST);
  await fs.writeFile(LAST, flip(recordStart(bytes, 3) + 20)(bytes));
  expect(await rebuild(fs)).toBe(true);
  await expectWhole(fs);
});

test("a flipped bit in the last entry is mended with a snapshot of a member that has dropped the entry", async () => {
  const donor = await server();
  const { storage } = await openServerStorage(donor, STATE_DIR, 1, OPTIONS);
  await prepareSnapshot(storage, { index: 10, term: 2 }, ENTRIES);
  await storage.persist(group(null, compact(10, 2, 10)));
  await storage.close();
  const fs = await serverWith(LAST, (bytes) => flip(recordStart(bytes, 3) + 20)(bytes));
  await expectWaits(fs);
  expect(await rebuild(fs, donor)).toBe(true);
  await expectWhole(fs);
});

test("two members with different damaged entries rebuild each other, and not from one that is behind", async () => {
  const [a, b] = [await serverWith(MIDDLE, garble(3)), await serverWith(LAST, garble(2))];
  const behind = await withLog(ENTRIES.slice(0, 5));
  await expectWaits(a, behind);
  expect([await rebuild(a, behind, b), await rebuild(b, behind, a)]).toEqual([true, true]);
  await expectWhole(a);
  await expectWhole(b);
});

test("D5: a member that was rolled back, and has reused the indexes and terms, supplies nothing", async () => {
  const reused = await withLog([...ENTRIES.slice(0, 7), ...puts(8, 3, 2, 61)]);
  const fs = await serverWith(LAST, garble(2));
  await expectWaits(fs, reused);
  expect(await rebuild(fs, reused, await server())).toBe(true);
  await expectWhole(fs);
});

/** Puts entries that the log no longer has in place of a record, as a misdirected write does. */
const misdirect = (record: number, stray: readonly Entry[]) => (bytes: Buffer) => {
  const records = new LogRecordEncoder();
  for (const entry of stray) records.add({ entry, wereEarlierRecordsSynced: true });
  const start = recordStart(bytes, record);
  return Buffer.concat([
    bytes.subarray(0, start),
    Buffer.of(RECORD_TERMINATOR),
    records.bytes,
    bytes.subarray(start + 20),
  ]);
};

test.each([
  ["has the first index of a later file", FIRST, misdirect(1, puts(8, 1, 1))],
  ["has an index within a later file", MIDDLE, misdirect(1, puts(9, 1, 1))],
  ["hides an entry of its file", LAST, misdirect(1, puts(8, 2, 1))],
  ["follows a later term", LAST, misdirect(2, puts(9, 1, 1))],
  ["has a later term than the next file", FIRST, misdirect(4, puts(4, 1, 2))],
])("a stray entry stays out of the log if it %s", async (_, path, change) => {
  const fs = await serverWith(path, change);
  expect(await rebuild(fs, await server())).toBe(true);
  await expectWhole(fs);
});

test("a stray entry in the file of another member does not fill a gap", async () => {
  const fs = await serverWith(LAST, garble(2));
  await expectWaits(fs, await serverWith(LAST, misdirect(2, puts(9, 1, 1))));
});

test("an entry of another leader does not fill a gap", async () => {
  const fs = await serverWith(LAST, garble(1));
  await expectWaits(fs, await withLog([...ENTRIES.slice(0, 7), ...puts(8, 3, 1, 60)]));
});

test("a member that has lost the end of its log is rebuilt only if its mark says where the log ended", async () => {
  for (const change of [garble(3), cutAt(20), () => null]) {
    const [marked, unmarked] = [await serverWith(LAST, change), await serverWith(LAST, change)];
    await unmarked.removeFile(`${DIRECTORY}/${END_MARK_FILE}`);
    await expectWaits(unmarked, await server());
    await expectWaits(marked, await server(9));
    expect(await rebuild(marked, await server())).toBe(true);
    await expectWhole(marked);
  }
});

test("a snapshot that does not reach the log is not used", async () => {
  const fs = await serverWith(SNAPSHOT, () => null);
  await fs.removeFile(FIRST);
  await expectWaits(fs, await withLog([noop(1, 1)]));
  expect(await rebuild(fs, await withLog(ENTRIES.slice(0, 4)))).toBe(true);
  await expectWhole(fs);
});

test("a flipped bit in the state file is corrected, and other damage there is not", async () => {
  const intact = await read(await server(), STATE);
  const fs = await serverWith(STATE, flip(intact.indexOf("4"), 8));
  expect([await repairStateFileBitFlip(fs, FILES), await read(fs, STATE)]).toEqual([true, intact]);
  const lost = await serverWith(STATE, cutAt(30));
  expect(await repairStateFileBitFlip(lost, FILES)).toBe(false);
  await expectWaits(lost, await server());
});

const KEYS = [..."abcdefghijkl"];
const KEYS_FILE = `${DIRECTORY}/${segmentFileName(1, "keys")}`;

/** Returns the disk of a killed member that took a checkpoint after so many of its writes. */
async function diskWith(
  checkpointAfter: number,
  path: string,
  change: (bytes: Buffer) => Buffer,
): Promise<MemoryDisk> {
  const disk = new MemoryDisk();
  const member = await Member.create(disk.mount());
  await member.write(RAISE);
  for (const [at, key] of KEYS.entries()) {
    await member.write(putMany([[key, key.repeat(60)]]));
    if (at + 1 === checkpointAfter) await member.checkpoint();
  }
  await member.fs.writeFile(path, change(await read(member.fs, path)));
  await member.fs.syncFile(path);
  disk.killAllProcesses();
  return disk;
}

async function expectAllKeys(fs: FileSystem): Promise<void> {
  const { machine } = await Member.start(fs);
  expect(KEYS.map((key) => machine.get(key))).toEqual(KEYS.map((key) => key.repeat(60)));
}

test("two copies of a keys file that are damaged in different records give an intact one", async () => {
  const fs = (await diskWith(12, KEYS_FILE, flip(1))).mount();
  await expectWaits(fs, (await diskWith(12, KEYS_FILE, flip(1))).mount());
  expect(await rebuild(fs, (await diskWith(12, KEYS_FILE, flip(30))).mount())).toBe(true);
  await expectAllKeys(fs);
});

const checkpointOf = (writes: number): string => `${DIRECTORY}/snapshot-${writes + 1}.jsonl`;
const zero = (at: number) => (bytes: Buffer) => bytes.fill(0, at, at + 10);

test("two copies of a checkpoint that are damaged in different lines give an intact one", async () => {
  const fs = (await diskWith(12, checkpointOf(12), zero(20))).mount();
  await expectWaits(fs, (await diskWith(12, checkpointOf(12), zero(40))).mount());
  const other = await diskWith(12, checkpointOf(12), (bytes) => bytes.subarray(0, -30));
  expect(await rebuild(fs, other.mount())).toBe(true);
  await expectAllKeys(fs);
});

longTest(
  "a flipped bit anywhere in a checkpoint is not guessed: the member waits for an intact one",
  async () => {
    const intact = (await diskWith(12, checkpointOf(12), (bytes) => bytes)).mount();
    const other = (await diskWith(8, checkpointOf(8), zero(20))).mount();
    const { length } = await read((await diskWith(12, checkpointOf(12), zero(20))).mount(), checkpointOf(12));
    for (let at = length - 1; at >= 0; at -= 17) {
      const fs = (await diskWith(12, checkpointOf(12), flip(at, 1 << (at % 8)))).mount();
      await expectWaits(fs, other);
      expect([at, await rebuild(fs, other, intact)]).toEqual([at, true]);
      await expectAllKeys(fs);
    }
  },
);

test("a damaged value without another copy does not hold up a rebuild, and its file stays", async () => {
  const path = `${DIRECTORY}/${segmentFileName(1, "values")}`;
  const fs = (await diskWith(12, path, flip(1))).mount();
  const values = await read(fs, path);
  await fs.writeFile(KEYS_FILE, flip(1)(await read(fs, KEYS_FILE)));
  expect(await rebuild(fs, (await diskWith(12, path, flip(1))).mount())).toBe(true);
  expect([await findDamage(fs, FILES, 1), await read(fs, path)]).toEqual([null, values]);
});

test("G11: a member that has ended for a damaged value takes a state without it, if another member has one", async () => {
  const path = `${DIRECTORY}/${segmentFileName(1, "values")}`;
  const fs = (await diskWith(4, path, flip(1))).mount();
  await markDamaged(fs, FILES);
  await expectWaits(fs);
  expect(await rebuild(fs, (await diskWith(4, path, flip(1))).mount())).toBe(true);
  expect(await findDamage(fs, FILES, 1)).not.toBeNull();
  // Its segments have none of the values, as after a compaction.
  const other = await Member.create(new MemoryDisk().mount());
  await other.write(RAISE);
  for (const key of KEYS) await other.write(putMany([[key, "later"]]));
  await other.checkpoint();
  expect(await rebuild(fs, other.fs)).toBe(true);
  expect(await findDamage(fs, FILES, 1)).toBeNull();
});

longTest.each([4, 12])(
  "a power loss at any step of a rebuild from a checkpoint after %d writes loses nothing",
  async (writes) => {
    const donor = (await diskWith(writes, KEYS_FILE, (bytes) => bytes)).mount();
    for (let step = 0, isDone = false; !isDone; step++) {
      const disk = await diskWith(8, `${DIRECTORY}/snapshot-9.jsonl`, flip(300));
      let count = 0;
      const dying = disk.mount(() => (count++ === step ? { kind: "die", when: "after" } : null));
      isDone = await rebuild(dying, donor).catch(() => false);
      disk.crash(() => step % 2 === 0);
      const fs = disk.mount();
      if ((await findDamage(fs, FILES, 1)) !== null)
        expect([step, await rebuild(fs, donor)]).toEqual([step, true]);
      await expectAllKeys(fs);
    }
  },
);

test("the damaged files of the last three rebuilds are kept, and all are counted", async () => {
  const fs = await server();
  for (let count = 0; count < 11; count++)
    await saveDamagedCopy(fs, FILES, { name: "x", bytes: Buffer.of(count) });
  const kept = (await fs.listDirectory(DIRECTORY))?.filter((name) => name.startsWith("damaged-"));
  expect([await countRebuilds(fs, FILES), kept]).toEqual([
    11,
    ["damaged-10-x", "damaged-11-x", "damaged-9-x"],
  ]);
});

/** Resolves to a member in term 4 that has only a snapshot of these entries. */
async function withSnapshotOf(entries: readonly Entry[]): Promise<FileSystem> {
  const fs = await killedServer([group(term(4), append(...entries))]);
  const { storage } = await openServerStorage(fs, STATE_DIR, 1);
  const position = { index: entries.length, term: entries.at(-1)?.term ?? 0 };
  await prepareSnapshot(storage, position, entries);
  await storage.persist(group(null, compact(position.index, position.term)));
  await storage.close();
  return fs;
}

test.each([
  ["ends a term of the log", ENTRIES.slice(0, 7), [8, 9, 10], 10],
  ["contradicts the log", [...ENTRIES.slice(0, 7), noop(8, 3)], [], 8],
  ["is beyond the log", [...ENTRIES, noop(11, 3)], [], 11],
])(
  "a snapshot that %s brings its donor's term, moves the mark, and sets the files aside",
  async (_, entries, kept, index) => {
    for (const fs of [await serverWith(SNAPSHOT, cutAt(0)), await serverWith(MIDDLE, garble(3))]) {
      expect(await rebuild(fs, await withSnapshotOf(entries))).toBe(true);
      expect(await readEndMark(fs, DIRECTORY, IDENTITY.clusterId)).toMatchObject({ index });
      expect(await listSetAsideDirectories(fs, FILES)).toHaveLength(1);
      const { hardState, log } = await readServer(fs, STATE_DIR);
      expect([hardState, log.entries.map((entry) => entry.index)]).toEqual([term(4), kept]);
    }
  },
);

test("E1: a rebuild keeps the vote, and is durable when it ends", async () => {
  const disk = new MemoryDisk();
  const fs = await killedServer([group(term(2, 0), append(...ENTRIES))], {}, disk);
  await fs.writeFile(FIRST, garble(7)(await read(fs, FIRST)));
  await fs.syncFile(FIRST);
  // Nothing tells whether entry 7 was the one of this snapshot.
  await expectWaits(fs, await withSnapshotOf(ENTRIES.slice(0, 7)));
  expect(await rebuild(fs, await server())).toBe(true);
  expect(await listSetAsideDirectories(fs, FILES)).toEqual([]);
  expect(await readServer(disk.copyDurableState().mount(), STATE_DIR)).toMatchObject({
    hardState: term(2, 0),
    log: { entries: ENTRIES },
  });
});

test("of a log that changes between two reads, only the common part is used", async () => {
  for (const [changed, isRebuilt] of [
    [1, false],
    [3, true],
  ] as const) {
    const fs = await serverWith(LAST, garble(2));
    const versions = [await server(), await serverWith(LAST, garble(changed))].map((each) =>
      localFileChunkReader(each, FILES),
    );
    let reads = 0;
    const source = async (name: string, offset: number) =>
      (await versions[LAST.endsWith(name) ? reads++ : 0]?.(name, offset)) ?? Buffer.of();
    expect(await rebuildFiles(fs, FILES, await readRecoverableState(fs, FILES, 1), [source])).toBe(isRebuilt);
  }
});

test("a rebuild that lacks a segment or disk space leaves no file behind", async () => {
  const disk = await diskWith(2, `${DIRECTORY}/snapshot-3.jsonl`, flip(300));
  await expectWaits(
    disk.mount(),
    (await diskWith(12, `${DIRECTORY}/${segmentFileName(2, "values")}`, flip(1))).mount(),
  );
  const before = await contents(disk.mount(), STATE_DIR);
  disk.capacityBytes = disk.usedBytes + 10;
  await expect(
    rebuild(disk.mount(), (await diskWith(12, KEYS_FILE, (bytes) => bytes)).mount()),
  ).rejects.toMatchObject({ code: "diskFull" });
  expect(await contents(disk.mount(), STATE_DIR)).toEqual(before);
});

test("three copies of a snapshot with one intact line each give an intact one", () => {
  const lines = ["1", "2", "3"].map((text) => encodeTextRecord(text));
  const withOnly = (kept: number): Buffer =>
    Buffer.concat(lines.map((line, at) => (at === kept ? line : Buffer.alloc(line.length))));
  expect([...snapshotRepairCandidates(withOnly(0), [withOnly(1), withOnly(2)])].at(-1)).toEqual(
    Buffer.concat(lines),
  );
});

test("P17: a member that is killed in a rebuild keeps its mark as long as its log", async () => {
  const donor = await withSnapshotOf([...ENTRIES.slice(0, 7), noop(8, 3)]);
  const disk = new MemoryDisk();
  const fs = await killedServer([group(term(2), append(...ENTRIES))], {}, disk);
  await fs.writeFile(FIRST, garble(3)(await read(fs, FIRST)));
  const dying = disk.mount(({ renameDestination }) =>
    renameDestination === STATE ? { kind: "die", when: "before" } : null,
  );
  await expect(rebuild(dying, donor)).rejects.toThrow();
  expect(await readEndMark(fs, DIRECTORY, IDENTITY.clusterId)).toMatchObject({ index: 10 });
});

test("a member with a damaged state file supplies another one by the copy of it, but is not rebuilt itself", async () => {
  const donor = await serverWith(STATE, cutAt(9));
  await expectWaits(donor, await server());
  expect(await rebuild(await serverWith(MIDDLE, garble(3)), donor)).toBe(true);
});

test("a member without a snapshot replaces a damaged one by its log", async () => {
  const fs = await serverWith(SNAPSHOT, cutAt(9));
  expect(await rebuild(fs, await withLog(ENTRIES))).toBe(true);
  await expectWhole(fs);
});
