/** A server whose files are deleted or moved while it runs acknowledges no more writes. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { cp, mkdtemp, rename, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import { createServerStorage, openServerStorage } from "../../../src/engine/storage/server-storage.ts";
import type { Storage } from "../../../src/engine/storage/storage.ts";
import { MemoryDisk } from "../../../src/sim/world/memory-file-system.ts";
import { append, compact, group, IDENTITY, noop, puts, readServer, refusal, term } from "./sample-log.ts";
import { prepareSnapshot } from "./sample-snapshot.ts";

const ENTRIES = [noop(1, 1), ...puts(2, 9, 1, 1000)];

/** For so long, a deletion may remain unnoticed. */
const UNNOTICED_MS = 10;

let directory: string;
let stateDir: string;

beforeEach(async () => {
  directory = await mkdtemp(join(tmpdir(), "raftkv-deleted-"));
  stateDir = `${directory}/raft_state`;
});
afterEach(() => rm(directory, { recursive: true, force: true }));

/** Returns a running server with a snapshot and two segments, of which the second takes the appends. */
async function runningServer(): Promise<Storage> {
  const fs = new OsFileSystem();
  await createServerStorage(fs, stateDir, IDENTITY);
  const { storage } = await openServerStorage(fs, stateDir, 1, { maxLogFileBytes: 8000 });
  await storage.persist(group(term(1), append(...ENTRIES)));
  await prepareSnapshot(storage, { index: 2, term: 1 }, ENTRIES);
  await storage.persist(group(null, compact(2, 1, 0)));
  return storage;
}

const moveAway = () => rename(stateDir, `${directory}/elsewhere`);

/** Expects that, after the removal, one of the next writes fails with the name of the file. */
async function expectNoticed(remove: () => Promise<void>, path: string, withinWrites: number): Promise<void> {
  const store = await runningServer();
  await store.persist(group(null, append(...puts(11, 1, 1))));
  await remove();
  await Bun.sleep(UNNOTICED_MS);
  const writes = async (): Promise<void> => {
    for (let write = 0; write < withinWrites; write++) {
      await store.persist(group(null, append(...puts(12 + write, 1, 1))));
    }
  };
  const error = await refusal(writes());
  expect(error.code).toBe("io");
  expect(error.message).toContain(`${stateDir}/${path}`);
  await store.close();
}

test.each([
  ["deleted", () => rm(stateDir, { recursive: true })],
  ["moved", moveAway],
  [
    "replaced by a copy",
    async () => {
      await moveAway();
      await cp(`${directory}/elsewhere`, stateDir, { recursive: true });
    },
  ],
])("P5: 5 ms after the state directory was %s, the next write fails", async (_, remove) => {
  await expectNoticed(remove, "server_1/log-", 1);
});

test.each(["server_1.json", "server_1/snapshot-2.jsonl", "server_1/log-0000000000000001.bin"])(
  "P5: after %s was deleted, one of the next writes fails",
  async (path) => {
    const [files, writesPerCheck] = [4, 16];
    await expectNoticed(() => rm(`${stateDir}/${path}`), path, files * writesPerCheck);
  },
);

test("a stop may close the storage while a failure does, and afterwards", async () => {
  const fs = new MemoryDisk().mount();
  await createServerStorage(fs, "raft_state", IDENTITY);
  const { storage } = await openServerStorage(fs, "raft_state", 1);
  await storage.persist(group(term(1), append(...ENTRIES)));
  await Promise.all([storage.close(true), storage.close(true)]);
  await storage.close();
  expect((await readServer(fs, "raft_state")).log.entries).toEqual(ENTRIES);
});
