import { expect, test, spyOn } from "bun:test";
import { listArchivedHistories, writeMarker } from "../../../src/backup/archive/archive-objects.ts";
import { ArchiveMaintenance } from "../../../src/backup/maintenance/archive-maintenance.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { createLogger } from "../../../src/base/observability/logger.ts";
import { memoryArchive, put, SampleCluster, START_MS, tenPuts } from "../archive/sample-archive.ts";
import { VirtualTime } from "../../virtual-time.ts";

test.each([
  ["delete", "", ["3-30"]],
  ["get", "/log/0000000000000010", ["3-9", "11-30"]],
])("merging goes on beside a failing %s, which is reported", async (failing, part, merged) => {
  const { raw, store } = memoryArchive();
  const cluster = new SampleCluster(store);
  raw.nowMs = () => cluster.machine.clusterTimeMs;
  for (const value of "12") await cluster.write(put("a", value)).base();
  for (let index = 3; index <= 30; index++) await cluster.write(put("a", "3")).log(index);
  raw.beforeCall = (operation, name) =>
    operation === failing && name.includes(part)
      ? Promise.reject(new RaftKvError("permissionDenied", "locked"))
      : undefined;
  const clock = { wallMs: () => START_MS + 30_000, monotonicMs: () => 0 };
  await expect(
    new ArchiveMaintenance({ store, retentionMs: 5000, log: createLogger("test"), clock }).runRound(
      "one",
      true,
    ),
  ).rejects.toThrow("locked");
  const logs = (await listArchivedHistories(store))[0]?.spans.at(-1)?.logs ?? [];
  expect(
    logs.flatMap(({ firstIndex, index }) => (firstIndex < index ? `${firstIndex}-${index}` : [])),
  ).toEqual(merged);
});

/** All objects of `tenPuts` are older than the period when this resolves. */
async function aged() {
  const { raw, store } = memoryArchive();
  const time = new VirtualTime();
  raw.nowMs = () => START_MS;
  const sample = await tenPuts(store);
  const clock = { wallMs: () => START_MS + time.clock.nowMs(), monotonicMs: () => time.clock.nowMs() };
  const upkeep = new ArchiveMaintenance({ store, retentionMs: 60_000, log: time.log, clock });
  await upkeep.runRound("one", false);
  await time.pass(120_000);
  return { raw, store, time, upkeep, ...sample };
}

test("a log stays while its base cannot be removed, and the next round removes both", async () => {
  const { raw, time, upkeep, bases } = await aged();
  raw.beforeCall = (_, name) =>
    name === bases[0] ? Promise.reject(new RaftKvError("io", "locked")) : undefined;
  await expect(upkeep.runRound("one", false)).rejects.toThrow("locked");
  expect([raw.objects.size, time.lines]).toEqual([6, []]);
  raw.beforeCall = () => {};
  expect(await upkeep.runRound("one", false)).toBe(10);
  expect([raw.objects.size, time.lines]).toEqual([
    3,
    [expect.stringMatching(/removed old objects.*"objects":3/)],
  ]);
});

test("only the last note of a stop stays, and a round ends after 64 refused deletes", async () => {
  const { raw, store, upkeep } = await aged();
  await upkeep.runRound("one", false);
  for (let timeMs = 100; timeMs < 200; timeMs++)
    await writeMarker(store, { kind: "quiet", clusterId: "one", index: 10, timeMs });
  const refuse = spyOn(raw, "delete").mockImplementation(() =>
    Promise.reject(new RaftKvError("io", "locked")),
  );
  await expect(upkeep.runRound("one", false)).rejects.toThrow("locked");
  expect(refuse).toHaveBeenCalledTimes(64);
  refuse.mockRestore();
  await upkeep.runRound("one", false);
  expect((await listArchivedHistories(store))[0]?.markers).toMatchObject([{ timeMs: 199 }]);
});

test.each([
  [false, 3],
  [true, 5],
])("K5: a silent history of another agent (with a gap: %p) keeps %d objects", async (hasGap, kept) => {
  const { raw, upkeep, logs } = await aged();
  if (hasGap) raw.objects.delete(logs[1]);
  expect([await upkeep.runRound("one", false, 2), raw.objects.size]).toEqual([0, kept]);
});

test.each(["get", "delete"])("a bug in a %s ends the round at once", async (failing) => {
  const { raw, store, upkeep } = await aged();
  for (const timeMs of [1, 2])
    await writeMarker(store, { kind: "quiet", clusterId: "one", index: 10, timeMs });
  raw.beforeCall = (operation, name) =>
    operation === failing && name.includes("/base/") ? Promise.reject(new TypeError("a bug")) : undefined;
  await expect(upkeep.runRound("one", false)).rejects.toThrow("a bug");
  expect(raw.objects.size).toBe(8);
});

test("a merged object that cannot be removed does not keep later ones", async () => {
  const { raw, cluster, upkeep } = await aged();
  const locked = await cluster.log(9, 9);
  await cluster.write(put("k", "11"), put("k", "12")).log(11);
  const later = await cluster.log(12, 12);
  raw.beforeCall = (_, name) =>
    name === locked ? Promise.reject(new RaftKvError("io", "locked")) : undefined;
  await expect(upkeep.runRound("one", false)).rejects.toThrow("locked");
  expect(raw.objects.has(later)).toBe(false);
});
