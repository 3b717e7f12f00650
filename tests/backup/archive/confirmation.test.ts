/** What a restore checks before it gives a state. */
import { expect, spyOn, test } from "bun:test";
import { writeMarker } from "../../../src/backup/archive/archive-objects.ts";
import { openArchivedState } from "../../../src/backup/archive/archived-state.ts";
import type { RestoreTargetPoint } from "../../../src/backup/archive/choice.ts";
import type { ObjectStore } from "../../../src/backup/objects/object-store.ts";
import { describeError, RaftKvError } from "../../../src/base/errors.ts";
import { MAX_SUPPORTED_CLUSTER_VERSION } from "../../../src/engine/kv/cluster-version.ts";
import { countedReading } from "./counted-reading.ts";
import {
  alter,
  memoryArchive,
  NO_IDS,
  puts,
  SampleCluster,
  tenPuts,
  tracedCluster,
} from "./sample-archive.ts";
import { atSecond, originName, secondMs } from "./sample-names.ts";

/** Resolves to the last entry of the restored state and the warnings, or to the refusal. */
async function restored(
  store: ObjectStore,
  point: RestoreTargetPoint | null,
  clusterId: string | null = null,
): Promise<string> {
  using reading = countedReading(store);
  try {
    await using state = await openArchivedState({ ...reading, wallMs: () => secondMs(60) }, clusterId, point);
    return [`entry ${state.replay.appliedPosition.index}`, ...state.warnings].join("; ");
  } catch (error) {
    return describeError(error);
  }
}

const atEntry = (index: number): RestoreTargetPoint => ({ kind: "entry", index });
const atRevisionOf = (index: number): RestoreTargetPoint => ({ kind: "revision", revision: index + 1 });
const KINDS = [
  ["an entry", atEntry],
  ["a revision", atRevisionOf],
  ["a time", atSecond],
] as const;

/** Archives a base at entry 1, and the logs 2-3, 4-5 and 6-7. Each is followed by a hash. */
async function hashed(cluster: SampleCluster, wrongIndex: number): Promise<void> {
  await cluster.write(...puts(1)).base();
  for (const index of [1, 3, 5, 7]) {
    if (index > 1) await cluster.write(...puts(index - 1, index)).log(index - 1);
    await cluster.hash(index === wrongIndex ? "wrong" : undefined);
  }
}

test.each(KINDS)("K6: a restore to %s compares the last hash before it", async (_, pointAt) => {
  for (const wrongIndex of [1, 3, 5]) {
    const { store } = memoryArchive();
    await hashed(tracedCluster(store), wrongIndex);
    for (const index of [2, 4, 6])
      expect(await restored(store, pointAt(index))).toMatch(
        index === wrongIndex + 1 ? /its hash differs.*Try an earlier --at/ : `entry ${index}`,
      );
  }
});

test.each(KINDS)(
  "K6: without running checksums, a restore to %s also compares the next hash",
  async (_, pointAt) => {
    const { store } = memoryArchive();
    await hashed(new SampleCluster(store), 5);
    for (const index of [1, 2, 3]) expect(await restored(store, pointAt(index))).toBe(`entry ${index}`);
    for (const index of [4, 5]) expect(await restored(store, pointAt(index))).toContain("its hash differs");
  },
);

test("K6: an earlier hash takes the place of a damaged one, and damage after the point does not matter", async () => {
  const { raw, store } = memoryArchive();
  await hashed(new SampleCluster(store), 5);
  const nameWith = (pattern: RegExp): string => raw.objects.keys().find((name) => pattern.test(name)) ?? "";
  alter(raw, nameWith(/hash\/0+7/));
  expect(await restored(store, null)).toContain("its hash differs");
  raw.objects.delete(nameWith(/hash\/0+3/));
  alter(raw, nameWith(/log\/0+4/));
  expect(await restored(store, atEntry(2))).toBe("entry 2");
});

test("K5: a log of another history is refused, or avoided if another one has the entries", async () => {
  const { store } = memoryArchive();
  const cluster = tracedCluster(store);
  await cluster.write(...puts(1)).base();
  await cluster.write(...puts(2, 3, 4)).log(2, 3);
  await tracedCluster(store)
    .write(...puts(1, 9, 3, 4, 5))
    .log(4);
  expect(await restored(store, atEntry(4))).toContain("continues another history");
  await cluster.log(3, 4);
  expect(await restored(store, atEntry(4))).toMatch(/^entry 4; .*continues another history/);
});

test.each([
  [1, "entry"],
  [9, "different histories"],
])("K5: both sides of a gap are compared (the later one began with %d)", async (first, outcome) => {
  const { store } = memoryArchive();
  await tracedCluster(store)
    .write(...puts(1, 2))
    .base();
  await tracedCluster(store)
    .write(...puts(first, 2, 3, 4))
    .base();
  for (const index of [2, 4])
    expect(await restored(store, atEntry(index))).toMatch(
      outcome === "entry" ? new RegExp(`^entry ${index}$`) : outcome,
    );
});

test.each([
  ["covers it", 10, 30, 30, true],
  ["is of this moment", 10, 60, 60, true],
  ["is earlier", 10, 29, 40, false],
  ["was stored earlier", 10, 40, 29, false],
  ["is from the future", 10, 61, 61, false],
  ["is of an earlier entry", 9, 40, 40, false],
])(
  "K3: a time after the last write, with the note of a stop that %s",
  async (_, index, noted, stored, isRestored) => {
    const { raw, store } = memoryArchive();
    await tenPuts(store);
    raw.nowMs = () => secondMs(stored);
    await writeMarker(store, { kind: "quiet", clusterId: "one", index, timeMs: secondMs(noted) });
    await writeMarker(store, originName(10, 0, { clusterId: "one", timeMs: secondMs(40) }));
    expect(await restored(store, atSecond(30))).toMatch(
      isRestored ? /^entry 10$/ : /cannot tell whether.*use --at 11/,
    );
  },
);

test.each([
  [4, true],
  [10, false],
])("K3: the latest state of a successor with %d of 10 entries has a warning: %p", async (shared, warns) => {
  const { store } = memoryArchive();
  await tenPuts(store);
  await new SampleCluster(store, "b").write(...puts(1)).base();
  await writeMarker(store, originName(shared, 10, { parent: "one" }));
  expect(await restored(store, null)).toMatch(
    warns ? /^entry 1; .*without the last entries of another one: cluster one/ : /^entry 1$/,
  );
  expect(await restored(store, null, "b")).toBe("entry 1");
});

test("K2: an object that one listing has missed is used, and an unreadable one does not advise an earlier state", async () => {
  const { raw, store } = memoryArchive();
  const { logs } = await tenPuts(store);
  const listing = (await raw.list("")).filter(({ name }) => name !== logs[1]);
  spyOn(raw, "list").mockResolvedValueOnce(listing);
  expect(await restored(store, atEntry(6))).toBe("entry 6");
  raw.beforeCall = (_, name) =>
    name === logs[1] ? Promise.reject(new RaftKvError("io", "unreadable")) : undefined;
  expect(await restored(store, atEntry(6))).toBe("unreadable");
  raw.objects.delete(logs[1]);
  expect(await restored(store, atEntry(6))).toMatch(
    /^entry 6 cannot.*the entries 5 to 7.*use --at 5\. The next one is .*revision 8/,
  );
});

test("V4: a log that raises the cluster version beyond this release is refused", async () => {
  const { store } = memoryArchive();
  const cluster = new SampleCluster(store);
  await cluster.write(...puts(1)).base();
  await cluster
    .write({
      kind: "clusterInfo",
      change: { kind: "version", version: MAX_SUPPORTED_CLUSTER_VERSION + 1 },
      ...NO_IDS,
    })
    .log(2);
  expect(await restored(store, null)).toContain("too old for its cluster");
});

test("K5: a state that the later side of a gap shares is restored, and so is one before a damaged base", async () => {
  const { raw, store } = memoryArchive();
  const cluster = tracedCluster(store);
  await cluster.write(...puts(1)).base();
  await tracedCluster(store)
    .write(...puts(9, 9, 9))
    .log(3);
  const last = await cluster.write(...puts(2, 3, 4, 5)).base();
  expect([await restored(store, atEntry(1)), await restored(store, atEntry(5))]).toEqual([
    "entry 1",
    expect.stringContaining("different histories"),
  ]);
  alter(raw, last);
  expect(await restored(store, atEntry(1))).toBe("entry 1");
});

test.each([
  [1, 1],
  [2, 2],
  [3, 1],
  [7, 1],
])("K6: without running checksums, entry %d takes %d replays", async (index, replays) => {
  const { store } = memoryArchive();
  await hashed(new SampleCluster(store), 0);
  using reading = countedReading(store);
  await using state = await openArchivedState(reading, null, atEntry(index));
  expect([reading.states.restored, state.replay.lastIndexVerifiedByHash]).toEqual([
    replays,
    index === 2 ? 3 : index,
  ]);
});

test("K1: a hash at the end of the object with a revision does not carry the restore beyond it", async () => {
  for (const knowsRevision of [true, false]) {
    const { store } = memoryArchive();
    const cluster = tracedCluster(store);
    await cluster.write(...puts(1)).base();
    await cluster.write(...puts(2), { kind: "compact", revision: 2, ...NO_IDS }).log(2, 3, knowsRevision);
    await cluster.hash();
    expect(await restored(store, atRevisionOf(2))).toBe("entry 2");
    expect(await restored(store, atRevisionOf(3))).toContain("revision 4 cannot be restored");
  }
});

test("a restore that has listed the archive again asks for no object that is gone", async () => {
  const { raw, store } = memoryArchive();
  const { cluster, bases, logs } = await tenPuts(store);
  await store.delete(bases[1]);
  raw.beforeCall = async (_, name) => {
    if (name !== bases[0] || !raw.objects.delete(name)) return;
    for (const log of logs) raw.objects.delete(log);
    await new SampleCluster(store).write(...puts(1, 2)).base();
    for (let index = 3; index <= 10; index++) await cluster.log(index, index);
  };
  expect(await restored(store, null)).toBe(
    `entry 10; fake/${bases[0]} is missing. Other objects were used instead`,
  );
});
