import { expect, test } from "bun:test";
import { Random } from "../../../../src/base/random.ts";
import type { FileSystem } from "../../../../src/engine/storage/fs/file-system.ts";
import { stripLogPadding } from "../../../../src/engine/storage/log/log-file.ts";
import { logFileName } from "../../../../src/engine/storage/server-files.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import {
  append,
  group,
  IDENTITY,
  killedServer,
  puts,
  readServer,
  refusal,
  term,
  truncate,
} from "../sample-log.ts";
import { longTest } from "../../../long-test.ts";

const DIRECTORY = "raft_state/server_1";
const FIRST = `${DIRECTORY}/${logFileName(1)}`;
const ENTRIES = puts(1, 100, 1, 20);
const GROUPS = ENTRIES.map((entry) => group(entry.index === 1 ? term(1) : null, append(entry)));

async function paddingOf(fs: FileSystem, path = FIRST): Promise<number> {
  const bytes = (await fs.readFile(path)) ?? expect.unreachable();
  return bytes.length - stripLogPadding(bytes).length;
}

test("small appends leave padding, which the next process overwrites without calling it a repair", async () => {
  const fs = await killedServer(GROUPS);
  expect(await paddingOf(fs)).toBeGreaterThan(0);
  expect(await readServer(fs, "raft_state")).toMatchObject({
    log: { entries: ENTRIES },
    descriptionsOfRepairs: [],
  });
  const { storage } = await openServerStorage(fs, "raft_state", IDENTITY.serverId);
  const more = puts(101, 2, 1, 20);
  await storage.persist(group(null, append(...more)));
  await storage.close();
  expect((await readServer(fs, "raft_state")).log.entries).toEqual([...ENTRIES, ...more]);
});

test("large appends and truncations leave none", async () => {
  expect(await paddingOf(await killedServer([group(term(1), append(...ENTRIES))]))).toBe(0);
  expect(await paddingOf(await killedServer([...GROUPS, group(null, truncate(100))]))).toBe(0);
});

test("a full log file has none, because 08cada9 would refuse it", async () => {
  const fs = await killedServer(GROUPS, { maxLogFileBytes: 1500 });
  const names = ((await fs.listDirectory(DIRECTORY)) ?? []).filter((name) => name.startsWith("log-"));
  expect(names.length).toBeGreaterThan(2);
  for (const name of names.slice(0, -1)) expect(await paddingOf(fs, `${DIRECTORY}/${name}`)).toBe(0);
});

test.each([1, 2, 10])("P4: a flipped bit %d bytes before the padding is no torn write", async (distance) => {
  const fs = await killedServer(GROUPS);
  const bytes = (await fs.readFile(FIRST)) ?? expect.unreachable();
  const at = stripLogPadding(bytes).length - distance;
  await fs.writeFile(FIRST, bytes.with(at, (bytes[at] ?? 0) ^ 4));
  expect((await refusal(readServer(fs, "raft_state"))).code).toBe("corruption");
});

test("P4: a last record whose end has become a NUL is no torn write", async () => {
  const fs = await killedServer(GROUPS);
  const bytes = (await fs.readFile(FIRST)) ?? expect.unreachable();
  await fs.writeFile(FIRST, bytes.with(stripLogPadding(bytes).length - 1, 0));
  expect((await refusal(readServer(fs, "raft_state"))).message).toContain("the end of entry 100 is damaged");
});

longTest("P1, P3: a power loss while padding is overwritten loses nothing that was persisted", async () => {
  const lengths = new Set<number>();
  for (let seed = 1; seed <= 40; seed++) {
    const disk = new MemoryDisk();
    let isDying = false;
    const fs = disk.mount(({ name }) =>
      isDying && name === "append.sync" ? { kind: "die", when: "before" } : null,
    );
    await createServerStorage(fs, "raft_state", IDENTITY);
    const { storage } = await openServerStorage(fs, "raft_state", IDENTITY.serverId);
    for (const each of GROUPS) await storage.persist(each);
    const unsynced = puts(101, 8, 1, 200);
    isDying = true;
    await refusal(storage.persist(group(null, append(...unsynced))));
    const random = new Random(seed);
    disk.crash(() => random.chance(0.7));
    const { entries } = (await readServer(disk.mount(), "raft_state")).log;
    expect(entries).toEqual([...ENTRIES, ...unsynced].slice(0, Math.max(100, entries.length)));
    lengths.add(entries.length);
  }
  expect(lengths.size).toBeGreaterThan(2);
});

test("P6: a disk without room for padding still takes entries", async () => {
  const disk = new MemoryDisk();
  const fs = disk.mount(({ name }) => (name === "append.pad" ? { kind: "refuse", message: "ENOSPC" } : null));
  await createServerStorage(fs, "raft_state", IDENTITY);
  const { storage } = await openServerStorage(fs, "raft_state", IDENTITY.serverId);
  for (const each of GROUPS) await storage.persist(each);
  await storage.close();
  expect((await readServer(fs, "raft_state")).log.entries).toEqual(ENTRIES);
});

test("padding is written again only when it is used up", async () => {
  let pads = 0;
  const fs = new MemoryDisk().mount(({ name }) => {
    if (name === "append.pad") pads += 1;
    return null;
  });
  await createServerStorage(fs, "raft_state", IDENTITY);
  const { storage } = await openServerStorage(fs, "raft_state", IDENTITY.serverId);
  for (const each of GROUPS) await storage.persist(each);
  await storage.close();
  // Each padding doubles the file.
  expect(pads).toBeWithin(1, Math.log2(GROUPS.length));
});
