/** Crashes, full disks and damage at checkpoints, collections and transfers. */
import { beforeAll, describe, expect, test } from "bun:test";
import { crc32 } from "node:zlib";
import { Random } from "../../../../src/base/random.ts";
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { FrozenStore } from "../../../../src/engine/kv/store/frozen-store.ts";
import { FULL_KEY_RANGE } from "../../../../src/engine/kv/store/revision-store.ts";
import { readBackupFile } from "../../../../src/backup/backup-file.ts";
import type { FileSystem } from "../../../../src/engine/storage/fs/file-system.ts";
import {
  openFileFromOffset,
  SEGMENT_CHUNK_BYTES,
  backingFileReaderOf,
} from "../../../../src/engine/storage/values/segment-reading.ts";
import { segmentFileName } from "../../../../src/engine/storage/server-files.ts";
import { copySegments } from "../../../../src/engine/storage/values/value-files.ts";
import {
  MemoryDisk,
  type FileFaultChooser,
  type FileOperation,
} from "../../../../src/sim/world/memory-file-system.ts";
import { scan } from "../../kv/scan.ts";
import { putMany } from "../../kv/command-arbitrary.ts";
import { applyAll, machineAfter } from "../../kv/machines.ts";
import { changesFrom, pairOf, type Pair } from "../../kv/stores.ts";
import { contents, refusal } from "../sample-log.ts";
import { FILES, Member, NO_IDS, RAISE, snapshotFiles, STATE_DIR, watchOpenFiles } from "../sample-member.ts";
import { longTest } from "../../../long-test.ts";

function writes(keys: string, value: string): Command {
  return putMany([...keys].map((key) => [key, `${key}${value}`.padEnd(60, ".")]));
}

function compaction(revision: number): Command {
  return { kind: "compact", revision, ...NO_IDS };
}

const DELETION: Command = {
  kind: "operation",
  operation: { kind: "delete", range: { start: "b", end: "d" }, wantsFormer: false },
  ...NO_IDS,
};

const LOG: readonly Command[] = [
  writes("abcdefghijklmn", "1"),
  writes("ab", "2"),
  RAISE,
  writes("aefz", "3"),
  DELETION,
  compaction(5),
  writes("ay", "4"),
  writes("xy", "5"),
  writes("aw", "6"),
];

/** Everything that can be read. */
function readable({ store, appliedIndex }: Pick<KvStateMachine, "store" | "appliedIndex">): string {
  const found: Pair[] = [];
  for (const at of [Math.max(1, store.compactedRevision), store.revision])
    scan(store, FULL_KEY_RANGE, at, (version) => found.push(pairOf(version)));
  const changes = changesFrom(store, store.compactedRevision).map(({ modRevision, key, value }) => [
    modRevision,
    key,
    value,
  ]);
  return JSON.stringify([appliedIndex, store.revision, found, changes], (_, value) =>
    typeof value === "bigint" ? `${value}` : value,
  );
}

/** By log index. */
const EXPECTED = Array.from({ length: LOG.length + 1 }, (_, index) => {
  const machine = new KvStateMachine();
  applyAll(machine, LOG.slice(0, index));
  return readable(machine);
});

async function writeUpTo(member: Member, index: number): Promise<void> {
  for (const command of LOG.slice(member.machine.appliedIndex, index)) await member.write(command);
  await member.tidy();
}

async function memberAt(index: number, fs: FileSystem = new MemoryDisk().mount()): Promise<Member> {
  const member = await Member.create(fs);
  await writeUpTo(member, index);
  await member.checkpoint();
  await member.settled();
  return member;
}

const leaders = new Map<number, Member>();
beforeAll(async () => {
  for (const index of [2, 4, 8, 9]) leaders.set(index, await memberAt(index));
});

function receive(member: Member, index: number): Promise<number> {
  return member.receive(leaders.get(index) as Member, 700);
}

const LIVES: Record<string, (member: Member) => Promise<void>> = {
  "format 4, the first checkpoint, and a collection": async (member) => {
    for (const index of [2, 3, 5, 7]) {
      await writeUpTo(member, index);
      await member.checkpoint();
    }
    expect(member.machine.store.segments.garbageCollectedBytes).toBeGreaterThan(0);
    expect(member.storage.snapshotFile?.hasKeys).toBe(false);
  },
  "transfers of format 4, of a checkpoint, and of what the next one adds": async (member) => {
    await receive(member, 2);
    await member.tidy();
    await receive(member, 8);
    await member.tidy();
    expect(await receive(member, 9)).toBeGreaterThan(0);
  },
};

/** Resolves to a new member whose operations the plan sees, numbered from 0, once it has started. */
async function planned(disk: MemoryDisk, plan: FileFaultChooser) {
  let first = Infinity;
  const fs = disk.mount((operation) =>
    operation.sequenceNumber < first
      ? null
      : plan({ ...operation, sequenceNumber: operation.sequenceNumber - first }),
  );
  const openFiles = watchOpenFiles(fs);
  const member = await Member.create(fs);
  first = fs.operationCount;
  return { member, openFiles };
}

/** Expects a start to find all that was acknowledged, and the member to go on from there without leaving anything behind. */
async function expectRecovery(disk: MemoryDisk, durableIndex: number): Promise<void> {
  const fs = disk.mount();
  const openFiles = watchOpenFiles(fs);
  const member = await Member.start(fs);
  expect(member.machine.appliedIndex).toBeGreaterThanOrEqual(durableIndex);
  expect(readable(member.machine)).toBe(EXPECTED[member.machine.appliedIndex] ?? "");
  await writeUpTo(member, LOG.length);
  await expectCleanEnd(member, openFiles);
  disk.crash();
  expect(readable((await Member.start(disk.mount())).machine)).toBe(EXPECTED[LOG.length] ?? "");
}

async function expectCleanEnd(member: Member, openFiles: readonly string[]): Promise<void> {
  await member.checkpoint();
  await member.settled();
  await member.storage.close();
  const { found, named } = await snapshotFiles(member.fs);
  expect([found, openFiles]).toEqual([named, []]);
}

describe.each(Object.entries(LIVES))("%s", (_, life) => {
  const operations: FileOperation[] = [];
  beforeAll(async () => {
    const { member } = await planned(new MemoryDisk(), (operation) => (operations.push(operation), null));
    await life(member);
  });

  longTest.each([
    ["none", 0],
    ["half", 0.5],
    ["all", 1],
  ])(
    "P1, S1: a power loss after each operation, which keeps %s of the unsynced writes",
    async (_kept, share) => {
      for (const { sequenceNumber, name } of operations) {
        if (/^read\.|close$|^openRead$/.test(name)) continue;
        const [disk, random] = [new MemoryDisk(), new Random(sequenceNumber)];
        const { member } = await planned(disk, (each) =>
          each.sequenceNumber === sequenceNumber ? { kind: "die", when: "after" } : null,
        );
        await life(member).catch((error: unknown) => expect(error).toMatchObject({ code: "io" }));
        disk.crash(() => random.chance(share));
        await expectRecovery(disk, member.durableIndex);
      }
    },
  );

  longTest("P7: each operation finds the disk full once, or no free descriptor", async () => {
    for (const { sequenceNumber, name } of operations) {
      if (!["append.append", "writeFile", "rename", "openAppend", "openRead"].includes(name)) continue;
      const message = "ENOSPC: full";
      const fault =
        name === "append.append"
          ? ({ kind: "short", bytes: 7, message } as const)
          : ({ kind: "refuse", message } as const);
      const disk = new MemoryDisk();
      const { member, openFiles } = await planned(disk, (each) =>
        each.sequenceNumber === sequenceNumber ? fault : null,
      );
      await life(member);
      expect(readable(member.machine)).toBe(EXPECTED[member.durableIndex] ?? "");
      await expectCleanEnd(member, openFiles);
      disk.crash();
      expect(readable((await Member.start(disk.mount())).machine)).toBe(EXPECTED[member.durableIndex] ?? "");
    }
  });
});

function flipped(bytes: Uint8Array, at: number): Uint8Array {
  return Uint8Array.from(bytes, (byte, place) => (place === at ? byte ^ 4 : byte));
}

const DAMAGE: Record<string, (bytes: Uint8Array) => Uint8Array | null> = {
  "a wrong first byte": (bytes) => flipped(bytes, 0),
  "a wrong byte in the middle": (bytes) => flipped(bytes, bytes.length >> 1),
  "a wrong last byte": (bytes) => flipped(bytes, bytes.length - 1),
  "a lost end": (bytes) => bytes.subarray(0, -1),
  "no content": () => new Uint8Array(),
  "only zeros": (bytes) => new Uint8Array(bytes.length),
  "a deletion": () => null,
};

function damageOf({ machine }: Member): readonly string[] {
  return machine.store.segments.all().flatMap(({ damage }) => damage?.why ?? []);
}

describe.each(Object.entries(DAMAGE))("%s", (_, damage) => {
  /** Calls `check` for each file with content, after damaging it under a running member. */
  async function forEachFile(
    pattern: RegExp,
    check: (member: Member, path: string, disk: MemoryDisk) => Promise<void>,
  ): Promise<void> {
    const names = (await snapshotFiles((leaders.get(9) as Member).fs)).named.filter((name) =>
      pattern.test(name),
    );
    expect(names.length).toBeGreaterThan(1);
    for (const name of names) {
      const [disk, path] = [new MemoryDisk(), `${FILES.directory}/${name}`];
      const member = await memberAt(9, disk.mount());
      const bytes = (await member.fs.readFile(path)) ?? new Uint8Array();
      if (bytes.length === 0) continue;
      const damaged = damage(bytes);
      await (damaged === null ? member.fs.removeFile(path) : member.fs.writeFile(path, damaged));
      await check(member, path, disk);
    }
  }

  test("P4: a start refuses it in a checkpoint or its keys, names that file, and changes nothing", () =>
    forEachFile(/(?<!\.values)$/, async (_member, path, disk) => {
      disk.killAllProcesses();
      const fs = disk.mount();
      const [openFiles, before] = [watchOpenFiles(fs), await contents(fs, STATE_DIR)];
      expect((await refusal(Member.start(fs))).message).toContain(path);
      expect([await contents(fs, STATE_DIR), openFiles]).toEqual([before, []]);
    }));

  test("G6: a start marks the segment of a damaged values file", () =>
    forEachFile(/\.values$/, async (_member, path, disk) => {
      disk.killAllProcesses();
      expect(damageOf(await Member.start(disk.mount()))).toEqual([expect.stringContaining(path)]);
    }));

  longTest("P4: the scrubber finds it in any segment, and no follower or backup gets it", () =>
    forEachFile(/^segment/, async (member, path) => {
      const error = { code: "corruption", message: expect.stringContaining(path) };
      while (!(await member.storage.scrubNextChunk()));
      expect(damageOf(member)).toEqual([expect.stringContaining(path)]);
      const follower = await Member.create(new MemoryDisk().mount());
      for (const work of [() => member.backup(), () => follower.receive(member, 50)]) {
        expect(await refusal(work())).toMatchObject(error);
      }
      expect((await snapshotFiles(follower.fs)).found).toEqual([]);
    }),
  );

  test("B1: a backup with it is refused", async () => {
    const fs = new MemoryDisk().mount();
    const openFiles = watchOpenFiles(fs);
    const damaged = damage(await (leaders.get(9) as Member).backup());
    if (damaged !== null) await fs.writeFile("/backup", damaged);
    expect((await refusal(readBackupFile(fs, "/backup"))).message).toContain("/backup");
    expect(openFiles).toEqual([]);
  });
});

test("P4: a value that is damaged on disk is never served or collected, and the member learns of it", async () => {
  const disk = new MemoryDisk();
  await memberAt(4, disk.mount());
  disk.killAllProcesses();
  const member = await Member.start(disk.mount());
  const path = `${FILES.directory}/${(await snapshotFiles(member.fs)).named.find((name) => name.endsWith(".values"))}`;
  const bytes = Buffer.from((await member.fs.readFile(path)) ?? []);
  await member.fs.writeFile(path, flipped(bytes, bytes.indexOf("d1.")));
  expect(() => member.machine.get("d")).toThrow(path);
  expect(member.machine.get("c")).toStartWith("c1.");
  expect((await refusal(writeUpTo(member, 6))).message).toContain(path);
  expect(damageOf(member)).toEqual([expect.stringContaining(path)]);
});

longTest("S3: a transfer with any wrong byte is refused, and leaves no file and nothing open", async () => {
  const leader = leaders.get(4) as Member;
  const fs = new MemoryDisk().mount();
  const openFiles = watchOpenFiles(fs);
  const member = await Member.create(fs);
  for (let at = 0; at < (leader.storage.snapshotInfo?.totalBytes ?? 0); at += 13) {
    await refusal(member.receive(leader, 700, (piece, offset) => flipped(piece, at - offset)));
    expect([(await snapshotFiles(fs)).found, openFiles]).toEqual([[], [`${FILES.directory}/synced-end`]]);
  }
  await receive(member, 4);
  expect(readable(member.machine)).toBe(EXPECTED[4] ?? "");
});

test("S4: a store that a transfer has replaced writes no more chunks", async () => {
  const fs = new MemoryDisk().mount();
  const openFiles = watchOpenFiles(fs);
  const member = await memberAt(1, fs);
  for (const command of LOG.slice(1, 4)) await member.write(command);
  await receive(member, 9);
  await expectCleanEnd(member, openFiles);
});

test("S4: a snapshot that is being sent stays whole while its segments are collected, and they go afterwards", async () => {
  const member = await memberAt(4);
  const expected = await member.backup();
  const source = await member.storage.openSnapshot();
  await writeUpTo(member, 9);
  await member.checkpoint();
  await member.settled();
  const held = await snapshotFiles(member.fs);
  expect(held.found.length).toBeGreaterThan(held.named.length);
  expect(await source?.read(0, expected.length)).toEqual(expected);
  await source?.close();
  expect((await snapshotFiles(member.fs)).found).toEqual(held.named);
});

test("G5: the segment with the compacted revision is collected, and a restart at any step finds its changes", async () => {
  const range = { start: "c", end: null };
  const log: readonly Command[] = [
    RAISE,
    writes("abcdefghijklmnopqrstuvwxyz", "1"),
    { kind: "operation", operation: { kind: "delete", range, wantsFormer: false }, ...NO_IDS },
    writes("a", "2"),
    compaction(3),
  ];
  const later = writes("bc", "3");
  const expected = new KvStateMachine();
  applyAll(expected, [...log, later]);
  const tuning = { segmentBytes: 8000, chunkBytes: 150, stepKeys: 3 };
  for (let steps = 0, isDone = false; !isDone; steps++) {
    const disk = new MemoryDisk();
    const member = await Member.create(disk.mount(), tuning);
    for (const command of log) await member.write(command);
    await member.tidy(steps);
    await member.write(later);
    await member.checkpoint();
    isDone = member.machine.store.spaceReclaimer.reclaimStep(true) === null;
    await member.storage.close();
    const restarted = await Member.start(disk.mount(), tuning);
    await restarted.tidy();
    expect(readable(restarted.machine)).toBe(readable(expected));
    const { segments } = restarted.machine.store;
    expect(segments.totalBytes).toBe(segments.liveBytes);
  }
});

test("G5: a checkpoint that could not be opened for a transfer does not keep its segments", async () => {
  let isRefused = false;
  const fs = new MemoryDisk().mount(({ name }) =>
    isRefused && name === "openRead" ? { kind: "refuse", message: "EIO: failed" } : null,
  );
  const member = await memberAt(4, fs);
  const { named: before } = await snapshotFiles(fs);
  isRefused = true;
  await expect(member.storage.openSnapshot()).rejects.toThrow("EIO");
  isRefused = false;
  await writeUpTo(member, LOG.length);
  await member.checkpoint();
  await member.settled();
  const { found, named } = await snapshotFiles(fs);
  expect(before.filter((name) => name.startsWith("segment-") && !named.includes(name))).not.toEqual([]);
  expect(found).toEqual(named);
});

test("G6: a value that is cut short is reported with the place where its file ends", async () => {
  const fs = new MemoryDisk().mount();
  await fs.writeFile("/values", Buffer.alloc(100));
  const file = backingFileReaderOf({ ...(await openFileFromOffset(fs, "/values", 0)), startOffset: 20 });
  expect(() => file.readInto(Buffer.alloc(50), 0, 50, 70)).toThrow(/byte 100\b.*cut short/);
});

test("a segment that takes several pieces is copied exactly", async () => {
  const fs = new MemoryDisk().mount();
  const value = "0123456".repeat(SEGMENT_CHUNK_BYTES / 4);
  const { segments } = new FrozenStore(machineAfter([putMany([["a", value]])]).store, "segments");
  await fs.makeDirectory("/copy");
  expect(await copySegments(fs, "/copy", segments ?? [])).toEqual([1]);
  const copy = (await fs.readFile(`/copy/${segmentFileName(1, "values")}`)) ?? new Uint8Array();
  expect({ size: copy.length, checksum: crc32(copy) }).toEqual({
    size: value.length,
    checksum: crc32(value),
  });
});
