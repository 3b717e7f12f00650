/** Transfers of snapshots from server 0 to server 2 that meet other events. */
import { expect, spyOn, test } from "bun:test";
import { requireDefined } from "../../../../src/base/assert.ts";
import { RaftKvError } from "../../../../src/base/errors.ts";
import type { SnapshotChunk } from "../../../../src/engine/node/peer-message.ts";
import { appendEntries } from "../../raft/raft-values.ts";
import { fill, ledByServer0, type NodeCluster } from "../node-cluster.ts";

/** Returns a cluster in which server 2 is cut off and needs a snapshot, and a chunk with all of it. A transfer takes seconds. */
async function beforeTransfer(): Promise<{ cluster: NodeCluster; whole: SnapshotChunk }> {
  const cluster = await ledByServer0(3, { keepEntries: 0, chunkBytes: 10, transferBytesPerSecond: 200 });
  await cluster.until(() => cluster.node(2).appliedIndex === 1);
  await cluster.loseContact(2);
  await fill(cluster, 0, 20);
  await cluster.finish(cluster.node(0).maintenance.takeSnapshot());
  const { info, bytes } = requireDefined(cluster.storage(0).snapshot, "the leader has a snapshot");
  return { cluster, whole: { kind: "snapshotChunk", term: 1, leaderId: 0, info, offset: 0, data: bytes } };
}

async function duringTransfer(): Promise<NodeCluster> {
  const { cluster } = await beforeTransfer();
  cluster.heal();
  await cluster.until(() => cluster.storage(2).received !== null);
  return cluster;
}

test("S6: a leader whose disk fails stops sending its snapshot", async () => {
  const cluster = await duringTransfer();
  cluster.storage(0).fails = true;
  void cluster.node(0).execute({ kind: "compact", revision: 2, request: null, routed: null });
  await cluster.until(() => cluster.failures.length > 0);
  await cluster.until(() => cluster.storage(0).openSources === 0, 10);
});

test("S6: a leader that loses its majority stops sending its snapshot", async () => {
  const cluster = await duringTransfer();
  cluster.intercept = (_from, _to, request) => (request.kind === "snapshotChunk" ? request : null);
  await cluster.until(() => cluster.node(0).status().role !== "leader");
  await cluster.until(() => cluster.storage(0).openSources === 0, 100);
});

test.each([
  ["failedPrecondition", 0],
  ["io", 1],
] as const)("P5, P10: the error %s for a received snapshot stops %d servers", async (code, stopped) => {
  const { cluster, whole } = await beforeTransfer();
  spyOn(cluster.storage(2), "receiveSnapshot").mockImplementation(() =>
    Promise.reject(new RaftKvError(code, "")),
  );
  const reply = cluster.node(2).handleRequest(whole);
  if (stopped === 0) expect(await reply).toMatchObject({ installed: false, nextOffset: 0 });
  else await expect(reply).rejects.toThrow("stopping");
  expect(cluster.failures).toHaveLength(stopped);
});

test("S3: a complete snapshot is deleted if a later term begins while it is verified", async () => {
  const { cluster, whole } = await beforeTransfer();
  cluster.storage(2).snapshotDelayMs = 20;
  const reply = cluster.node(2).handleRequest(whole);
  await cluster.until(() => cluster.storage(2).received !== null);
  void cluster.node(2).handleRequest(appendEntries(2, [1, 1]));
  expect(await cluster.finish(reply)).toMatchObject({ installed: false, term: 2 });
  expect(cluster.storage(2).received).toBeNull();
});

test("S4: a follower stops writing its own snapshot when it installs the leader's", async () => {
  const { cluster, whole } = await beforeTransfer();
  const store = cluster.storage(2);
  store.snapshotDelayMs = 50;
  const taken = cluster.node(2).maintenance.takeSnapshot();
  await cluster.clock.advance(1);
  store.snapshotDelayMs = 1;
  await cluster.finish(cluster.node(2).handleRequest(whole));
  // Any further step of the follower's own snapshot would not end in time.
  store.snapshotDelayMs = 1000;
  await cluster.until(() => store.prepared === null, 100);
  expect(await taken).toEqual(whole.info);
});

test("a leader that stops waits until the snapshot that it sends is closed", async () => {
  const { cluster } = await beforeTransfer();
  const store = cluster.storage(0);
  const source = requireDefined(await store.openSnapshot(), "the leader has a snapshot");
  const close = () => new Promise<void>((done) => cluster.clock.setTimer(1000, () => done(source.close())));
  store.openSnapshot = async () => ({ ...source, close });
  cluster.heal();
  await cluster.until(() => cluster.storage(2).received !== null);
  await cluster.finish(cluster.node(0).stop());
  expect(store.openSources).toBe(0);
});

test("S4: a leader does not send its older snapshot while the newer one is not durable", async () => {
  const { cluster } = await beforeTransfer();
  await fill(cluster, 0, 1);
  cluster.storage(0).delayMs = null;
  void cluster.node(0).maintenance.takeSnapshot();
  await cluster.until(() => cluster.count("compacted", 0) === 2);
  cluster.heal();
  await cluster.clock.advance(500);
  expect(cluster.count("snapshotSending")).toBe(0);
});

test("W1: watches learn of an installed snapshot", async () => {
  const { cluster, whole } = await beforeTransfer();
  const told: number[] = [];
  cluster.onApplied = (id) => id === 2 && told.push(cluster.node(2).health.keyCount);
  await cluster.finish(cluster.node(2).handleRequest(whole));
  expect(told).toEqual([20]);
});
