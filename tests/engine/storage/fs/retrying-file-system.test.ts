/** P6: while the disk is full, `persist` waits. When there is space again, it completes as if nothing had happened. */
import { expect, test } from "bun:test";

import type { PendingDiskWrites } from "../../../../src/engine/raft/batch.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import type { Storage } from "../../../../src/engine/storage/storage.ts";
import {
  append,
  compact,
  group,
  IDENTITY,
  install,
  noop,
  puts,
  readServer,
  refusal,
  term,
} from "../sample-log.ts";
import { digestOf, leaderSnapshot, prepareSnapshot } from "../sample-snapshot.ts";
import { longTest } from "../../../long-test.ts";

const OPTIONS = { maxLogFileBytes: 600 };
const ENTRIES = [noop(1, 1), ...puts(2, 14, 1, 120)];

const GROUPS: readonly PendingDiskWrites[] = [
  group(term(1, 2), append(...ENTRIES.slice(0, 4))),
  group(null, append(...ENTRIES.slice(4, 9)), compact(6, 1, 5)),
  group(term(2), append(...ENTRIES.slice(9))),
  group(null, install({ position: { index: 30, term: 2 }, totalBytes: 0, checksum: "" })),
  group(term(3), append(...puts(31, 9, 3, 200))),
];

/** Persists the groups and creates the snapshots that they use. `around` makes each call. */
async function run(storage: Storage, around: (persist: () => Promise<void>) => Promise<void>): Promise<void> {
  const received = await leaderSnapshot({ index: 30, term: 2 });
  for (const each of GROUPS) {
    for (const { kind } of each.writes) {
      if (kind === "compact") {
        await prepareSnapshot(storage, { index: 6, term: 1 }, ENTRIES);
      }
      if (kind === "install") {
        const incoming = await storage.receiveSnapshot(received.info);
        await incoming.append(received.bytes);
        await incoming.finish();
      }
    }
    await around(() => storage.persist(each));
  }
}

/**
 * Persists the groups on a disk where chosen operations fail because it is full. For each operation that needs space, `fails`
 * returns "refuse", the number of bytes that are written before the failure, or null.
 */
async function runWith(fails: (number: number) => "refuse" | number | null) {
  const disk = new MemoryDisk();
  await createServerStorage(disk.mount(), "raft_state", IDENTITY);
  let number = 0;
  let isPersisting = false;
  let waits = 0;
  let failedCopies = 0;
  const opened = new Set<string>();
  const mount = disk.mount(({ name, path }) => {
    // An existing file can be opened while the disk is full.
    const needsSpace =
      name === "openAppend" ? !opened.has(path) : ["append.append", "writeFile", "rename"].includes(name);
    if (name === "openAppend" && !isPersisting) opened.add(path);
    if (!isPersisting || !needsSpace) return null;
    const how = fails(number++);
    if (how === null) {
      if (name === "openAppend") opened.add(path);
      return null;
    }
    if (path.endsWith("/state-copy.json")) failedCopies++;
    const message = "ENOSPC: no space left";
    return name === "append.append" && how !== "refuse"
      ? { kind: "short", bytes: how, message }
      : { kind: "refuse", message };
  });
  const whenFull = async (error: Error) => {
    expect(error).toMatchObject({ code: "diskFull" });
    waits++;
  };
  const { storage } = await openServerStorage(mount, "raft_state", 1, { ...OPTIONS, whenFull });
  await run(storage, async (persist) => {
    isPersisting = true;
    await persist();
    isPersisting = false;
  });
  disk.crash();
  const found = await readServer(disk.mount(), "raft_state", OPTIONS);
  return { found: { ...found, snapshot: digestOf(found.snapshot) }, waits, failedCopies, operations: number };
}

longTest("P6: a write that fails on a full disk is undone and repeated", async () => {
  const expected = await runWith(() => null);
  expect(expected.found.log.entries).toEqual(puts(31, 9, 3, 200));
  expect(expected.operations).toBeGreaterThan(20);
  for (let failing = 0; failing < expected.operations; failing++) {
    for (const how of ["refuse", 0, 1, 50, 400] as const) {
      const { found, waits, failedCopies } = await runWith((number) => (number === failing ? how : null));
      // The copy of the state file may lag, so no write waits for it.
      expect(waits).toBe(1 - failedCopies);
      expect(found).toEqual(expected.found);
    }
  }
});

test("P6: the result is the same if every third write fails on a full disk", async () => {
  const expected = await runWith(() => null);
  const { found, waits } = await runWith((number) => (number % 3 === 0 ? 30 : null));
  expect(waits).toBeGreaterThan(10);
  expect(found).toEqual(expected.found);
});

test("P6: a partial write is undone even if cutting the file needs disk space, too", async () => {
  const disk = new MemoryDisk();
  await createServerStorage(disk.mount(), "raft_state", IDENTITY);
  const message = "ENOSPC: no space left";
  const faults: string[] = [];
  const mount = disk.mount(({ name }) => {
    if (name !== faults[0]) return null;
    faults.shift();
    return name === "append.append" ? { kind: "short", bytes: 30, message } : { kind: "refuse", message };
  });
  const { storage } = await openServerStorage(mount, "raft_state", 1, {
    ...OPTIONS,
    whenFull: async () => {},
  });
  await storage.persist(group(term(1), append(...ENTRIES.slice(0, 2))));
  faults.push("append.append", "append.truncate");
  await storage.persist(group(null, append(...ENTRIES.slice(2))));
  expect(faults).toEqual([]);
  disk.crash();
  expect((await readServer(disk.mount(), "raft_state", OPTIONS)).log.entries).toEqual(ENTRIES);
});

test("P6: a write is acknowledged only when there is space again", async () => {
  const disk = new MemoryDisk();
  await createServerStorage(disk.mount(), "raft_state", IDENTITY);
  const space = Promise.withResolvers<void>();
  const isFull = Promise.withResolvers<void>();
  const whenFull = () => {
    isFull.resolve();
    return space.promise;
  };
  const mount = disk.mount();
  const { storage } = await openServerStorage(mount, "raft_state", 1, { ...OPTIONS, whenFull });
  await storage.persist(group(term(1), append(...ENTRIES.slice(0, 2))));
  disk.capacityBytes = disk.usedBytes + 40;
  let done = false;
  const persisted = storage.persist(group(null, append(...ENTRIES.slice(2)))).then(() => (done = true));
  await isFull.promise;
  expect(done).toBe(false);
  disk.capacityBytes = Number.POSITIVE_INFINITY;
  space.resolve();
  await persisted;
  disk.crash();
  expect((await readServer(disk.mount(), "raft_state", OPTIONS)).log.entries).toEqual(ENTRIES);
});

test("P6: without `whenFull` the write fails, and a restart finds what was acknowledged before", async () => {
  const disk = new MemoryDisk();
  await createServerStorage(disk.mount(), "raft_state", IDENTITY);
  const { storage } = await openServerStorage(disk.mount(), "raft_state", 1, OPTIONS);
  await storage.persist(group(term(1), append(...ENTRIES.slice(0, 2))));
  disk.capacityBytes = disk.usedBytes + 40;
  expect((await refusal(storage.persist(group(null, append(...ENTRIES.slice(2)))))).code).toBe("diskFull");
  await storage.close();
  expect((await readServer(disk.mount(), "raft_state", OPTIONS)).log.entries).toEqual(ENTRIES.slice(0, 2));
});

test("P6: a storage can be closed and opened while the disk is full", async () => {
  const disk = new MemoryDisk();
  await createServerStorage(disk.mount(), "raft_state", IDENTITY);
  const { storage } = await openServerStorage(disk.mount(), "raft_state", 1, OPTIONS);
  await storage.persist(group(term(1), append(...ENTRIES)));
  disk.capacityBytes = disk.usedBytes;
  await storage.close();
  const { log } = await readServer(disk.mount(), "raft_state", OPTIONS);
  expect(log.entries).toEqual(ENTRIES);
});
