import { expect, test } from "bun:test";
import { requireDefined } from "../../../../src/base/assert.ts";
import { termsOf } from "../../../../src/engine/raft/persistent-state.ts";
import type { FileSystem } from "../../../../src/engine/storage/fs/file-system.ts";
import { isLogFile, logFileName } from "../../../../src/engine/storage/server-files.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { append, compact, group, IDENTITY, install, puts, term } from "../sample-log.ts";
import { leaderSnapshot, prepareSnapshot } from "../sample-snapshot.ts";

const DIRECTORY = "raft_state/server_1";
const ENTRIES = [...puts(1, 5, 1, 60), ...puts(6, 9, 2, 60)];
const ANY = { through: 14, maxEntries: 100, maxBytes: 10_000 };

const flipped = (bytes: Uint8Array) => bytes.with(bytes.length - 3, (bytes.at(-3) ?? 0) ^ 1);

async function open(fs: FileSystem, windowBytes = Infinity) {
  const opened = await openServerStorage(fs, "raft_state", 1, { maxLogFileBytes: 300, windowBytes });
  requireDefined(opened.storage.replacedFiles, "real storage").retentionPolicy = {
    nowMs: () => 0,
    selectFilesToDelete: () => [],
  };
  return opened;
}

/** A checkpoint has replaced the log up to `through`, and all its files are held. */
async function held(through = 12) {
  const disk = new MemoryDisk();
  const fs = disk.mount();
  await createServerStorage(fs, "raft_state", IDENTITY);
  const { storage } = await open(fs);
  await storage.persist(group(term(3), append(...ENTRIES)));
  await prepareSnapshot(storage, { index: 12, term: 2 }, ENTRIES);
  await storage.persist(group(null, compact(12, 2, through)));
  const logFiles = async () => ((await fs.listDirectory(DIRECTORY)) ?? []).filter(isLogFile);
  return { disk, fs, storage, logFiles };
}

test.each([false, true])(
  "held entries can be read from any place, within the limits (restart: %p)",
  async (restarts) => {
    const member = await held();
    if (restarts) member.disk.crash();
    const storage = restarts ? (await open(member.disk.mount())).storage : member.storage;
    for (let from = 1; from <= 13; from++) {
      for (const limits of [{ through: 13 }, { maxEntries: 2 }, { maxBytes: 1 }]) {
        const read = await storage.readLog(from, { ...ANY, ...limits });
        const count = read?.entries.length ?? 0;
        expect(read).toEqual({
          previousPosition: { index: from - 1, term: ENTRIES[from - 2]?.term ?? 0 },
          entries: ENTRIES.slice(from - 1, from - 1 + Math.max(1, count)),
        });
        const { through, maxEntries, maxBytes } = { ...ANY, ...limits };
        expect(count).toBeLessThanOrEqual(Math.min(through + 1 - from, maxBytes === 1 ? 1 : maxEntries));
      }
    }
  },
);

test.each(["held", "named"])(
  "P4: a damaged or missing record of a %s file is never returned",
  async (kind) => {
    const path = `${DIRECTORY}/${logFileName(1)}`;
    for (const change of [
      flipped,
      (bytes: Uint8Array) => bytes.subarray(0, -1),
      () => Buffer.alloc(0),
      null,
    ]) {
      const { fs, storage } = await held(kind === "held" ? 12 : 0);
      const intact = requireDefined(await fs.readFile(path), "the file");
      await (change === null ? fs.removeFile(path) : fs.writeFile(path, change(intact)));
      expect(await storage.readLog(1, ANY)).toBeNull();
    }
  },
);

test("a damaged or unreadable held file does not stop a start, and is reported once", async () => {
  const { disk, fs, storage } = await held();
  await storage.close();
  await fs.writeFile(`${DIRECTORY}/${logFileName(1)}`, Buffer.from("no log"));
  const refusing = disk.mount(({ path }) =>
    path.endsWith(logFileName(1)) ? { kind: "refuse", message: "EIO" } : null,
  );
  const restarted = await open(refusing);
  const reported: string[] = [];
  requireDefined(restarted.storage.replacedFiles, "real storage").onDamage = (path) => reported.push(path);
  for (const from of [1, 2]) expect(await restarted.storage.readLog(from, ANY)).toBeNull();
  expect(reported).toEqual([`${DIRECTORY}/${logFileName(1)}`]);
  expect((await restarted.storage.readLog(6, ANY))?.entries[0]).toEqual(ENTRIES[5]);
});

test("S7: log files that a leader's snapshot has overruled are not taken for held ones after a crash", async () => {
  const { fs, storage, logFiles } = await held();
  const overruled = `${DIRECTORY}/${(await logFiles()).at(-1)}`;
  const bytes = requireDefined(await fs.readFile(overruled), "the file");
  const leaders = await leaderSnapshot({ index: 14, term: 3 });
  const incoming = await storage.receiveSnapshot(leaders.info);
  await incoming.append(leaders.bytes);
  await incoming.finish();
  await storage.persist(group(null, install(leaders.info)));
  await storage.close();
  await fs.writeFile(overruled, bytes);
  const restarted = await open(fs);
  expect([await restarted.storage.readLog(14, ANY), await logFiles()]).toEqual([null, []]);
});

test.each([
  [null, 13],
  [13, 14],
  [14, 14],
])(
  "with the commit hint at %p, a start keeps only the entries from %d on in memory",
  async (index, first) => {
    const { fs, storage } = await held(0);
    if (index !== null) await storage.saveCommitIndex({ index, term: 2 }, false);
    await storage.close();
    const { log } = (await open(fs, 0)).recovered;
    expect(log.entries).toEqual(ENTRIES.slice(first - 1));
    expect(ENTRIES.map((entry) => termsOf(log).termAt(entry.index))).toEqual(
      ENTRIES.map((entry) => entry.term),
    );
  },
);

test("a start reads records that are larger than a slice", async () => {
  const disk = new MemoryDisk();
  const fs = disk.mount();
  await createServerStorage(fs, "raft_state", IDENTITY);
  const entries = [...puts(1, 3, 1, 200_000), ...puts(4, 1, 1, 1_100_000), ...puts(5, 3000, 1, 100)];
  const { storage } = await openServerStorage(fs, "raft_state", 1);
  await storage.persist(group(term(1), append(...entries)));
  await storage.close();
  const readsNoWholeLogFile = disk.mount(({ name, path }) =>
    name === "readFile" && path.endsWith(".bin") ? { kind: "refuse", message: "ENOMEM" } : null,
  );
  expect((await open(readsNoWholeLogFile)).recovered.log.entries).toEqual(entries);
});
