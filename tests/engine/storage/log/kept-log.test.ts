import { expect, test } from "bun:test";
import { encodeCommand } from "../../../../src/engine/kv/commands/command-codec.ts";
import type { Entry } from "../../../../src/engine/raft/entry.ts";
import { DiskLog } from "../../../../src/engine/storage/log/disk-log.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";

const ENTRIES = [1, 1, 1, 2, 2, 2, 2, 3, 3, 3, 3, 3].map((term, at): Entry => {
  const value = "\0\xffvalue".repeat(3);
  const command = encodeCommand({ kind: "put", key: `k${at}`, value, request: null, routed: null });
  return { index: at + 1, term, payload: { kind: "command", command } };
});
const ANY = { through: 12, maxEntries: 100, maxBytes: 10_000 };

/** A log of twelve entries in several log files. */
async function filledLog() {
  const fs = new MemoryDisk().mount();
  await fs.makeDirectory("/log");
  const parts = { fs, directory: "/log", owner: { clusterId: "c", serverId: 0 }, saveNames: async () => {} };
  const content = {
    base: { index: 0, term: 0 },
    entries: [],
    logFiles: [],
    end: 0,
    tornBytes: 0,
    paddingBytes: 0,
  };
  const log = await DiskLog.open(parts, content, { maxLogFileBytes: 200 });
  await log.append(ENTRIES);
  await log.sync();
  const files = async () => (await fs.listDirectory("/log")) ?? [];
  expect((await files()).length).toBeGreaterThan(2);
  return { fs, log, files };
}

test("entries that a follower lacks can be read after a compaction, from any place and within the limits", async () => {
  const { log } = await filledLog();
  await log.kept.keep(1, Infinity);
  await log.compact(10, async () => {});
  for (let from = 1; from <= 11; from++) {
    for (const limits of [{ through: 11 }, { maxEntries: 2 }, { maxBytes: 1 }]) {
      const read = await log.read(from, { ...ANY, ...limits });
      const count = read?.entries.length ?? 0;
      expect(read).toEqual({
        previous: { index: from - 1, term: ENTRIES[from - 2]?.term ?? 0 },
        entries: ENTRIES.slice(from - 1, from - 1 + Math.max(1, count)),
      });
      const { through = 12, maxEntries = 100, maxBytes = 0 } = limits as Partial<typeof ANY>;
      expect(count).toBeLessThanOrEqual(Math.min(through + 1 - from, maxBytes === 1 ? 1 : maxEntries));
    }
  }
});

test("files go as the follower catches up, and the last ones when the log closes", async () => {
  const { log, files } = await filledLog();
  await log.kept.keep(1, Infinity);
  await log.compact(12, async () => {});
  const second = log.kept.logFiles[1]?.firstIndex ?? 0;
  const all = await files();
  await log.kept.keep(second - 1, Infinity);
  expect(await files()).toEqual(all);
  await log.kept.keep(second, Infinity);
  expect([await files(), await log.read(second - 1, ANY)]).toEqual([all.slice(1), null]);
  await log.close();
  expect(await files()).toEqual([]);
});

test.each([
  ["no follower lacks entries", Infinity, Infinity],
  ["the entries are larger than allowed", 1, 100],
])("nothing is kept if %s", async (_, from, maxBytes) => {
  const { log, files } = await filledLog();
  await log.kept.keep(from, maxBytes);
  await log.compact(12, async () => {});
  expect([await files(), await log.read(5, ANY)]).toEqual([[], null]);
});

test("P4: a damaged or missing record is never returned", async () => {
  const { fs, log, files } = await filledLog();
  const path = `/log/${(await files())[0]}`;
  const intact = Buffer.from((await fs.readFile(path)) ?? []);
  const flipped = Buffer.from(intact);
  flipped[flipped.length - 3] = (flipped.at(-3) ?? 0) ^ 1;
  for (const bytes of [flipped, intact.subarray(0, -1), Buffer.alloc(0)]) {
    await fs.writeFile(path, bytes);
    expect(await log.read(1, ANY)).toBeNull();
  }
});

test("a log file whose file is gone gives no entries, and no error", async () => {
  const { fs, log, files } = await filledLog();
  await fs.removeFile(`/log/${(await files())[0]}`);
  expect(await log.read(1, ANY)).toBeNull();
});
