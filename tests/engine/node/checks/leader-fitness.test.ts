import { expect, spyOn, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import type { PeerRequest } from "../../../../src/engine/node/peer-message.ts";
import { fill, ledByServer0, put, type NodeCluster } from "../node-cluster.ts";
import { longTest } from "../../../long-test.ts";

function hasEntries(request: PeerRequest): boolean {
  return request.kind === "appendEntries" && request.entries.length > 0;
}

function leaderOf(cluster: NodeCluster): number {
  return [...cluster.nodes.keys()].find((id) => cluster.isReady(id)) ?? -1;
}

async function expectLeaderStays(cluster: NodeCluster): Promise<void> {
  await cluster.clock.advance(8000);
  expect(cluster.count("givingWay")).toBe(0);
  expect(cluster.node(0).status()).toMatchObject({ role: "leader", currentTerm: 1 });
}

test("E13: a leader that its followers cannot call transfers its leadership within 5 s", async () => {
  const cluster = await ledByServer0(3);
  cluster.intercept = (_from, to, request) => (to === 0 ? null : request);
  await cluster.until(() => leaderOf(cluster) > 0, 5000);
  expect(cluster.count("transferStarted", 0)).toBe(1);
  await cluster.clock.advance(5000);
  expect(cluster.count("becameLeader")).toBe(2);
});

test("E13: a read index that is refused, as by another member at the leader's address, is no answer of the leader", async () => {
  const cluster = await ledByServer0(3);
  cluster.intercept = (_from, to, request) => {
    if (to !== 0) return request;
    return request.kind === "readIndex" ? { ...request, runId: -1 } : null;
  };
  await cluster.until(() => leaderOf(cluster) > 0, 5000);
  expect(cluster.count("transferStarted", 0)).toBe(1);
});

test("followers that the leader would need a read round for ask for no read index", async () => {
  const cluster = await ledByServer0(5);
  await cluster.clock.advance(500);
  const [asked, probes] = [cluster.record("readIndex"), cluster.record("versions")];
  await cluster.clock.advance(1000);
  expect([asked.length, probes.length]).toEqual([0, 4]);
});

test("E13: it steps down if the transfer fails", async () => {
  const cluster = await ledByServer0(3);
  cluster.intercept = (_from, to, request) => (to === 0 || request.kind === "timeoutNow" ? null : request);
  await cluster.until(() => leaderOf(cluster) > 0, 5000);
  expect(cluster.count("transferFailed", 0)).toBe(1);
});

test("E13: a leader whose entries are lost steps down, and does not win the next election with its longer log", async () => {
  const cluster = await ledByServer0(3);
  cluster.intercept = (from, _to, request) => (from === 0 && hasEntries(request) ? null : request);
  const outcome = cluster.node(0).execute(put("a", "1"));
  await cluster.until(() => leaderOf(cluster) > 0, 5000);
  expect((await outcome).kind).toBe("unknown");
  expect(cluster.count("becameLeader")).toBe(2);
});

test.each([
  [3, [1]],
  [5, [1, 2]],
])("E13: of %d members, the followers %j depose no leader", async (size, troubled) => {
  const cluster = await ledByServer0(size);
  cluster.intercept = (from, to, request) =>
    troubled.includes(from) || (troubled.includes(to) && hasEntries(request)) ? null : request;
  expect((await cluster.finish(cluster.node(0).execute(put("a", "1")))).kind).toBe("done");
  await expectLeaderStays(cluster);
});

test("E13: a leader stays if the others are no majority without it", async () => {
  const cluster = await ledByServer0(3);
  cluster.isolate(2);
  cluster.intercept = (_from, to, request) => (to === 0 || hasEntries(request) ? null : request);
  void cluster.node(0).execute(put("a", "1"));
  await expectLeaderStays(cluster);
});

test("E13: a leader stays while its entries move slowly", async () => {
  const cluster = await ledByServer0(3);
  cluster.intercept = (_from, _to, request) => (hasEntries(request) ? null : request);
  cluster.sinceProgressMs = 1500;
  void cluster.node(0).execute(put("a", "1"));
  await expectLeaderStays(cluster);
});

test("E13: a leader stays while all disks are slow", async () => {
  const cluster = await ledByServer0(3);
  for (const storage of cluster.storages.values()) storage.delayMs = 2900;
  const outcome = cluster.node(0).execute(put("a", "1"));
  await expectLeaderStays(cluster);
  expect((await outcome).kind).toBe("done");
});

longTest(
  "E13: when all members lose large messages, each gives way once at most, and then the leader stays",
  async () => {
    const cluster = await ledByServer0(3);
    cluster.intercept = (_from, _to, request) =>
      request.kind === "appendEntries" && request.entries.some(({ payload }) => payload.kind === "command")
        ? null
        : request;
    const retryFor = async (seconds: number): Promise<void> => {
      for (let i = 0; i < 2 * seconds; i += 1) {
        for (const node of cluster.nodes.values()) void node.execute(put("a", "1"));
        await cluster.clock.advance(500);
      }
    };
    await retryFor(12);
    const elections = cluster.count("becameLeader");
    await retryFor(20);
    expect(cluster.count("becameLeader")).toBe(elections);
    for (const id of cluster.nodes.keys()) expect(cluster.count("givingWay", id)).toBeLessThanOrEqual(1);
  },
);

/** Returns a cluster in which server 2 needs a snapshot that the leader cannot read for `durationMs`. */
async function withUnreadableSnapshot(durationMs: number): Promise<NodeCluster> {
  const cluster = await ledByServer0(3, { entries: 20, keepEntries: 1 });
  await cluster.loseContact(2);
  await fill(cluster, 0, 50);
  await cluster.until(() => cluster.node(0).status().firstLogIndex > 10);
  const open = spyOn(cluster.storage(0), "openSnapshot");
  open.mockImplementation(() => Promise.reject(new RaftKvError("io", "EIO")));
  cluster.clock.setTimer(durationMs, () => open.mockRestore());
  cluster.heal();
  return cluster;
}

test("E13: a leader that cannot read its snapshot lets another member send one", async () => {
  const cluster = await withUnreadableSnapshot(60_000);
  await cluster.until(() => cluster.node(2).appliedIndex > 50, 15_000);
  expect(leaderOf(cluster)).toBe(1);
});

test("E13: a leader stays if its snapshot is soon readable again", async () => {
  const cluster = await withUnreadableSnapshot(3000);
  await cluster.clock.advance(8000);
  await expectLeaderStays(cluster);
});

test("E13: a leader with an unreadable snapshot stays if no other member could succeed it", async () => {
  const cluster = await withUnreadableSnapshot(60_000);
  cluster.isolate(1);
  await cluster.clock.advance(8000);
  await expectLeaderStays(cluster);
});

longTest("E13: if no member can read its snapshot, the leader changes more and more rarely", async () => {
  const cluster = await withUnreadableSnapshot(600_000);
  spyOn(cluster.storage(1), "openSnapshot").mockImplementation(() =>
    Promise.reject(new RaftKvError("io", "EIO")),
  );
  await cluster.clock.advance(200_000);
  expect(cluster.count("givingWay")).toBe(4);
});

/** Returns a cluster whose leader cannot write because of the error `code`, and sends no entries to server 2. */
async function withBlockedLeader(code: string): Promise<NodeCluster> {
  const cluster = await ledByServer0(3);
  cluster.intercept = (from, to, request) => (from === 0 && to === 2 && hasEntries(request) ? null : request);
  const cause = Object.assign(new Error(code), { code });
  cluster.storage(0).fullError = new RaftKvError("diskFull", code, { cause });
  cluster.storage(0).full = true;
  void cluster.node(0).execute(put("a", "1"));
  return cluster;
}

test("E13: a leader without file descriptors does not wait for a follower that is behind", async () => {
  const cluster = await withBlockedLeader("EMFILE");
  await cluster.until(() => leaderOf(cluster) === 1, 5000);
  expect((await cluster.finish(cluster.node(1).execute(put("b", "1")))).kind).toBe("done");
});

test("I8: a leader with a full disk stays while a follower is behind, because that disk may be full too", async () => {
  await expectLeaderStays(await withBlockedLeader("ENOSPC"));
});
