import { expect, test } from "bun:test";
import { tmpdir } from "node:os";
import { readArchivedHistory } from "../../../src/backup/archive/archive-objects.ts";
import { ArchiveHistorySource } from "../../../src/backup/archive/archive-history-source.ts";
import type { ObjectStore } from "../../../src/backup/objects/object-store.ts";
import type { HistoryChange, ChangesQuery } from "../../../src/engine/kv/history/history-types.ts";
import { singleKeyRange } from "../../../src/engine/kv/key-range.ts";
import { FULL_KEY_RANGE } from "../../../src/engine/kv/store/revision-store.ts";
import {
  alter,
  memoryArchive,
  NO_IDS,
  put,
  SampleCluster,
  START_MS,
  tenPuts,
  puts,
  tracedCluster,
} from "./sample-archive.ts";
import { countedReading } from "./counted-reading.ts";

async function open(store: ObjectStore, remarks: string[] = []): Promise<ArchiveHistorySource> {
  return new ArchiveHistorySource(
    { store, scratchDirectory: tmpdir() },
    await readArchivedHistory(store, "one"),
    (text) => remarks.push(text),
  );
}

async function changesOf(past: ArchiveHistorySource, query: ChangesQuery): Promise<readonly HistoryChange[]> {
  return (await Array.fromAsync(past.changes(query))).flatMap(({ changes }) => changes);
}

async function valuesAt(past: ArchiveHistorySource, revision: number | null): Promise<string> {
  const keys = (await Array.fromAsync(past.keys({ range: FULL_KEY_RANGE, revision }))).flat();
  return keys.map(({ value }) => value).join(" ");
}

/** Revision N sets "k" to N, and is compacted at once. Bases are at the revisions 2, 5 and 8, and the last revision has no name. */
async function compacting(store: ObjectStore): Promise<SampleCluster> {
  const cluster = new SampleCluster(store);
  for (let revision = 2; revision <= 10; revision++) {
    cluster.write(put("k", `${revision}`), { kind: "compact", revision, ...NO_IDS });
    if (revision > 2) await cluster.log(cluster.machine.appliedIndex - 1, undefined, revision < 10);
    if (revision % 3 === 2) await cluster.base();
  }
  return cluster;
}

test("changes continue across compactions and bases, each once, with its stamp and its previous value", async () => {
  const { store } = memoryArchive();
  await compacting(store);
  await using past = await open(store);
  const query = { range: singleKeyRange("k"), withValues: true, withPrevious: true };
  const changes = await changesOf(past, query);
  expect(changes.map(({ previous, value }) => `${previous?.value ?? ""}>${value}`).join(" ")).toBe(
    ">2 2>3 3>4 4>5 5>6 6>7 7>8 8>9 9>10",
  );
  expect(changes[3]?.stamp).toMatchObject({
    timeMs: START_MS + 7000,
    user: "alice",
    address: "10.0.0.7:4711",
  });
  for (const revision of [8, 3, 5, 10, 6]) {
    const one = await changesOf(past, { ...query, firstRevision: revision, lastRevision: revision });
    expect(one).toEqual(changes.slice(revision - 2, revision - 1));
  }
});

test("keys, times and revisions are found in any order", async () => {
  const { store } = memoryArchive();
  await compacting(store);
  await using past = await open(store);
  for (const revision of [9, 2, 4, 3, 10, 5, 6]) {
    const found = { outcome: "found", revision, timeMs: START_MS + 1000 * (2 * revision - 3) } as const;
    expect(await valuesAt(past, revision)).toBe(`${revision}`);
    expect(await past.lookUpRevisionTime({ revision })).toEqual(found);
    expect(await past.lookUpRevisionTime({ timeMs: found.timeMs + 1999 })).toEqual(
      revision === 10 ? { ...found, outcome: "future" } : found,
    );
  }
  expect(await valuesAt(past, null)).toBe("10");
  expect(await past.lookUpRevisionTime({ revision: 11 })).toMatchObject({ outcome: "future", revision: 10 });
  for (const query of [{ revision: 1 }, { timeMs: START_MS }])
    expect(await past.lookUpRevisionTime(query)).toMatchObject({ outcome: "compacted", revision: 2 });
});

test("a lease is known at the revisions at which it existed", async () => {
  const { store } = memoryArchive();
  const cluster = new SampleCluster(store);
  await cluster.write({ kind: "grantLease", lease: 7n, ttlSeconds: 60, ...NO_IDS }).base();
  await cluster.write(put("k", "v", 7n), { kind: "revokeLease", lease: 7n, ...NO_IDS }).log(2);
  await using past = await open(store);
  expect([await past.grantedTtlSeconds(7n, 3), await past.grantedTtlSeconds(7n, 2)]).toEqual([null, 60]);
});

test("the history that a base brings fills the gap before it", async () => {
  const { raw, store } = memoryArchive();
  raw.objects.delete((await tenPuts(store)).logs[1]);
  const remarks: string[] = [];
  await using past = await open(store, remarks);
  expect(await valuesAt(past, 6)).toBe("v1 v2 v3 v4 v5");
  expect((await changesOf(past, { range: FULL_KEY_RANGE })).map(({ revision }) => revision)).toEqual([
    2, 3, 4, 5, 6, 7, 8, 9, 10, 11,
  ]);
  expect(remarks).toEqual([]);
});

test("K2: a history reports a gap, and a read within it is refused", async () => {
  const { raw, store } = memoryArchive();
  await compacting(store);
  const nameOf = (first: number): string =>
    [...raw.objects.keys()].find((name) => name.includes(`log/${`${first}`.padStart(16, "0")}`)) ?? "";
  raw.objects.delete(nameOf(9));
  const remarks: string[] = [];
  await using past = await open(store, remarks);
  const revisions = (await changesOf(past, { range: FULL_KEY_RANGE })).map(({ revision }) => revision);
  expect([revisions, remarks]).toEqual([
    [2, 3, 4, 5, 8, 9, 10],
    [expect.stringContaining("revisions 6 to 7")],
  ]);
  const hasGapFrom = async (firstRevision: number): Promise<boolean> =>
    (await Array.fromAsync(past.changes({ range: FULL_KEY_RANGE, firstRevision }))).some(
      ({ hasGap }) => hasGap === true,
    );
  expect([await hasGapFrom(3), await hasGapFrom(8)]).toEqual([true, false]);
  await expect(valuesAt(past, 6)).rejects.toThrow("is missing");
  await expect(past.lookUpRevisionTime({ revision: 7 })).rejects.toThrow("is missing");
  await expect(past.lookUpRevisionTime({ timeMs: START_MS + 10_000 })).rejects.toThrow("is missing");
  await expect(changesOf(past, { range: FULL_KEY_RANGE, firstRevision: 6, lastRevision: 6 })).rejects.toThrow(
    "is missing",
  );
  alter(raw, nameOf(5));
  await expect(changesOf(past, { range: FULL_KEY_RANGE })).rejects.toThrow(`${nameOf(5)} is altered`);
});

test("a question restores a state only if the last one cannot answer it, and holds one at a time", async () => {
  const { store } = memoryArchive();
  await tenPuts(store);
  for (const { name } of await store.list("one/hash/")) await store.delete(name);
  using reading = countedReading(store);
  await using past = new ArchiveHistorySource(reading, await readArchivedHistory(store, "one"), () => {});
  for (const [revision, restored] of [
    [1, 1],
    [1, 1],
    [3, 1],
    [6, 1],
    [6, 1],
    [4, 1],
    [10, 2],
    [11, 2],
    [4, 3],
  ] as const) {
    await past.lookUpRevisionTime({ revision });
    expect([revision, reading.states]).toEqual([revision, { restored, open: 1 }]);
  }
});

test("keys come in pages, and their state outlasts another question between two pages", async () => {
  const { store } = memoryArchive();
  const cluster = new SampleCluster(store);
  await cluster.write(put("a", "first")).base();
  await cluster.write(put("b", "x".repeat(2 ** 20 - 7)), put("c", "1"), put("d", "2")).base();
  using reading = countedReading(store);
  await using past = new ArchiveHistorySource(reading, await readArchivedHistory(store, "one"), () => {});
  const pages: string[] = [];
  for await (const page of past.keys({ range: FULL_KEY_RANGE, revision: null })) {
    pages.push(page.map(({ key }) => key).join(""));
    expect([await valuesAt(past, 2), reading.states.open]).toEqual(["first", 2]);
  }
  expect(pages).toEqual(["ab", "cd"]);
  const limited = await Array.fromAsync(
    past.keys({ range: FULL_KEY_RANGE, revision: null, limit: 2, keysOnly: true }),
  );
  expect(limited).toMatchObject([
    [
      { key: "a", value: "" },
      { key: "b", value: "" },
    ],
  ]);
});

test("a moment after the archive names its end", async () => {
  const { store } = memoryArchive();
  await tenPuts(store);
  const remarks: string[] = [];
  await using past = await open(store, remarks);
  const end = { outcome: "future", revision: 11, timeMs: START_MS + 10_000 } as const;
  expect([
    await past.lookUpRevisionTime({ revision: 12 }),
    await past.lookUpRevisionTime({ timeMs: 1e15 }),
    remarks,
  ]).toEqual([end, end, []]);
  expect([await past.lookUpRevisionTime({ timeMs: end.timeMs + 1 }), remarks]).toEqual([
    end,
    [expect.stringContaining("the archive ends at")],
  ]);
});

test("K2: a damaged base and a lost end are each told once", async () => {
  const { raw, store } = memoryArchive();
  const { cluster, bases } = await tenPuts(store);
  await cluster.write(...puts(11, 12)).log(12);
  const remarks: string[] = [];
  await using past = await open(store, remarks);
  expect(await changesOf(past, { range: FULL_KEY_RANGE, firstRevision: 10 })).toMatchObject([
    { revision: 10 },
    { revision: 11 },
  ]);
  await valuesAt(past, 2);
  alter(raw, bases[1]);
  expect(await valuesAt(past, 10)).toEndWith("v9");
  expect(await past.lookUpRevisionTime({ revision: 99 })).toEqual({
    outcome: "future",
    revision: 13,
    timeMs: 0,
  });
  expect(remarks).toEqual(
    ["the end of the archive cannot be read", "revisions 12 to 13", "Other objects are used"].map((text) =>
      expect.stringContaining(text),
    ),
  );
});

test("K6: a state that is advanced is confirmed like one that is restored", async () => {
  const { store } = memoryArchive();
  await (await tenPuts(store)).cluster.hash("wrong");
  await using past = await open(store);
  expect(await valuesAt(past, 2)).toBe("v1");
  await expect(valuesAt(past, 3)).rejects.toThrow("its hash differs");
});

test("changes from before the history of the first base are none", async () => {
  const { store } = memoryArchive();
  await compacting(store);
  await using past = await open(store);
  expect(await Array.fromAsync(past.changes({ range: FULL_KEY_RANGE, lastRevision: 1 }))).toEqual([]);
  await expect(valuesAt(past, 1)).rejects.toThrow("cannot be restored");
  await expect(valuesAt(past, 11)).rejects.toThrow("cannot be restored");
});

test("the changes of a long archive hold the log of one base at a time, and come in as many pages as they need", async () => {
  const { store } = memoryArchive();
  const cluster = tracedCluster(store);
  await cluster.write(put("k", "")).base();
  await cluster.write(...[..."abc"].map((key) => put(key, "x".repeat(700_000)))).base();
  await cluster.write(put("k", "")).log(2);
  using reading = countedReading(store);
  await using past = new ArchiveHistorySource(reading, await readArchivedHistory(store, "one"), () => {});
  const changes = await changesOf(past, { range: FULL_KEY_RANGE, withValues: true });
  expect([changes.map(({ revision }) => revision), reading.states]).toEqual([
    [2, 3, 4, 5, 6],
    { restored: 2, open: 1 },
  ]);
});

test("a revision before a damaged first base is read from the history of the next one", async () => {
  const { raw, store } = memoryArchive();
  alter(raw, (await tenPuts(store)).bases[0]);
  await using past = await open(store);
  expect([await valuesAt(past, 1), await valuesAt(past, 3)]).toEqual(["", "v1 v2"]);
});

test("the history of a base fills a gap back to its compacted revision, and no further", async () => {
  const { store } = memoryArchive();
  const cluster = new SampleCluster(store);
  await cluster.write(...puts(1)).base();
  await cluster.write(...puts(2, 3, 4), { kind: "compact", revision: 4, ...NO_IDS }).base();
  await using past = await open(store);
  expect(await valuesAt(past, 4)).toBe("v1 v2 v3");
  await expect(valuesAt(past, 3)).rejects.toThrow("cannot be restored");
});

test("a state is closed before the next one is restored, so that the disk needs room for only one", async () => {
  const { store } = memoryArchive();
  await compacting(store);
  using reading = countedReading(store);
  await using past = new ArchiveHistorySource(reading, await readArchivedHistory(store, "one"), () => {});
  expect([await valuesAt(past, 9), await valuesAt(past, 3)]).toEqual(["9", "3"]);
  expect([reading.states.restored, reading.mostOpen()]).toEqual([2, 1]);
});

test("a revision that the cluster has lost in a rollback is refused, although an older base is at it", async () => {
  const { store } = memoryArchive();
  await new SampleCluster(store).write(...puts(1, 2)).base();
  const rolledBack = new SampleCluster(store).write(...puts(1));
  for (const lease of [7n, 8n]) rolledBack.write({ kind: "grantLease", lease, ttlSeconds: 60, ...NO_IDS });
  await rolledBack.base();
  await using past = await open(store);
  expect(await valuesAt(past, 2)).toBe("v1");
  await expect(valuesAt(past, 3)).rejects.toThrow("cannot be restored");
});
