import { expect, test } from "bun:test";
import { tmpdir } from "node:os";
import { dirname } from "node:path";
import { generateIdentity } from "age-encryption";
import type { SourceMember } from "../../../src/backup/agent/sources.ts";
import {
  listArchivedHistories,
  writeMarker,
  writeStateHash,
} from "../../../src/backup/archive/archive-objects.ts";
import { openArchivedState } from "../../../src/backup/archive/archived-state.ts";
import { ArchiveKeyring, MissingArchiveKeyError } from "../../../src/backup/objects/encryption.ts";
import { EnvelopeStore } from "../../../src/backup/objects/envelope.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { archiveWarnings } from "../../../src/health/archives.ts";
import { MemoryDisk } from "../../../src/sim/world/memory-file-system.ts";
import { contents } from "../../engine/storage/sample-log.ts";
import { FaultyObjectStore } from "../../../src/sim/backup/faulty-store.ts";
import { BackedCluster, IDS } from "./backed-cluster.ts";
import { makeDirectoryDurably, replaceFile } from "../../../src/engine/storage/fs/durable-files.ts";
import type { RestoreTargetPoint } from "../../../src/backup/archive/choice.ts";
import { longTest } from "../../long-test.ts";

async function archived(keepMs?: number) {
  const cluster = new BackedCluster();
  cluster.store.nowMs = () => 1e12 + cluster.clock.nowMs();
  await cluster.create("c");
  const agent = cluster.startAgent(undefined, keepMs);
  await cluster.untilArchived();
  await cluster.write(200);
  await cluster.untilArchived();
  return { cluster, agent };
}

async function restart(cluster: BackedCluster, disks = cluster.disks) {
  for (const id of IDS) cluster.kill(id);
  cluster.disks = disks;
  for (const id of IDS) await cluster.start(id);
  await cluster.until(() => cluster.leader !== null);
}

async function copyOf(disk: MemoryDisk) {
  const copy = new MemoryDisk();
  const fs = copy.mount();
  for (const [path, text] of Object.entries(await contents(disk.mount(), "state"))) {
    await makeDirectoryDurably(fs, dirname(path));
    await replaceFile(fs, path, Buffer.from(text, "latin1"));
  }
  return copy;
}

async function restored(
  { store }: BackedCluster,
  id: string | null = null,
  point: RestoreTargetPoint | null = null,
) {
  await using state = await openArchivedState({ store, scratchDirectory: tmpdir() }, id, point);
  return state.replay.stateMachine.get("k0");
}

const problemsOf = (cluster: BackedCluster) =>
  cluster
    .member()
    .node.logFeed.archiveProgress.statuses()
    .flatMap((each) => archiveWarnings(each).map(([kind]) => `${each.name} ${kind}`));

const choiceOf = (cluster: BackedCluster) =>
  cluster.member().node.logFeed.archiveProgress.statuses()[0]?.choice;

longTest.each([
  ["running", 600],
  ["away", 100],
  ["away", 240],
  ["away", 3000],
])(
  "K5: older disks get a new history, with an agent that is %s for %d ms of writes",
  async (how, writeMs) => {
    const { cluster, agent } = await archived();
    const older = await Promise.all(cluster.disks.map(copyOf));
    const [shared, { revision }] = [cluster.member().machine.get("k0"), cluster.member().machine];
    await cluster.write(200);
    await cluster.untilArchived();
    const lost = cluster.member().machine.get("k0");
    if (how === "away") agent.kill();
    await restart(cluster, older);
    await cluster.write(writeMs);
    if (how === "away") cluster.startAgent();
    await cluster.untilArchived();
    expect(await restored(cluster).catch(String)).toMatch(
      /cluster c\.1 has .* 7 keys.*cluster c\.2 has .* 7 keys/,
    );
    expect([await restored(cluster, "c.1"), await restored(cluster, "c.2")]).toEqual([
      lost,
      cluster.member().machine.get("k0"),
    ]);
    expect(await restored(cluster, null, { kind: "revision", revision })).toBe(shared);
    expect(
      await restored(cluster, null, { kind: "revision", revision: revision + 1 }).catch(String),
    ).toContain("several");
    await cluster.pass(3500);
    expect(choiceOf(cluster)).toContain("--from-cluster c.2");
  },
);

longTest.each(["running", "away"])(
  "K5: a longer history that is copied into the folder of an agent that is %s",
  async (how) => {
    const { cluster, agent } = await archived();
    const [older, objects] = [await Promise.all(cluster.disks.map(copyOf)), new Map(cluster.store.objects)];
    agent.kill();
    await cluster.write(300);
    const second = cluster.startAgent();
    await cluster.untilArchived();
    second.kill();
    const offsite = new Map(cluster.store.objects);
    for (const name of offsite.keys()) if (!objects.has(name)) cluster.store.objects.delete(name);
    await restart(cluster, older);
    const third = cluster.startAgent();
    await cluster.write(40);
    await cluster.untilArchived();
    if (how === "away") third.kill();
    for (const [name, object] of offsite) cluster.store.objects.set(name, object);
    await cluster.pass(4000);
    expect(await restored(cluster, "c.1").catch(String)).toContain("belong to different histories");
    if (how === "running") expect(await restored(cluster, "c.2")).toBe(cluster.member().machine.get("k0"));
  },
);

longTest("K5: a history beyond a gap does not pass for the continuation of another one", async () => {
  const { cluster, agent } = await archived();
  const [older, offsite] = [await Promise.all(cluster.disks.map(copyOf)), new FaultyObjectStore()];
  agent.kill();
  await cluster.write(400);
  const second = cluster.startAgent(undefined, undefined, { store: offsite });
  await cluster.untilArchived();
  second.kill();
  await restart(cluster, older);
  const third = cluster.startAgent();
  await cluster.write(40);
  await cluster.untilArchived();
  third.kill();
  for (const [name, object] of offsite.objects) cluster.store.objects.set(name, object);
  for (const point of [null, { kind: "revision", revision: cluster.member().machine.revision } as const])
    expect(await restored(cluster, null, point).catch(String)).toContain("belong to different histories");
});

longTest("K6: the last writes of a lost cluster wait for the volume that has their base", async () => {
  const { cluster } = await archived();
  cluster.store.isFull = true;
  await cluster.write(100);
  await cluster.pass(300);
  const last = cluster.member().machine.get("k0");
  await cluster.create("empty");
  await cluster.pass(2000);
  const volume = new Map(cluster.store.objects);
  cluster.store.objects.clear();
  await cluster.pass(3500);
  cluster.store.isFull = false;
  await cluster.pass(3500);
  cluster.store.objects.clear();
  for (const [name, object] of volume) cluster.store.objects.set(name, object);
  await cluster.pass(3500);
  expect(await restored(cluster, "c")).toBe(last);
});

test("K3: a restored copy does not replace a quiet cluster that still runs", async () => {
  const { cluster } = await archived();
  const index = (await cluster.catalogue()).objects.at(-1)?.index ?? 0;
  await writeMarker(cluster.store, {
    kind: "origin",
    clusterId: "drill",
    index,
    parent: "c",
    parentLastIndex: index,
    timeMs: 1,
  });
  await writeStateHash(cluster.store, "drill", index + 1, "");
  await cluster.pass(3500);
  expect(await restored(cluster).catch(String)).toContain("several clusters");
  expect(choiceOf(cluster)).toContain("--from-cluster c.1");
});

test("K7: members that return with older disks take no report about the history that they have lost", async () => {
  const { cluster } = await archived();
  const older = await Promise.all(cluster.disks.map(copyOf));
  await cluster.write(200);
  await cluster.untilArchived();
  for (const id of IDS) cluster.kill(id);
  await cluster.pass(1500);
  for (const id of IDS) cluster.cutOff.add(id);
  cluster.disks = older;
  for (const id of IDS) await cluster.start(id);
  await cluster.pass(3000);
  expect(IDS.map((id) => cluster.member(id).node.logFeed.archiveProgress.lagMs)).not.toContain(0);
});

test("K7: an older copy of the archive that takes no writes is a problem", async () => {
  const { cluster, agent } = await archived();
  const names = new Set(cluster.store.objects.keys());
  await cluster.write(100);
  await cluster.untilArchived();
  agent.kill();
  for (const name of cluster.store.objects.keys()) if (!names.has(name)) cluster.store.objects.delete(name);
  cluster.store.isFull = true;
  cluster.startAgent();
  await cluster.pass(2000);
  expect(problemsOf(cluster)).toEqual(["archive backupFailing"]);
});

test("K3: a cluster that comes back empty is not the latest state", async () => {
  const { cluster } = await archived();
  await cluster.create("empty");
  await cluster.untilArchived();
  expect(await restored(cluster).catch(String)).toMatch(/with 0 keys/);
});

test("K3: a time after the last write is restored only if the agent has seen the cluster quiet", async () => {
  const { cluster, agent } = await archived();
  const point = { kind: "time", timeMs: 1e12 + cluster.clock.nowMs() } as const;
  expect(await restored(cluster, null, point).catch(String)).toContain("the archive ends at");
  await cluster.finish(agent.agent.stop());
  expect(await restored(cluster, null, point)).toBe(cluster.member().machine.get("k0"));
  expect(await restored(cluster, null, { ...point, timeMs: point.timeMs + 1000 }).catch(String)).toContain(
    "the archive ends at",
  );
});

test.each(["base", "log"])(
  "K6: a damaged %s is a problem, until a new base has replaced it",
  async (kind) => {
    const { cluster, agent } = await archived();
    agent.kill();
    cluster.store.damage(
      [...cluster.store.objects.keys()].findLast((name) => name.includes(`/${kind}/`)) ?? "",
    );
    cluster.store.isFull = true;
    cluster.startAgent();
    await cluster.pass(1500);
    expect(problemsOf(cluster)).toEqual(["archive backupFailing"]);
    expect(cluster.member().node.logFeed.archiveProgress.lagMs).toBeGreaterThan(1500);
    cluster.store.isFull = false;
    await cluster.until(() => problemsOf(cluster).length === 0);
    expect(await restored(cluster)).toBe(cluster.member().machine.get("k0"));
  },
);

longTest("K7: each archive counts by itself, also after a restart, until it is forgotten", async () => {
  const { cluster } = await archived();
  const bucket = Object.assign(new FaultyObjectStore(), { isDown: true });
  const second = cluster.startAgent(undefined, undefined, { archiveName: "bücket", store: bucket });
  await cluster.pass(1000);
  expect(problemsOf(cluster)).toEqual(["bücket backupFailing"]);
  second.kill();
  await cluster.write(600);
  await restart(cluster);
  await cluster.pass(3000);
  expect(problemsOf(cluster)).toEqual(["bücket backupSilent"]);
  await cluster.finish(
    Promise.resolve(
      cluster.member().service.ForgetArchive({ clusterId: "c", archive: "bücket" }, {} as never),
    ),
  );
  expect(problemsOf(cluster)).toEqual([]);
});

test("K6: a stop replaces a base that was cut short after its proof", async () => {
  const { cluster, agent } = await archived();
  await cluster.pass(3000);
  cluster.store.damage(
    [...cluster.store.objects.keys()].find((name) => name.includes("/base/")) ?? "",
    "truncate",
  );
  await cluster.finish(agent.agent.stop());
  expect(await restored(cluster)).toBe(cluster.member().machine.get("k0"));
});

longTest.each(["cut short", "overwritten with another key"])(
  "K6: an object that is %s before its first listing brings a new base",
  async (harm) => {
    const cluster = new BackedCluster();
    await cluster.create("c");
    const store = new EnvelopeStore(cluster.store, null, Infinity);
    const rival = new EnvelopeStore(
      cluster.store,
      await ArchiveKeyring.parse("key", await generateIdentity()),
    );
    cluster.startAgent(undefined, undefined, { store });
    await cluster.untilArchived();
    await cluster.write(harm === "cut short" ? 2000 : 100);
    await cluster.untilArchived();
    const name = (await cluster.catalogue()).spans[0]?.logs[0]?.name ?? "";
    if (harm === "cut short") cluster.store.damage(name, "truncate");
    else await rival.put(name, store.get(name));
    await cluster.until(() => cluster.lines.includes("error: the proof has failed"), 4000);
    await cluster.pass(2000);
    expect(problemsOf(cluster)).toEqual(harm === "cut short" ? [] : ["archive backupFailing"]);
    await cluster.until(() => problemsOf(cluster).length === 0);
    await using state = await openArchivedState({ store, scratchDirectory: tmpdir() }, null, null);
    expect(state.replay.stateMachine.get("k0")).toBe(cluster.member().machine.get("k0"));
  },
);

test("K6: a stop fails if no proof could be made", async () => {
  const cluster = new BackedCluster();
  await cluster.create("c");
  const { agent } = cluster.startAgent(undefined, undefined, {
    runTestRestore: () => Promise.reject(new RaftKvError("io", "no temporary space")),
  });
  await cluster.write(1000);
  expect(await cluster.finish(agent.stop()).catch(String)).toContain("could not be proven: no temporary");
});

test("a stop fails if the agent has lost its cluster", async () => {
  const { cluster, agent } = await archived();
  for (const id of IDS) cluster.silent.add(id);
  await cluster.write(600);
  expect(await cluster.finish(agent.agent.stop()).catch(String)).toContain("may lack the last writes");
});

test.each(["unavailable", "diskFull"] as const)(
  "a first base that fails as %s leaves no gap",
  async (code) => {
    const cluster = new BackedCluster();
    await cluster.create("c");
    cluster.store.beforeCall = (_, name) =>
      name.includes("/base/") ? Promise.reject(new RaftKvError(code, "no")) : undefined;
    cluster.startAgent();
    await cluster.write(1000);
    cluster.store.beforeCall = () => {};
    await cluster.untilArchived();
    expect((await listArchivedHistories(cluster.store)).map(({ gaps }) => gaps)).toEqual([[]]);
  },
);

longTest("a full archive without a usable base still removes what has expired", async () => {
  const { cluster } = await archived(2000);
  await cluster.write(2500);
  await cluster.untilArchived();
  const { bases = [], logs = [] } = (await cluster.catalogue()).spans[0] ?? {};
  cluster.store.isFull = true;
  cluster.store.objects.delete(logs.at(-1)?.name ?? "");
  await cluster.pass(5000);
  expect(bases.map(({ name }) => cluster.store.objects.has(name)).slice(-2)).toEqual([false, true]);
});

test("an object tells whether the keys have changed since it was written", async () => {
  const [raw, a, b] = [new FaultyObjectStore(), await generateIdentity(), await generateIdentity()];
  const storeOf = async (keys: string) => new EnvelopeStore(raw, await ArchiveKeyring.parse("key", keys));
  await (await storeOf(a)).put("x", Buffer.from("x"));
  expect(
    await Promise.all(
      [a, b, `${a}\n${b}`].map(async (keys) => (await storeOf(keys)).isObjectEncryptedDifferently("x")),
    ),
  ).toEqual([false, true, true]);
  await expect(new EnvelopeStore(raw).isObjectEncryptedDifferently("x")).rejects.toBeInstanceOf(
    MissingArchiveKeyError,
  );
});

longTest.each([
  ["returns", [0], "c"],
  ["does not return", [0, 1], "other"],
])(
  "N2: the agent %s to its cluster after an outage in which the names %j led to another one",
  async (_, stale, last) => {
    const cluster = new BackedCluster();
    const other = new BackedCluster(0, cluster.clock);
    await cluster.create("c");
    await other.create("other");
    let isStale = false;
    const sourceNamed = (id: number): SourceMember =>
      (isStale && stale.includes(id) ? other : cluster).sourceOf(id, cluster.clock);
    const named = IDS.map((id): SourceMember => ({
      isAtConfiguredAddress: true,
      call: (...call) => sourceNamed(id).call(...call),
      takeBase: (...args) => sourceNamed(id).takeBase(...args),
    }));
    cluster.startAgent(undefined, undefined, {
      sourceMembers: { all: named, discoverMembers: async () => {} },
    });
    await cluster.untilArchived();
    for (const id of IDS) cluster.kill(id);
    isStale = true;
    await other.untilArchived();
    await restart(cluster);
    await cluster.pass(6000);
    const followed = last === "c" ? cluster : other;
    await followed.write(100);
    await followed.untilArchived();
    expect(cluster.lines.filter((line) => line === "info: archiving")).toHaveLength(last === "c" ? 3 : 2);
  },
);
