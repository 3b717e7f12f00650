import { expect, test } from "bun:test";
import { tmpdir } from "node:os";
import { listArchivedHistories, writeMarker } from "../../../src/backup/archive/archive-objects.ts";
import { openArchivedState } from "../../../src/backup/archive/archived-state.ts";
import type { RestoreTargetPoint } from "../../../src/backup/archive/choice.ts";
import type { ObjectStore } from "../../../src/backup/objects/object-store.ts";
import { Random } from "../../../src/base/random.ts";
import type { Command } from "../../../src/engine/kv/commands/command.ts";
import { NewerFormatError } from "../../../src/engine/storage/refusal.ts";
import { stateDigest } from "../../../src/sim/checks/state-digest.ts";
import { EVERY_KEY } from "../../engine/kv/command-arbitrary.ts";
import { longTest } from "../../long-test.ts";
import { alter, memoryArchive, NO_IDS, put, SampleCluster, START_MS, tenPuts } from "./sample-archive.ts";

const revision = (at: number): RestoreTargetPoint => ({ kind: "revision", revision: at });
const second = (at: number): RestoreTargetPoint => ({ kind: "time", timeMs: START_MS + 1000 * at });

async function restored(
  store: ObjectStore,
  point: RestoreTargetPoint | null,
  clusterId: string | null = null,
) {
  await using state = await openArchivedState({ store, scratchDirectory: tmpdir() }, clusterId, point);
  const { replay, warnings } = state;
  return {
    ...replay.appliedPosition,
    digest: stateDigest(replay.stateMachine.state),
    clusterId: replay.base.clusterId,
    warnings,
  };
}

function randomCommand(random: Random, present: number): Command {
  const [key, lease, earlier] = [`k${random.int(0, 5)}`, BigInt(random.int(1, 3)), random.int(1, present)];
  // It is refused if the revision that it reads is compacted.
  const success = [
    { ...EVERY_KEY, range: { start: "k", end: "l" }, revision: earlier },
    { kind: "put", key, value: "t", lease: 0n, wantsFormer: false },
  ] as const;
  const commands: readonly Command[] = [
    put(key, `${present}`),
    put(key, "leased", lease),
    { kind: "put", key, value: "once", request: { clientId: 1, requestId: random.int(1, 3) }, routed: null },
    { kind: "grantLease", lease, ttlSeconds: 60, ...NO_IDS },
    { kind: "revokeLease", lease, ...NO_IDS },
    { kind: "compact", revision: earlier, ...NO_IDS },
    { kind: "auth", change: { kind: "addUser", user: key, passwordHash: null }, ...NO_IDS },
    { kind: "operation", operation: { kind: "transaction", compare: [], success, failure: [] }, ...NO_IDS },
  ];
  return commands[random.int(0, commands.length - 1)] as Command;
}

longTest.each([1, 2, 3])(
  "K1: every revision and time of an archive gives the cluster's state (seed %d)",
  async (seed) => {
    const [random, { store }] = [new Random(seed), memoryArchive()];
    const cluster = new SampleCluster(store);
    await cluster.write(put("first", "")).base();
    for (let round = 0; round < 12; round++) {
      const first = cluster.machine.appliedIndex + 1;
      for (let count = random.int(1, 6); count > 0; count--)
        cluster.write(randomCommand(random, cluster.machine.revision));
      await cluster.log(random.int(Math.max(2, first - 3), first), undefined, round % 3 !== 2);
      if (round % 4 === 1) await cluster.base();
    }
    for (const [at, state] of cluster.states.entries()) {
      expect(
        await restored(store, {
          kind: "time",
          timeMs: state.timeMs + (at + 1 < cluster.states.length ? (at % 2) * 999 : 0),
        }),
      ).toMatchObject(state);
      if (cluster.states[at - 1]?.revision !== state.revision)
        expect(await restored(store, revision(state.revision))).toMatchObject(state);
    }
    expect(await restored(store, null)).toMatchObject({ ...cluster.states.at(-1), warnings: [] });
  },
);

test("the values of the log do not stay in memory", async () => {
  const { store } = memoryArchive();
  const cluster = new SampleCluster(store);
  await cluster.write(put("first", "")).base();
  for (let n = 2; n < 14; n++) await cluster.write(put(`k${n}`, `${n}-`.repeat(40_000 + n))).log(n);
  await using state = await openArchivedState({ store, scratchDirectory: tmpdir() }, null, null);
  const spools = state.replay.stateMachine.store.segments.all().map(({ values }) => values);
  expect(spools.reduce((sum, { size, writtenBytes }) => sum + size - writtenBytes, 0)).toBeLessThan(400_000);
  for (let n = 2; n < 14; n++)
    expect(state.replay.stateMachine.get(`k${n}`)).toBe(`${n}-`.repeat(40_000 + n));
});

test.each(["missing", "truncated", "altered"])(
  "K2: a log object that is %s gets a refusal with the last time",
  async (how) => {
    const { raw, store } = memoryArchive();
    const { cluster, logs } = await tenPuts(store);
    const object = raw.objects.get(logs[1]) ?? { bytes: Buffer.alloc(0) };
    if (how === "missing") raw.objects.delete(logs[1]);
    else if (how === "altered") alter(raw, logs[1]);
    else object.bytes = object.bytes.subarray(0, -1);
    for (const point of [revision(6), second(5.5)]) {
      const error = await restored(store, point).catch((thrown: unknown) => thrown);
      expect(error).toMatchObject({ code: "corruption" });
      expect(String(error)).toContain(
        how === "missing" ? "one/log/0000000000000005-* is missing" : `${logs[1]} is ${how}`,
      );
      expect(String(error)).toContain("can be restored is 2026-03-01T14:00:04.000Z (revision 5): use --at 5");
    }
    for (const [point, index] of [
      [revision(5), 4],
      [second(4), 4],
      [revision(8), 7],
      [null, 10],
    ] as const)
      expect(await restored(store, point)).toMatchObject({ ...cluster.states[index - 1] });
    await cluster.log(3, 6);
    expect(await restored(store, revision(6))).toMatchObject({ ...cluster.states[4] });
  },
);

test("K2: the latest state is refused, and not an earlier one given, if the end of the log is damaged or cut off", async () => {
  const { raw, store } = memoryArchive();
  const { cluster, logs } = await tenPuts(store);
  alter(raw, logs[2]);
  for (const point of [null, second(60)]) await expect(restored(store, point)).rejects.toThrow("use --at 8");
  raw.objects.delete(logs[2]);
  // Only the hash shows that the log went on.
  await expect(restored(store, null)).rejects.toThrow("entries 8 to 10");
  await cluster.log(10);
  for (const point of [null, second(60)])
    await expect(restored(store, point)).rejects.toThrow("entries 8 to 9");
});

test("K2: an older base replaces a damaged one", async () => {
  const { raw, store } = memoryArchive();
  const { cluster, bases } = await tenPuts(store);
  alter(raw, bases[1]);
  const warnings = [expect.stringContaining(`${bases[1]} is altered`)];
  expect(await restored(store, null)).toMatchObject({ ...cluster.states[9], warnings });
  alter(raw, bases[0]);
  await expect(restored(store, null)).rejects.toThrow("Nothing before it can be restored");
});

test("a restore continues when objects are merged under it", async () => {
  const { raw, store } = memoryArchive();
  const { cluster, logs } = await tenPuts(store);
  raw.beforeCall = async (operation, name) => {
    if (operation !== "get" || name !== logs[0]) return;
    await cluster.log(2, 7);
    for (const merged of logs.slice(0, 2)) raw.objects.delete(merged);
  };
  expect(await restored(store, revision(7))).toMatchObject({ ...cluster.states[5] });
});

test("a point outside the archive is refused", async () => {
  const { store } = memoryArchive();
  await expect(restored(store, null)).rejects.toThrow("has no backup yet");
  await tenPuts(store);
  const coverage = "one has 2026-03-01T14:00:01.000Z (revision 2) to 2026-03-01T14:00:10.000Z (revision 11)";
  for (const point of [revision(1), revision(12), second(0)])
    await expect(restored(store, point)).rejects.toThrow(coverage);
  await writeMarker(store, { kind: "quiet", clusterId: "one", index: 7, timeMs: START_MS + 99_000 });
  await expect(restored(store, second(60))).rejects.toThrow("For its last state, use --at 11");
});

test("K6: two histories that an agent of release 0.3 has joined are refused", async () => {
  const { store } = memoryArchive();
  const [first, other] = [new SampleCluster(store), new SampleCluster(store)];
  await first.write(put("a", "1")).base();
  await first.write(put("lost", "1")).log(2);
  await first.hash();
  await other.write(put("a", "1"), put("b", "2"), put("c", "3"), put("d", "4")).log(3);
  await other.hash();
  for (const point of [null, revision(4), second(3)])
    await expect(restored(store, point)).rejects.toThrow("may join two histories");
  expect(await restored(store, revision(3))).toMatchObject({ ...first.states[1] });
});

test("K3: a time finds its cluster, and a point that several clusters have is refused", async () => {
  const { store } = memoryArchive();
  await tenPuts(store);
  // Restored to the second second, and running from the 21st on.
  const successor = new SampleCluster(store, "two/2");
  await successor.write(put("k1", "v1"), put("k2", "v2")).base();
  await successor.idle(18_000).write(put("a", "1"), put("b", "2")).log(3);
  const clusterOf = async (point: RestoreTargetPoint | null): Promise<string> =>
    (await restored(store, point)).clusterId;
  const points = [second(1), second(5), revision(9), second(21), second(22), null];
  await expect(clusterOf(null)).rejects.toThrow("several clusters");
  await writeMarker(store, {
    kind: "origin",
    clusterId: "two/2",
    index: 2,
    parent: "one",
    parentLastIndex: 10,
    timeMs: START_MS + 20_000,
  });
  expect(await Promise.all(points.map(clusterOf))).toEqual(["one", "one", "one", "two/2", "two/2", "two/2"]);
  await expect(clusterOf(revision(4))).rejects.toThrow("Choose one with --from-cluster ID");
  expect(await restored(store, revision(4), "two/2")).toMatchObject({ ...successor.states[2] });
  await expect(restored(store, null, "three")).rejects.toThrow("has no cluster three");
  const third = new SampleCluster(store, "third", START_MS + 100_000);
  await third.write(put("a", "1")).base();
  await third.idle(60_000).write(put("a", "2")).log(2);
  expect(await clusterOf(second(130))).toBe("third");
  const rival = new SampleCluster(store, "rival", START_MS + 18_000);
  await rival.write(put("a", "1")).base();
  await rival.write(put("a", "2"), put("a", "3"), put("a", "4")).log(2);
  for (const point of [second(21), second(50)])
    await expect(clusterOf(point)).rejects.toThrow("several clusters");
});

test("O4: an archive of a later format is refused as newer, and other files are ignored", async () => {
  const { store } = memoryArchive();
  await tenPuts(store);
  for (const name of ["one/log/notes.txt", "one/notes/runbook.v3", "notes/runbook.v2"])
    await store.put(name, Buffer.from("x"));
  expect((await listArchivedHistories(store))[0]?.objects).toHaveLength(6);
  await store.put("one/index/0000000000000011.v3", Buffer.from("x"));
  await expect(restored(store, null)).rejects.toBeInstanceOf(NewerFormatError);
});
