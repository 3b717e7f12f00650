import { expect, test } from "bun:test";
import { crc32 } from "node:zlib";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { readBackupFile } from "../../../../src/backup/backup-file.ts";
import type { FileSystem } from "../../../../src/engine/storage/fs/file-system.ts";
import { Format1DuplicateFilter } from "../../../../src/engine/storage/legacy/format1-retries.ts";
import { checksumText, encodeTextRecord } from "../../../../src/engine/storage/text-record.ts";
import { recordedDisk, replay } from "./recorded.ts";
import { readRequiredFile } from "../../../../src/engine/storage/recovery/log-recovery.ts";
import { longTest } from "../../../long-test.ts";

const DISK = await recordedDisk("d319305");
const SERVER = "/snapshots/server_3";
const LOG = `${SERVER}/log-0000000000000001.jsonl`;
const NEXT_LOG = `${SERVER}/log-0000000000000028.jsonl`;
const FOOTER = encodeTextRecord('{"sealed":true,"nextIndex":28}');

const start = (fs: FileSystem): ReturnType<typeof replay> => replay(fs, "/snapshots", 3);

/** Every start writes these files. They are not part of the conversion. */
const OF_EVERY_START = new Set(["lock", "state-copy.json", "synced-end"]);

async function filesOf(fs: FileSystem): Promise<Record<string, string>> {
  const names = ((await fs.listDirectory(SERVER)) ?? []).filter((name) => !OF_EVERY_START.has(name));
  const files: Record<string, string> = {};
  for (const path of [`${SERVER}.json`, ...names.map((name) => `${SERVER}/${name}`)]) {
    files[path] = (await readRequiredFile(fs, path)).toString("latin1");
  }
  return files;
}

async function changeLog(fs: FileSystem, change: (bytes: Buffer) => Buffer): Promise<void> {
  await fs.writeFile(LOG, change(Buffer.from(await readRequiredFile(fs, LOG))));
}

async function changeState(fs: FileSystem, changes: object): Promise<void> {
  const fields = {
    ...JSON.parse(`${await readRequiredFile(fs, `${SERVER}.json`)}`),
    ...changes,
    checksum: undefined,
  };
  const checksum = checksumText(crc32(JSON.stringify(fields)));
  await fs.writeFile(`${SERVER}.json`, Buffer.from(JSON.stringify({ ...fields, checksum })));
}

const undisturbed = DISK.copyDurableState().mount();
const { identity } = await start(undisturbed);
const STEPS = undisturbed.operationCount;
const [OLD, NEW] = [await filesOf(DISK.mount()), await filesOf(undisturbed)];

/** Either the old release still finds all its files, or the new ones are complete. The next start ends the work. */
async function expectWhole(fs: FileSystem): Promise<void> {
  const found = await filesOf(fs);
  expect(found).toMatchObject(found[`${SERVER}.json`] === OLD[`${SERVER}.json`] ? OLD : NEW);
  await start(fs);
  expect(await filesOf(fs)).toEqual(NEW);
}

longTest("O3: the conversion survives a crash at every step, whatever the disk keeps", async () => {
  expect(Object.keys(NEW).filter((path) => path in OLD)).toEqual([`${SERVER}.json`]);
  for (let step = 0; step < STEPS; step++) {
    for (const kept of [[false], [true], [false, true], [true, false]]) {
      const disk = DISK.copyDurableState();
      // A copy begins with nothing synced.
      disk.crash(() => true);
      await start(
        disk.mount(({ sequenceNumber }) => (sequenceNumber === step ? { kind: "die", when: "after" } : null)),
      ).catch(() => {});
      let change = 0;
      disk.crash(() => kept[change++ % kept.length] === true);
      await expectWhole(disk.mount());
    }
  }
});

longTest("O3: the conversion survives ENOSPC at every step", async () => {
  for (let step = 0; step < STEPS; step++) {
    const disk = DISK.copyDurableState();
    await start(
      disk.mount(({ sequenceNumber }) =>
        sequenceNumber === step ? { kind: "refuse", message: "ENOSPC: no space" } : null,
      ),
    ).catch(() => {});
    disk.killAllProcesses();
    await expectWhole(disk.mount());
  }
});

test("O3: without room for the new files, the start says so and gives the space back", async () => {
  for (let free = 1; free < Object.values(NEW).join("").length; free += 97) {
    const disk = DISK.copyDurableState();
    disk.capacityBytes = disk.usedBytes + free;
    await expect(start(disk.mount())).rejects.toThrow("The old files are unchanged");
    expect([await filesOf(disk.mount()), disk.freeBytes]).toEqual([OLD, free]);
  }
});

test("O3: the new files stay if the descriptors run out after the state file was replaced", async () => {
  const disk = DISK.copyDurableState();
  let isReplaced = false;
  const fs = disk.mount(({ name }) => ((isReplaced ||= name === "rename"), null));
  const syncDirectory = fs.syncDirectory.bind(fs);
  const error = new RaftKvError("diskFull", "EMFILE: too many open files");
  fs.syncDirectory = (path) => (isReplaced ? Promise.reject(error) : syncDirectory(path));
  await expect(start(fs)).rejects.toBe(error);
  disk.killAllProcesses();
  expect(await filesOf(disk.mount())).toMatchObject(NEW);
  await expectWhole(disk.mount());
});

type Change = (fs: FileSystem) => Promise<void>;

test.each<[string, number, Change]>([
  ["half a record", 26, (fs) => changeLog(fs, (log) => log.subarray(0, -9))],
  ["unwritten sectors", 27, (fs) => changeLog(fs, (log) => Buffer.concat([log, Buffer.alloc(900)]))],
  [
    "unwritten sectors and a seal that names no further entry",
    27,
    (fs) => changeLog(fs, (log) => Buffer.concat([log, Buffer.alloc(900), FOOTER])),
  ],
  ["an empty next file", 27, (fs) => fs.writeFile(NEXT_LOG, Buffer.alloc(0))],
  [
    "a second file",
    28,
    async (fs) => {
      await changeLog(fs, (log) => Buffer.concat([log, FOOTER]));
      const lines = [
        { format: 1, ...identity, firstIndex: 28, previousTerm: 2 },
        { index: 28, term: 2, kind: "noop" },
      ];
      await fs.writeFile(
        NEXT_LOG,
        Buffer.concat(lines.map((line) => encodeTextRecord(JSON.stringify(line)))),
      );
    },
  ],
  [
    "an interrupted installation",
    17,
    async (fs) => {
      await changeLog(fs, (log) => log.subarray(0, 500));
      await changeState(fs, { installing: { index: 17, term: 2 } });
    },
  ],
])("P3: a log that ends in %s opens up to entry %d", async (_, index, change) => {
  const fs = DISK.copyDurableState().mount();
  await change(fs);
  expect((await start(fs)).machine.appliedIndex).toBe(index);
});

test.each<[string, Change]>([
  ["a changed last record", (fs) => changeLog(fs, (log) => log.fill("#", log.length - 9, log.length - 8))],
  ["a changed last newline", (fs) => changeLog(fs, (log) => log.fill("#", log.length - 1))],
  ["a lost sector", (fs) => changeLog(fs, (log) => log.fill(0, 2048, 2560))],
  ["a log that ends before the snapshot", (fs) => changeLog(fs, (log) => log.subarray(0, 500))],
  ["a lost end", (fs) => changeState(fs, { logReaches: { index: 28, term: 2 } })],
  ["a lost last file", (fs) => changeLog(fs, (log) => Buffer.concat([log, FOOTER]))],
  ["a lost log", (fs) => fs.removeFile(LOG)],
  ["an older state file", (fs) => changeState(fs, { currentTerm: 1 })],
  [
    "a state file that is older than the log only",
    (fs) =>
      changeLog(fs, (log) => Buffer.concat([log, encodeTextRecord('{"index":28,"term":3,"kind":"noop"}')])),
  ],
])("P4: %s is refused, and nothing is changed", async (_, change) => {
  const fs = DISK.copyDurableState().mount();
  await change(fs);
  const before = await filesOf(fs);
  await expect(start(fs)).rejects.toMatchObject({ code: "corruption" });
  expect(await filesOf(fs)).toEqual(before);
});

test("P4: a backup that is changed or cut short is refused", async () => {
  const fs = DISK.copyDurableState().mount();
  const whole = Buffer.from(await readRequiredFile(fs, "/backup"));
  for (let at = whole.length - 1; at >= 0; at -= 11) {
    for (const bytes of [whole.subarray(0, at), Buffer.from(whole).fill("#", at, at + 1)]) {
      await fs.writeFile("/backup", bytes);
      await expect(readBackupFile(fs, "/backup")).rejects.toMatchObject({ code: "corruption" });
    }
  }
});

test.each([
  [{}, null],
  [{ abstainsThrough: 2 }, { index: 1, term: 3 }],
  [{ abstainsTo: 40 }, { index: 40, term: 1 }],
])("P9: term, vote and abstention are kept: %j", async (fields, abstainsUntil) => {
  const fs = DISK.copyDurableState().mount();
  await changeState(fs, fields);
  expect((await start(fs)).hardState).toEqual({ currentTerm: 2, votedFor: 3, abstainsUntil });
});

test("O2: a retried call whose session has expired has no effect, as in d319305", () => {
  const retries = new Format1DuplicateFilter(1, 1);
  const admit = (routerId: number, routerCall: number, routerRetried: boolean): boolean =>
    retries.recordUnlessDuplicate({ routerId, routerCall, routerPending: 1, routerRetried }, "");
  expect([admit(7, 1, true), admit(8, 1, false), admit(7, 1, true)]).toEqual([true, true, false]);
  expect([admit(7, 2, false), admit(7, 1, true)]).toEqual([true, false]);
});

test("O2: answered calls make room, so that a late call of another router takes effect, as in d319305", () => {
  const retries = new Format1DuplicateFilter(2);
  const admit = (routerId: number, routerCall: number, routerPending: number): boolean =>
    retries.recordUnlessDuplicate({ routerId, routerCall, routerPending }, "");
  expect([admit(7, 2, 1), admit(8, 1, 1), admit(8, 2, 2), admit(7, 1, 1)]).toEqual([true, true, true, true]);
});
