import { expect, mock, test } from "bun:test";
import { programTooOldError } from "../../../../src/engine/kv/cluster-version.ts";
import type { Transport } from "../../../../src/engine/node/transport.ts";
import { ClusterVersionMonitor } from "../../../../src/engine/node/checks/version-check.ts";
import { FakeContext } from "../fake-context.ts";
import { fill, ledByServer0, NodeCluster } from "../node-cluster.ts";

function install(cluster: NodeCluster, version: number, ...ids: readonly number[]): void {
  for (const id of ids) cluster.versions.set(id, version);
}

async function versionsSoon(cluster: NodeCluster): Promise<readonly number[]> {
  await cluster.clock.advance(1500);
  return Array.from(cluster.nodes.values(), (node) => node.clusterVersion);
}

test.each([1, 3])(
  "V2: a new cluster of %d rises at once, with one entry, and then asks no more",
  async (size) => {
    const cluster = new NodeCluster(size);
    install(cluster, 6, 0, 1, 2);
    await cluster.until(() => cluster.isReady(0));
    await cluster.until(() => cluster.node(0).clusterVersion === 6, 50);
    const questions: unknown[] = [];
    // Followers send the same request, to see whether they can call the leader.
    cluster.intercept = (from, _to, request) => {
      if (from === 0 && request.kind === "versions") questions.push(request);
      return request;
    };
    expect(await versionsSoon(cluster)).toEqual(Array.from({ length: size }, () => 6));
    expect(cluster.node(0).status().lastLogIndex).toBe(2);
    expect(questions).toEqual([]);
  },
);

test("V2: the version is the lowest of all members, non-voters too", async () => {
  const cluster = await ledByServer0(3);
  cluster.join(3);
  await cluster.finish(cluster.node(0).changeConfiguration({ kind: "add", id: 3, address: "" }));
  install(cluster, 7, 0, 1, 2);
  expect(await versionsSoon(cluster)).toEqual([5, 5, 5, 5]);
  install(cluster, 6, 3);
  expect(await versionsSoon(cluster)).toEqual([6, 6, 6, 6]);
});

test("V2: what a member reported before it fell silent and went back does not count", async () => {
  const cluster = await ledByServer0(3);
  install(cluster, 6, 0, 1);
  expect(await versionsSoon(cluster)).toEqual([5, 5, 5]);
  cluster.isolate(1);
  install(cluster, 6, 2);
  expect(await versionsSoon(cluster)).toEqual([5, 5, 5]);
  install(cluster, 5, 1);
  cluster.heal();
  expect(await versionsSoon(cluster)).toEqual([5, 5, 5]);
  await cluster.finish(cluster.node(0).changeConfiguration({ kind: "remove", id: 1 }));
  expect(await versionsSoon(cluster)).toEqual([6, 5, 6]);
});

test("V2: the version waits for a member that answers, but does not follow the log", async () => {
  const cluster = await ledByServer0(3);
  cluster.intercept = (_, to, request) => (to === 2 && request.kind !== "versions" ? null : request);
  await fill(cluster, 0, 5);
  install(cluster, 6, 0, 1);
  await cluster.clock.advance(500);
  install(cluster, 6, 2);
  expect(await versionsSoon(cluster)).toEqual([5, 5, 5]);
  cluster.intercept = (_from, _to, request) => request;
  expect(await versionsSoon(cluster)).toEqual([6, 6, 6]);
});

test("V1: a snapshot has the version", async () => {
  const cluster = await ledByServer0(1);
  install(cluster, 6, 0);
  await fill(cluster, 0, 5);
  await cluster.until(() => cluster.node(0).clusterVersion === 6);
  await cluster.finish(cluster.node(0).maintenance.takeSnapshot());
  expect(cluster.killAndStart(0).clusterVersion).toBe(6);
});

test.each(["entry", "leader"])("V4: a program stops when the %s shows that it is too old", async (source) => {
  const cluster = await ledByServer0(3);
  await cluster.until(() => cluster.node(2).appliedIndex === 1);
  cluster.intercept = (_, to, request) =>
    to === 2 && request.kind === "appendEntries" && request.entries.length > 0 ? null : request;
  install(cluster, 7, 0, 1, 2);
  expect(await versionsSoon(cluster)).toEqual([7, 7, 5]);
  await fill(cluster, 0, 5);
  if (source === "entry")
    cluster.intercept = (_from, _to, request) => (request.kind === "versions" ? null : request);
  install(cluster, 6, 2);
  cluster.killAndStart(2);
  await cluster.until(() => cluster.failures.length > 0);
  expect(cluster.failures).toEqual([programTooOldError(7, 6)]);
  expect(cluster.node(2).health.keyCount).toBe(0);
});

test("V2: a round begins only when the previous one has ended", async () => {
  const send = mock<Transport["send"]>();
  const status = { role: "leader", noopIndex: 0, commitIndex: 0, configuration: [{ id: 1 }] };
  const node = Object.assign(new FakeContext(), {
    raft: { status: () => status },
    raftOptions: { id: 0 },
    transport: { send },
    maxSupportedClusterVersion: () => 6,
    upgradeWaitMs: 0,
  });
  const check = new ClusterVersionMonitor(node.context, async () => ({ kind: "stopping" }), {
    hasMark: false,
    forgoPostponedJump() {},
  });
  const askedAfterPause = async (): Promise<number> => {
    await node.pass(1000);
    check.pollIfDue(node.context.raft.status());
    return send.mock.calls.length;
  };
  expect([await askedAfterPause(), await askedAfterPause()]).toEqual([1, 1]);
  send.mock.lastCall?.[2](null);
  expect(await askedAfterPause()).toBe(2);
});

test("V5: the leader of an old cluster raises it to version 5 without a missing member, which follows later", async () => {
  const cluster = new NodeCluster(3, { entries: 1 });
  cluster.firstVersion = 1;
  install(cluster, 6, 0, 1, 2);
  for (const id of [0, 1, 2]) await cluster.restart(id);
  cluster.isolate(2);
  expect(await versionsSoon(cluster)).toEqual([5, 5, 1]);
  // Entry 1 is the no-op, and entry 2 raises the version.
  const snapshots = cluster.events.flatMap(({ event }) =>
    event.kind === "snapshotTaken" ? [event.index] : [],
  );
  expect(snapshots).toEqual([2, 2]);
  cluster.heal();
  expect(await versionsSoon(cluster)).toEqual([6, 6, 6]);
});

test("V2: a leader asks an old member at most four times a second", async () => {
  const cluster = await ledByServer0(3);
  install(cluster, 6, 0, 1);
  let questions = 0;
  cluster.intercept = (from, to, request) => {
    if (from === 0 && to === 2 && request.kind === "versions") questions += 1;
    return request;
  };
  await cluster.clock.advance(999);
  expect(questions).toBeWithin(2, 5);
});

const WAIT_MS = 100_000;

/** Three members at version 5, whose waits take WAIT_MS. */
async function clusterThatWaits(): Promise<NodeCluster> {
  const cluster = new NodeCluster(3);
  cluster.upgradeWaitMs = WAIT_MS;
  for (const id of [0, 1, 2]) await cluster.restart(id);
  await cluster.until(() => cluster.isReady(0));
  return cluster;
}

test("V6: the version waits for the member that was upgraded last, and a leader that waits asks nobody", async () => {
  const cluster = await clusterThatWaits();
  let questions = 0;
  cluster.intercept = (from, _to, request) => {
    if (from === 0 && request.kind === "versions") questions += 1;
    return request;
  };
  install(cluster, 6, 0, 1);
  await cluster.clock.advance(WAIT_MS / 2);
  install(cluster, 6, 2);
  expect(questions).toBe(0);
  await cluster.clock.advance(WAIT_MS - 2000);
  expect(await versionsSoon(cluster)).toEqual([5, 5, 5]);
  expect(questions).toBe(2);
  await cluster.clock.advance(2000);
  expect(await versionsSoon(cluster)).toEqual([6, 6, 6]);
});

test.each(["older", "silent", "behind"])(
  "V6: finishing the upgrade is refused while a member is %s",
  async (why) => {
    const cluster = await clusterThatWaits();
    const finish = () => cluster.finish(cluster.node(0).versions.finishUpgrade(cluster.clock.nowMs() + 1000));
    install(cluster, 6, 0, 1, ...(why === "older" ? [] : [2]));
    cluster.intercept = (_, to, request) =>
      to === 2 && (why === "silent" || (why === "behind" && request.kind !== "versions")) ? null : request;
    await fill(cluster, 0, 5);
    expect<unknown>(await finish()).toEqual({ kind: "refused", obstacles: [{ id: 2, why }] });

    install(cluster, 6, 2);
    cluster.intercept = (_from, _to, request) => request;
    expect(await versionsSoon(cluster)).toEqual([5, 5, 5]);
    expect([await finish(), await finish()]).toEqual([{ kind: "raised" }, { kind: "unchanged" }]);
    expect(await versionsSoon(cluster)).toEqual([6, 6, 6]);
  },
);
