import { expect, test, mock, spyOn } from "bun:test";
import { readArchivedHistory, readLogObject } from "../../../src/backup/archive/archive-objects.ts";
import { formatObjectName } from "../../../src/backup/archive/layout.ts";
import { findDamageByTestRestore } from "../../../src/backup/archive/test-restore.ts";
import { verifyArchivedHistory } from "../../../src/backup/archive/verification.ts";
import { contentToBuffer, type ObjectStore } from "../../../src/backup/objects/object-store.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { countedReading } from "./counted-reading.ts";
import { alter, memoryArchive, puts, SampleCluster, tenPuts, tracedCluster } from "./sample-archive.ts";

const hashAt = (index: number): string => formatObjectName({ kind: "hash", clusterId: "one", index });

async function verify(store: ObjectStore) {
  using reading = countedReading(store);
  return await verifyArchivedHistory(reading, await readArchivedHistory(store, "one"));
}

async function prove(store: ObjectStore, base: string): Promise<string | null> {
  using reading = countedReading(store);
  return await findDamageByTestRestore(reading, base);
}

test("K6: a verification reads every object, and compares each later base and hash", async () => {
  const { raw, store } = memoryArchive();
  const { cluster } = await tenPuts(store);
  await cluster.log(3, 4);
  await cluster.base();
  await cluster.write(...puts(11)).base();
  await cluster.hash();
  await cluster.write(...puts(12)).log(12);
  expect(await verify(store)).toMatchObject({
    problems: [],
    hashVerifiedStateCount: 4,
    lastPositionWithMatchingHash: { index: 11 },
    lastRestoredState: { index: 12, keys: 12 },
  });
  const reads = raw.callLog.filter((call) => call.startsWith("get"));
  // One log is read ahead of a base, and again after it.
  expect([new Set(reads).size, reads.length]).toEqual([raw.objects.size, raw.objects.size + 1]);
});

test("K6: a verification names whichever object is damaged, also one that no restore needs", async () => {
  const { raw, store } = memoryArchive();
  await (await tenPuts(store)).cluster.log(3, 4);
  await store.put(hashAt(9), Buffer.from("an earlier hash"));
  for (const name of raw.objects.keys()) {
    alter(raw, name);
    raw.callLog.length = 0;
    const { problems, undamagedHistory } = await verify(store);
    expect([problems, undamagedHistory.objects.length]).toEqual([
      [expect.stringContaining(name)],
      raw.objects.size - 1,
    ]);
    expect(raw.callLog.filter((call) => call.includes("/base/"))).toHaveLength(2);
    alter(raw, name);
  }
});

test("K6: a verification and a proof find a state that differs from a base or a hash", async () => {
  const { store } = memoryArchive();
  const { cluster, bases } = await tenPuts(store);
  await new SampleCluster(store).write(...puts(1, 9, 9, 9)).log(2);
  expect([await prove(store, bases[0]), await prove(store, bases[1])]).toEqual([
    expect.stringContaining("its hash differs"),
    null,
  ]);
  await cluster.hash("wrong");
  expect(await verify(store)).toMatchObject({
    hashVerifiedStateCount: 0,
    problems: [expect.stringContaining(bases[1]), expect.stringContaining("has wrong")],
  });
});

test("objects that are merged during a verification are no damage", async () => {
  const { raw, store } = memoryArchive();
  const { cluster, logs } = await tenPuts(store);
  raw.beforeCall = async (_, name) => {
    if (name === logs[0] && raw.objects.delete(name)) await cluster.log(2, 7);
  };
  expect(await verify(store)).toMatchObject({ problems: [], hashVerifiedStateCount: 2 });
});

test.each(["/base/", "/log/", "/hash/"])(
  "an outage at %s fails a verification, and is not reported as damage",
  async (part) => {
    const { raw, store } = memoryArchive();
    await tenPuts(store);
    raw.beforeCall = (_, name) =>
      name.includes(part) ? Promise.reject(new RaftKvError("unavailable", "down")) : undefined;
    await expect(verify(store)).rejects.toThrow("down");
  },
);

test("K5: a verification finds two histories in one folder", async () => {
  const { store } = memoryArchive();
  const cluster = tracedCluster(store);
  await cluster.write(...puts(1)).base();
  await cluster.write(...puts(2, 3, 4)).log(2);
  await tracedCluster(store)
    .write(...puts(9, 9))
    .log(2);
  expect(await verify(store)).toMatchObject({
    problems: [expect.stringContaining("different histories")],
    lastRestoredState: { index: 1 },
  });
});

test("K6: a proof needs its base and an intact hash", async () => {
  const { raw, store } = memoryArchive();
  const [, base] = (await tenPuts(store)).bases;
  await expect(findDamageByTestRestore({ store, scratchDirectory: "/dev/null" }, base)).rejects.toMatchObject(
    {
      code: "io",
    },
  );
  await expect(prove(store, hashAt(10))).rejects.toThrow("is not the name of a base");
  alter(raw, hashAt(10));
  expect(await prove(store, base)).toContain(hashAt(10));
  await store.delete(hashAt(10));
  expect(await prove(store, base)).toBe("it has no hash of the restored state");
  await store.delete(base);
  expect(await prove(store, base)).toBe(`${base} is missing`);
});

test.each<[string, (own: Buffer, other: Buffer) => Buffer, string]>([
  ["another state", (_, other) => other, "does not have the state that its name says"],
  ["more bytes", (own) => Buffer.concat([own, Buffer.of(1)]), "bytes after its last segment"],
  ["a cut checkpoint", (own) => own.subarray(0, 200), "/base/"],
  ["a cut segment", (own) => own.subarray(0, -1), "/base/"],
])("K6: an intact envelope around a base with %s is damage", async (_, change, why) => {
  const { store } = memoryArchive();
  const [other, base] = (await tenPuts(store)).bases;
  await store.put(
    base,
    change(await contentToBuffer(store.get(base)), await contentToBuffer(store.get(other))),
  );
  expect(await prove(store, base)).toContain(why);
});

test("a log object with too few entries, or a cut one, is damage", async () => {
  const { store } = memoryArchive();
  const [name] = (await tenPuts(store)).logs;
  await expect(readLogObject(store, { name, firstIndex: 2, index: 5 })).rejects.toThrow(
    "is damaged: it has 3 entries",
  );
  await store.put(name, (await contentToBuffer(store.get(name))).subarray(0, -1));
  await expect(readLogObject(store, { name, firstIndex: 2, index: 4 })).rejects.toMatchObject({
    code: "corruption",
  });
});

test("a verification uses a merged object in place of a missing one, and tells what else it reads", async () => {
  const { store } = memoryArchive();
  const { cluster, logs } = await tenPuts(store);
  await cluster.log(2, 10);
  await store.delete(logs[0]);
  const onProgress = mock();
  using reading = countedReading(store);
  expect(
    await verifyArchivedHistory({ ...reading, onProgress }, await readArchivedHistory(store, "one")),
  ).toMatchObject({ problems: [], hashVerifiedStateCount: 2 });
  expect(onProgress).toHaveBeenCalledWith(`reading ${logs[1]}`);
});

test("an intact archive is listed once, and one whose objects keep vanishing three times", async () => {
  const { raw, store } = memoryArchive();
  const { cluster } = await tenPuts(store);
  const list = spyOn(raw, "list");
  await verify(store);
  expect(list).toHaveBeenCalledTimes(1);
  raw.beforeCall = async (operation, name) => {
    if (operation === "get" && name.includes("/hash/") && raw.objects.delete(name))
      await cluster.write(...puts(0)).hash();
  };
  expect([(await verify(store)).problems.length, list.mock.calls.length]).toEqual([1, 4]);
});

test("the download of a damaged base is ended", async () => {
  const { raw } = memoryArchive();
  const [, base] = (await tenPuts(raw)).bases;
  const chunks = (async function* () {
    yield* Array.from({ length: 9 }, () => Buffer.from("garbage\n"));
  })();
  raw.get = () => chunks;
  expect([await prove(raw, base), (await chunks.next()).done]).toEqual([expect.stringContaining(base), true]);
});
