import { expect, test, spyOn } from "bun:test";
import { listArchivedHistories } from "../../../src/backup/archive/archive-objects.ts";
import { MissingArchiveKeyError } from "../../../src/backup/objects/encryption.ts";
import type { ObjectStore } from "../../../src/backup/objects/object-store.ts";
import { put } from "../../engine/node/node-cluster.ts";
import { longTest } from "../../long-test.ts";
import { BackedCluster, IDS, type RunningAgent } from "./backed-cluster.ts";

async function archived(minLogBytes?: number): Promise<[BackedCluster, RunningAgent]> {
  const cluster = new BackedCluster();
  await cluster.create("first");
  const agent = cluster.startAgent(minLogBytes);
  await cluster.pass(500);
  await cluster.write(200);
  await cluster.untilArchived();
  return [cluster, agent];
}

/** Writes for a while, and returns the longest time for which the archive has lacked a write of the leader. */
async function worstLagMs(cluster: BackedCluster, durationMs: number): Promise<number> {
  let worstMs = 0;
  for (let ms = 0; ms < durationMs; ms += 20) {
    await cluster.write(20);
    const { spans } = await cluster.catalogue();
    worstMs = Math.max(worstMs, cluster.member().machine.clusterTimeMs - (spans.at(-1)?.last.timeMs ?? 0));
  }
  return worstMs;
}

async function expectComplete(cluster: BackedCluster): Promise<void> {
  const { spans, gaps } = await cluster.catalogue();
  const { revision, clusterTimeMs } = cluster.member().machine;
  expect({ gaps, last: spans.map(({ last }) => last) }).toMatchObject({
    gaps: [],
    last: [{ revision, timeMs: clusterTimeMs }],
  });
}

longTest("the log comes from a follower", async () => {
  const [cluster] = await archived();
  await expectComplete(cluster);
  expect(cluster.leader).toBe(0);
  expect(cluster.servedBytes.map((bytes) => bytes > 0)).toEqual([false, true, false]);
});

longTest.each(["cutOff", "silent"] as const)(
  "the archive stays within a second while its source is %s",
  async (fault) => {
    const [cluster] = await archived();
    await cluster.write(500);
    cluster[fault].add(1);
    expect(await worstLagMs(cluster, 2000)).toBeLessThan(1000);
  },
);

longTest("the archive stays within a second while a base hangs", async () => {
  const [cluster] = await archived(1);
  let bases = 0;
  cluster.store.beforeCall = (_, name) =>
    name.includes("/base/") ? new Promise(() => void (bases += 1)) : undefined;
  await cluster.write(500);
  expect(await worstLagMs(cluster, 3000)).toBeLessThan(1000);
  expect(bases).toBe(1);
});

longTest(
  "a quiet cluster uploads only notes and is not behind, also with a new leader, saved TTLs and a new agent",
  async () => {
    const [cluster, agent] = await archived();
    await cluster.pass(500);
    cluster.store.callLog.length = 0;
    cluster.kill(0);
    await cluster.until(() => cluster.leader !== null);
    await cluster.start(0);
    cluster.propose({ kind: "leaseTimes", savedTtls: [], request: null, routed: null });
    await cluster.pass(1000);
    agent.kill();
    cluster.startAgent();
    await cluster.pass(2000);
    expect(
      cluster.store.callLog.filter((call) => call.startsWith("put") && !call.includes("/quiet/")),
    ).toEqual([]);
    expect(IDS.map((id) => cluster.member(id).node.logFeed.archiveProgress.lagMs)).toEqual([0, 0, 0]);
  },
);

longTest(
  "all members count the lag of a dead agent from the next write on, and keep their log for it across a change of leaders",
  async () => {
    const [cluster, agent] = await archived();
    agent.kill();
    await cluster.pass(1000);
    await cluster.write(2000);
    for (const id of IDS)
      expect(cluster.member(id).node.logFeed.archiveProgress.lagMs).toBeWithin(1900, 2001);
    cluster.kill(0);
    await cluster.write(2000);
    expect(cluster.member().storage.replacedFiles?.isEmpty).toBe(false);
    cluster.startAgent();
    await cluster.untilArchived();
    await expectComplete(cluster);
    // The dead agent counts for half a minute.
    await cluster.clock.advance(30_000);
    await cluster.pass(500);
    expect(cluster.member(2).storage.replacedFiles?.isEmpty).toBe(true);
  },
);

longTest("members give up the log before their disks are full, and the gap is reported", async () => {
  const [cluster, agent] = await archived();
  agent.kill();
  for (const id of IDS) cluster.member(id).diskSpace.availableBytes = 1500;
  await cluster.write(4000);
  expect(IDS.map((id) => cluster.member(id).storage.replacedFiles?.isEmpty)).toEqual([true, true, true]);
  cluster.startAgent();
  await cluster.untilArchived();
  const { spans, gaps } = await cluster.catalogue();
  expect([spans.length, gaps.length, spans[1]?.last.revision]).toEqual([
    2,
    1,
    cluster.member().machine.revision,
  ]);
  expect(cluster.lines.filter((line) => line.startsWith("error: the archive has a gap"))).toHaveLength(1);
});

longTest("a full archive is logged once, and loses nothing", async () => {
  const [cluster] = await archived();
  cluster.lines.length = 0;
  cluster.store.isFull = true;
  await cluster.write(4000);
  cluster.store.isFull = false;
  await cluster.untilArchived();
  await expectComplete(cluster);
  expect(cluster.lines).toEqual([
    "warn: cannot write to the archive; trying again",
    "info: can write to the archive again",
  ]);
});

longTest("a new base is due when the log is as large as the last one", async () => {
  const [cluster] = await archived(1);
  await cluster.write(6000);
  await cluster.untilArchived();
  const { bases = [], logs = [] } = (await cluster.catalogue()).spans[0] ?? {};
  expect(bases.length).toBeGreaterThan(2);
  for (const [at, { index }] of bases.slice(1).entries()) {
    const between = logs.filter((log) => log.index > (bases[at]?.index ?? 0) && log.firstIndex <= index);
    expect(between.reduce((sum, { size }) => sum + size, 0)).toBeGreaterThanOrEqual(bases[at]?.size ?? 0);
  }
});

longTest(
  "a slowly growing log gets a new base in time, so that what is older than the kept period is removed",
  async () => {
    const cluster = new BackedCluster();
    cluster.store.nowMs = () => 1e12 + cluster.clock.nowMs();
    await cluster.create("first");
    cluster.startAgent(1e9, 1000);
    await cluster.write(4000);
    await cluster.untilArchived();
    await expectComplete(cluster);
    const [span] = (await cluster.catalogue()).spans;
    expect((span?.last.timeMs ?? 0) - (span?.first.timeMs ?? 0)).toBeWithin(1000, 3000);
  },
);

longTest("a stop archives the last write, and fails if the archive does not take it", async () => {
  const [cluster, { agent, ended }] = await archived();
  await cluster.write(100);
  await cluster.finish(agent.stop());
  expect(await ended).toBeNull();
  await expectComplete(cluster);

  const next = cluster.startAgent();
  await cluster.pass(500);
  cluster.store.isFull = true;
  await cluster.write(20);
  // `rejects` would wait in a nested event loop, on which the cluster's time must not depend.
  expect(await cluster.finish(next.agent.stop()).catch(String)).toContain("lacks the last writes");
});

longTest(
  "a cluster that replaces another gets its own folder, and what was read of the old one is still uploaded",
  async () => {
    const [cluster] = await archived();
    cluster.store.isFull = true;
    await cluster.write(200);
    await cluster.pass(200);
    const { revision } = cluster.member().machine;
    await cluster.create("second");
    cluster.propose(put("new", "1"));
    await cluster.pass(2000);
    cluster.store.isFull = false;
    await cluster.pass(4000);
    const folders = await listArchivedHistories(cluster.store);
    expect(folders.map(({ clusterId, spans }) => [clusterId, spans.at(-1)?.last.revision])).toEqual([
      ["first", revision],
      ["second", 2],
    ]);
  },
);

test("a quiet cluster whose objects were deleted is stored again", async () => {
  const cluster = new BackedCluster();
  await cluster.create("first");
  cluster.startAgent(1e9, 2000);
  await cluster.write(200);
  await cluster.untilArchived();
  await cluster.pass(1500);
  cluster.store.objects.clear();
  await cluster.until(() => cluster.store.objects.keys().some((name) => name.includes("/base/")));
  await expectComplete(cluster);
});

test("an agent that lacks the key of the archive ends, and adds nothing", async () => {
  const [cluster, first] = await archived();
  first.kill();
  const refusal = new MissingArchiveKeyError("the base is encrypted");
  const store = Object.assign(cluster.store, { isObjectEncryptedDifferently: () => Promise.reject(refusal) });
  await cluster.write(200);
  const names = [...cluster.store.objects.keys()];
  expect(await cluster.finish(cluster.startAgent(1e9, 1e9, { store }).ended)).toBe(refusal);
  expect([...cluster.store.objects.keys()]).toEqual(names);
});

test("the store is told the size of a base in advance, so that it can choose the size of its parts", async () => {
  const cluster = new BackedCluster();
  await cluster.create("first");
  const store: ObjectStore = cluster.store;
  const uploads = spyOn(store, "put");
  cluster.startAgent(undefined, undefined, { store });
  await cluster.untilArchived();
  const base = (await cluster.catalogue()).spans[0]?.bases[0];
  expect(uploads).toHaveBeenCalledWith(base?.name, expect.anything(), base?.size);
});
