import { expect, test } from "bun:test";
import { tmpdir } from "node:os";
import { lastCommonIndex } from "../../../src/backup/archive/ancestry.ts";
import { ArchiveHistorySource } from "../../../src/backup/archive/archive-history-source.ts";
import { openArchivedState } from "../../../src/backup/archive/archived-state.ts";
import { openSnapshotSource } from "../../../src/backup/restore-source.ts";
import { inspectLog } from "../../../src/backup/inspection.ts";
import { requireDefined } from "../../../src/base/assert.ts";
import { MemoryDisk } from "../../../src/sim/world/memory-file-system.ts";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";
import { isHistoryOfCluster } from "../../../src/cli/commands/keys/undo-source.ts";
import { encodeCopiedKeyVersion } from "../../../src/engine/kv/standby/items.ts";
import { EMPTY_STANDBY_UPDATE, type StandbyUpdate } from "../../../src/engine/kv/standby/standby-step.ts";
import { restoredInitialState } from "../../../src/engine/storage/recovery/restored-state.ts";
import { put } from "../../engine/node/node-cluster.ts";
import { longTest } from "../../long-test.ts";
import { BackedCluster, IDS } from "./backed-cluster.ts";

const range = { start: "", end: null };

/** The key "k" gets the name of its history and the revision. */
const puts = (history: string, ...revisions: number[]) => ({
  items: Buffer.concat(
    revisions.map((at) =>
      encodeCopiedKeyVersion(
        encodeMessage([
          [1, "k"],
          [2, 2],
          [3, at],
          [4, at - 1],
          [5, history + at],
        ]),
      ),
    ),
  ),
});

async function step(cluster: BackedCluster, fields: Partial<StandbyUpdate>) {
  const sequence = (cluster.member().machine.clusterInfo.standby?.sequence ?? 0) + 1;
  cluster.propose({
    kind: "standby",
    step: { ...EMPTY_STANDBY_UPDATE, agent: 7, sequence, ...fields },
    request: null,
    routed: null,
  });
  await cluster.pass(30);
}

/** It has loaded revision 2, and followed 3 to 5 in one entry. */
async function archivedStandby() {
  const cluster = new BackedCluster();
  await cluster.create("c");
  await step(cluster, { action: "claim" });
  await step(cluster, { action: "load", ...puts("a", 2), revision: 2 });
  const agent = cluster.startAgent();
  await cluster.untilArchived();
  await step(cluster, puts("a", 3, 4, 5));
  await cluster.untilArchived();
  return { cluster, agent };
}

const open = ({ store }: BackedCluster, revision: number | null, id: string | null = null) =>
  openArchivedState(
    { store, scratchDirectory: tmpdir() },
    id,
    revision === null ? null : { kind: "revision", revision },
  );

async function restored(...args: Parameters<typeof open>) {
  await using state = await open(...args);
  return state.replay.stateMachine.get("k");
}

const historyOf = async (cluster: BackedCluster) =>
  new ArchiveHistorySource(
    { store: cluster.store, scratchDirectory: tmpdir() },
    await cluster.catalogue(),
    () => {},
  );

async function changed(source: ArchiveHistorySource, firstRevision: number, lastRevision: number) {
  const pages = await Array.fromAsync(source.changes({ range, firstRevision, lastRevision }));
  return pages.flatMap(({ changes }) => changes.map(({ revision }) => revision));
}

test("K1: each revision of a step is restored, and none of a refused step", async () => {
  const { cluster } = await archivedStandby();
  await step(cluster, puts("misfit", 6, 7, 9));
  await step(cluster, { ...puts("superseded", 6, 7), agent: 8 });
  await step(cluster, { action: "stage", ...puts("a", 6, 7) });
  await step(cluster, { parts: 1, ...puts("a", 8, 9) });
  await cluster.untilArchived();
  await using source = await historyOf(cluster);
  for (let revision = 2; revision <= 9; revision++) {
    expect(await restored(cluster, revision)).toBe(`a${revision}`);
    expect(await Array.fromAsync(source.keys({ range, revision }))).toMatchObject([
      [{ value: `a${revision}` }],
    ]);
  }
  expect(await changed(source, 4, 7)).toEqual([4, 5, 6, 7]);
});

test.each([
  [4, 1],
  [5, 0],
])("K5: the state of revision %d shares all but %d of its entries", async (revision, cut) => {
  const { cluster } = await archivedStandby();
  await using state = await open(cluster, revision);
  const { appliedIndex, lineage } = state.replay.stateMachine;
  expect(lastCommonIndex(await cluster.catalogue(), { appliedIndex, waypoints: lineage.samples })).toBe(
    appliedIndex - cut,
  );
});

test.each([
  ["running", 3],
  ["running", 20],
  ["away", 3],
  ["away", 20],
])("K8: with an agent that is %s, the load of revision %d begins a history", async (how, revision) => {
  const { cluster, agent } = await archivedStandby();
  const former = await cluster.catalogue();
  if (how === "away") agent.kill();
  await step(cluster, { action: "load", ...puts("b", revision), revision, compactedRevision: revision });
  if (how === "away") {
    await cluster.finish(cluster.member().node.maintenance.takeSnapshot());
    for (const id of IDS) cluster.kill(id);
    for (const id of IDS) await cluster.start(id);
    cluster.startAgent();
  }
  await cluster.untilArchived();
  await step(cluster, puts("b", revision + 1));
  await cluster.untilArchived();
  expect(await restored(cluster, null, "c.1")).toBe("a5");
  expect(await restored(cluster, null, "c.2")).toBe(`b${revision + 1}`);
  await expect(restored(cluster, 4)).rejects.toThrow("--from-cluster");
  await expect(restored(cluster, 10)).rejects.toThrow("does not cover");
  const { appliedIndex, logFeed } = cluster.member().node;
  const running = { clusterId: "c", appliedIndex, waypoints: logFeed.lineageSamples };
  expect([isHistoryOfCluster(former, running), lastCommonIndex(former, running)]).toEqual([false, 0]);
  expect(cluster.lines.filter((line) => line.startsWith("error"))).toEqual([]);
});

test("K8: a standby has no backup before its first load", async () => {
  const cluster = new BackedCluster();
  await cluster.create("c");
  // A lineage begins with the first command, even a refused one.
  await step(cluster, {});
  cluster.startAgent();
  await cluster.untilArchived();
  await step(cluster, { action: "claim" });
  const { archiveProgress } = cluster.member().node.logFeed;
  await cluster.until(() => archiveProgress.statuses().some(({ fault }) => fault.includes("has not loaded")));
  await expect(restored(cluster, null)).rejects.toThrow("cannot be restored");
  await step(cluster, { action: "load", ...puts("a", 2), revision: 2 });
  await cluster.untilArchived();
  expect(await restored(cluster, null)).toBe("a2");
});

test("K2: a revision that a takeover has skipped is refused", async () => {
  const { cluster } = await archivedStandby();
  await step(cluster, { action: "open", revision: 1000 });
  cluster.propose(put("k", "own"));
  await cluster.untilArchived();
  await expect(restored(cluster, 500)).rejects.toThrow("skipped");
  expect([await restored(cluster, 1000), await restored(cluster, 1001)]).toEqual(["a5", "own"]);
  await using source = await historyOf(cluster);
  const before = await source.lookUpRevisionTime({ revision: 4 });
  expect(await changed(source, 4, 1001)).toEqual([4, 5, 1001]);
  expect(await changed(source, 500, 1001)).toEqual([1001]);
  expect(await source.lookUpRevisionTime({ revision: 4 })).toEqual(before);
  expect((await source.lookUpRevisionTime({ revision: 1001 })).timeMs).toBeGreaterThan(before.timeMs);
  await expect(source.lookUpRevisionTime({ revision: 500 })).rejects.toThrow("skipped");
});

longTest("an idle standby causes no upload and no lag", async () => {
  const { cluster } = await archivedStandby();
  const { objects } = await cluster.catalogue();
  for (let count = 0; count < 50; count++) {
    await step(cluster, { notes: btoa(`${count}`) });
    expect(cluster.member().node.logFeed.archiveProgress.lagMs).toBe(0);
  }
  expect((await cluster.catalogue()).objects).toEqual(objects);
});

test("a standby with staged parts is restored as an ordinary cluster", async () => {
  const { cluster } = await archivedStandby();
  await step(cluster, { action: "stage", ...puts("b", 2) });
  await cluster.untilArchived();
  await using archived = await open(cluster, null);
  const { snapshotHeader } = archived.replay;
  const { state } = archived.replay.stateMachine;
  expect(state.store.stagedStandbyChunks.count).toBe(1);
  const { store, clusterInfo } = restoredInitialState(
    { info: snapshotHeader, state },
    { clusterId: "d", members: [] },
  ).snapshot.state;
  expect([store.revision, store.stagedStandbyChunks.count, clusterInfo.standby]).toEqual([5, 0, null]);
});

test("a snapshot from before the first load is not restored", async () => {
  const cluster = new BackedCluster();
  await cluster.create("c");
  await step(cluster, { action: "claim" });
  const { maintenance } = cluster.member().node;
  await cluster.finish(maintenance.takeSnapshot());
  const source = requireDefined(await maintenance.openSnapshot(), "there is a snapshot");
  const fs = new MemoryDisk().mount();
  await fs.writeFile("backup", await source.read(0, source.info.totalBytes));
  await expect(openSnapshotSource(fs, "backup")).rejects.toThrow("had not loaded");
});

test("an inspection shows the versions of a step, and hides its users", async () => {
  const cluster = new BackedCluster();
  await cluster.create("c");
  await step(cluster, { ...puts("a", 2), users: "hashes" });
  await step(cluster, { items: Buffer.from([24, 1]) });
  const fs = requireDefined(cluster.disks[0], "there is a disk").mount();
  const { entries } = await inspectLog(fs, "state/server_0/log-0000000000000001.bin");
  expect(entries.slice(-2).map(({ command }) => command)).toMatchObject([
    { step: { items: [{ key: "k", value: "a2", modRevision: 2 }], users: "(hidden)" } },
    { step: { items: [{ malformed: expect.any(String) }] } },
  ]);
});
