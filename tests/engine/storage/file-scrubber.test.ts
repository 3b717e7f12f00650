import { expect, test } from "bun:test";
import { requireDefined } from "../../../src/base/assert.ts";
import { AuthState } from "../../../src/engine/kv/auth/auth-state.ts";
import type { FileScrubber } from "../../../src/engine/storage/file-scrubber.ts";
import { DiskReserve } from "../../../src/engine/storage/fs/reserve.ts";
import { stripLogPadding } from "../../../src/engine/storage/log/log-file.ts";
import { countRebuilds } from "../../../src/engine/storage/rebuild/damaged-files.ts";
import { openServerStorage } from "../../../src/engine/storage/server-storage.ts";
import { saveUsers, repairableUsersFile, usersPath } from "../../../src/engine/storage/users-file.ts";
import { MemoryDisk } from "../../../src/sim/world/memory-file-system.ts";
import { put } from "../node/node-cluster.ts";
import { longTest } from "../../long-test.ts";
import { IDENTITY } from "./sample-log.ts";
import { FILES, Member, RAISE, STATE_DIR } from "./sample-member.ts";

const LOG = `${FILES.directory}/log-0000000000000003.bin`;
const CHECKPOINT = `${FILES.directory}/snapshot-2.jsonl`;
const HINT = `${FILES.directory}/commit-hint`;
const USERS = usersPath(STATE_DIR, IDENTITY.serverId);
const ALL_ENTRIES = { through: 4, maxEntries: 10, maxBytes: 1000 };

/** Has a checkpoint at entry 2, and entries 3 and 4 in its log. */
async function sample() {
  const disk = new MemoryDisk();
  const member = await Member.create(disk.mount());
  for (const command of [RAISE, put("a", "1")]) await member.write(command);
  await member.checkpoint();
  for (const key of ["b", "c"]) await member.write(put(key, "2"));
  await member.storage.saveCommitIndex({ index: 4, term: 1 }, false);
  const scrubber = requireDefined(member.storage.fileScrubber, "real storage has one");
  const save = (): Promise<void> => saveUsers(member.fs, STATE_DIR, IDENTITY, new AuthState());
  await save();
  scrubber.addFileRepairableFromMemory(repairableUsersFile(member.fs, USERS, save));
  const found: string[] = [];
  scrubber.onDamage = ({ path }) => void found.push(path);
  return { disk, member, scrubber, found };
}

async function contentOf({ fs }: Member, path: string): Promise<Uint8Array> {
  return requireDefined(await fs.readFile(path), `${path} exists`).slice();
}

async function flip(member: Member, path: string, at: number): Promise<void> {
  const bytes = await contentOf(member, path);
  await member.fs.writeFile(path, bytes.with(at, (bytes.at(at) ?? 0) ^ (1 << (at % 8))));
}

async function pass(scrubber: FileScrubber): Promise<void> {
  while (!(await scrubber.checkNextChunk()));
}

longTest.each([4096, 1024 * 1024])(
  "2 MiB of log with values of %d bytes are checked in 16 steps",
  async (bytes) => {
    const { member, scrubber } = await sample();
    for (let size = 0; size < 2 * 1024 * 1024; size += bytes) await member.write(put("a", "x".repeat(bytes)));
    await member.write(put("a", "last"));
    let pauses = 0;
    while (!(await scrubber.checkNextChunk())) pauses += 1;
    expect(pauses).toBe(16);
  },
);

test("intact files are left alone", async () => {
  const { scrubber, found } = await sample();
  await pass(scrubber);
  expect([found, scrubber.hasDamage]).toEqual([[], false]);
});

longTest.each([FILES.stateFile, CHECKPOINT, LOG])(
  "P13: a flipped bit anywhere in %s is reported once, and a checkpoint replaces the file",
  async (path) => {
    const { length } = stripLogPadding(await contentOf((await sample()).member, path));
    for (let at = length - 1; at >= 0; at -= 7) {
      const { disk, member, scrubber, found } = await sample();
      await flip(member, path, at);
      await pass(scrubber);
      await pass(scrubber);
      expect([found, scrubber.takeRepairedFiles()]).toEqual([[path], []]);
      expect(scrubber.compactionIndexForRepair(4)).toBe(path === LOG ? 4 : 0);
      await member.checkpoint();
      expect(scrubber.takeRepairedFiles()).toMatchObject([{ path }]);
      disk.killAllProcesses();
      expect((await Member.start(disk.mount())).machine.get("c")).toBe("2");
    }
  },
);

test.each([HINT, USERS])("P13: %s is rewritten at once", async (path) => {
  const { member, scrubber } = await sample();
  const intact = await contentOf(member, path);
  await flip(member, path, 20);
  await pass(scrubber);
  expect(scrubber.takeRepairedFiles()).toMatchObject([{ path }]);
  expect(await contentOf(member, path)).toEqual(intact);
});

test("copies of the last three damaged files are kept, and count as no rebuilds", async () => {
  const { member, scrubber } = await sample();
  for (let at = 20; at < 24; at++) {
    await flip(member, HINT, at);
    await pass(scrubber);
  }
  const names = (await member.fs.listDirectory(FILES.directory)) ?? [];
  const copies = names.filter((name) => name.startsWith("damaged"));
  expect(copies).toEqual([2, 3, 4].map((number) => `damaged-running-${number}-commit-hint`));
  await flip(member, HINT, 23);
  expect(await contentOf(member, `${FILES.directory}/${copies[2]}`)).toEqual(await contentOf(member, HINT));
  expect(await countRebuilds(member.fs, FILES)).toBe(0);
});

test("I8: the copy of a damaged file takes nothing from the reserve", async () => {
  const { disk, member } = await sample();
  await member.storage.close();
  const reserve = new DiskReserve(member.fs, FILES.directory, async () => disk.freeBytes, 400);
  await reserve.resize(() => 10_000);
  const { storage } = await openServerStorage(member.fs, STATE_DIR, IDENTITY.serverId, { reserve });
  const scrubber = requireDefined(storage.fileScrubber, "real storage has one");
  await flip(member, CHECKPOINT, 30);
  disk.capacityBytes = disk.usedBytes;
  await pass(scrubber);
  expect([scrubber.isCheckpointDamaged, reserve.size]).toEqual([true, 10_000]);
});

test("P13: entries for a follower are not read from a damaged log file, which gets no more entries", async () => {
  const { member, scrubber, found } = await sample();
  await flip(member, LOG, stripLogPadding(await contentOf(member, LOG)).length - 3);
  expect([await member.storage.readLog(3, ALL_ENTRIES), found]).toEqual([null, [LOG]]);
  await member.write(put("d", "3"));
  expect([scrubber.compactionIndexForRepair(3), scrubber.compactionIndexForRepair(5)]).toEqual([null, 4]);
  expect(member.fs.exists(`${FILES.directory}/log-0000000000000005.bin`)).toBe(true);
});

test("P13: a backup does not get a damaged checkpoint, and gets the next one", async () => {
  const { member, scrubber } = await sample();
  await flip(member, CHECKPOINT, 30);
  await expect(member.backup()).rejects.toThrow(CHECKPOINT);
  expect(scrubber.isCheckpointDamaged).toBe(true);
  await member.checkpoint();
  expect(await member.backup()).toHaveLength(member.storage.snapshotInfo?.totalBytes ?? -1);
});
