import { expect, test } from "bun:test";
import { ledByServer0, put, type NodeCluster } from "./node-cluster.ts";

const IDLE_MS = 3000;

/** Returns how long after its last heartbeat server 1 asks for votes. `wakes`: it gets other work just before that heartbeat. */
async function timeToStand(cluster: NodeCluster, quietMs: number, wakes = false): Promise<number> {
  await cluster.clock.advance(quietMs);
  let heardMs = 0;
  cluster.intercept = (_, to, request) => {
    if (to !== 1 || request.kind !== "appendEntries") return request;
    if (wakes) cluster.node(1).wake();
    heardMs = cluster.clock.nowMs();
    cluster.isolate(0);
    return request;
  };
  await cluster.until(() => cluster.count("becamePreCandidate", 1) > 0);
  return cluster.clock.nowMs() - heardMs;
}

test("E4: an idle follower stands after the same silence as a busy one", async () => {
  const busy = await timeToStand(await ledByServer0(3), 500);
  for (const wakes of [false, true])
    expect(await timeToStand(await ledByServer0(3), IDLE_MS, wakes)).toBe(busy);
});

test("an idle leader sends each heartbeat on time, and its members do their chores once a second", async () => {
  const cluster = await ledByServer0(3);
  await cluster.clock.advance(IDLE_MS);
  const heartbeats = cluster.record("appendEntries");
  const chores = [0, 0, 0];
  for (const [id, node] of cluster.nodes)
    node.addObserver({ afterTurn: () => (chores[id] = (chores[id] ?? 0) + 1) });
  await cluster.clock.advance(2000);
  expect([heartbeats.length, chores]).toEqual([80, [2, 2, 2]]);
});

test("E11: no pause of a whole idle cluster starts an election", async () => {
  const cluster = await ledByServer0(3);
  const term = cluster.node(0).currentTerm;
  await cluster.clock.advance(IDLE_MS);
  for (let pauseMs = 20; pauseMs < 400; pauseMs += 13) {
    cluster.clock.stall(pauseMs);
    await cluster.clock.advance(111);
  }
  expect([cluster.count("becamePreCandidate", 1), cluster.count("becamePreCandidate", 2)]).toEqual([0, 0]);
  expect(cluster.node(0).status()).toMatchObject({ role: "leader", currentTerm: term });
});

test("a write and a read after an idle time take as long as before it", async () => {
  const cluster = await ledByServer0(3);
  const timed = async (): Promise<number> => {
    const startMs = cluster.clock.nowMs();
    expect(await cluster.finish(cluster.node(0).execute(put("key", "value")))).toMatchObject({
      kind: "done",
    });
    expect(await cluster.finish(cluster.node(1).awaitLinearizableRead())).toEqual({ kind: "ready" });
    return cluster.clock.nowMs() - startMs;
  };
  await cluster.clock.advance(100);
  const busyMs = await timed();
  await cluster.clock.advance(IDLE_MS + 17);
  expect(await timed()).toBeLessThanOrEqual(busyMs);
});
