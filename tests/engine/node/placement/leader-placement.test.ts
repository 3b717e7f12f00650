/** Rule E19 with real nodes, in virtual time. Member 0 leads first. */
import { expect } from "bun:test";
import { longTest } from "../../../long-test.ts";
import { NodeCluster, put } from "../node-cluster.ts";

async function start() {
  const cluster = new NodeCluster(3, {}, { pipelinesOnlyFullBatches: true });
  await cluster.until(() => cluster.isReady(0));
  const { clock } = cluster;
  const moveAway = (far: number, ms: number) => {
    cluster.distanceMs = (a, b) => (a !== b && (a === far || b === far) ? ms : 0);
  };
  const leader = () => [0, 1, 2].find((id) => cluster.isReady(id));
  const terms = () => Math.max(...[0, 1, 2].map((id) => cluster.node(id).currentTerm));
  return { cluster, clock, moveAway, leader, terms };
}

longTest(
  "E19: a far leader hands over after 10 s, and the next move waits for a minute, then for four",
  async () => {
    const { cluster, clock, moveAway, leader } = await start();
    const movedAfterSeconds: number[] = [];
    for (let move = 0; move < 3; move++) {
      const [far, sinceMs] = [leader() as number, clock.nowMs()];
      moveAway(far, 80);
      while ((leader() ?? far) === far && clock.nowMs() < sinceMs + 300_000) await clock.advance(500);
      movedAfterSeconds.push((clock.nowMs() - sinceMs) / 1000);
    }
    expect(movedAfterSeconds.map((seconds) => Math.round(seconds / 10) * 10)).toEqual([10, 60, 240]);
    expect(cluster.events.find(({ event }) => event.kind === "outranked")).toMatchObject({
      id: 0,
      event: { to: 1, why: "distance", latencyMs: 133, expectedMs: 27 },
    });
  },
);

longTest(
  "E19: among equally far members, the leader stays, also if another one has all clients",
  async () => {
    const { cluster, clock, terms } = await start();
    cluster.distanceMs = (a, b) => (a === b ? 0 : 100 + a + b);
    for (let second = 0; second < 20; second++) {
      for (let call = 0; call < 1000; call++) cluster.node(1).placement.ownReport.countCall(false);
      await clock.advance(1000);
    }
    expect(terms()).toBe(1);
  },
);

for (const [uploads, bytesPerMs, expectedTerm] of [
  ["a few uploads", 100, 2],
  ["uploads that may fill them", 1000, 1],
] as const)
  longTest(`E19: a leader whose links gain 80 ms during ${uploads}`, async () => {
    const { cluster, clock, moveAway, terms } = await start();
    cluster.sinceProgressMs = 0;
    cluster.uploadedBytes = (from) => (from === 0 ? bytesPerMs * clock.nowMs() : 0);
    await clock.advance(3000);
    moveAway(0, 80);
    await clock.advance(20_000);
    expect(terms()).toBe(expectedTerm);
  });

longTest("E19: a requested leader stays until it has become much worse", async () => {
  const { cluster, clock, moveAway, leader } = await start();
  moveAway(2, 80);
  await clock.advance(1000);
  await cluster.finish(cluster.node(0).transferLeadership(2));
  await clock.advance(20_000);
  moveAway(2, 120);
  await clock.advance(20_000);
  expect(leader()).toBe(2);
  moveAway(2, 200);
  await clock.advance(15_000);
  expect(leader()).toBe(0);
});

longTest("E19: a member that reports nothing gets no leadership", async () => {
  const { cluster, clock, moveAway, terms } = await start();
  cluster.intercept = (_from, _to, request) =>
    request.kind === "appendEntries" ? { ...request, ranking: undefined } : request;
  moveAway(0, 80);
  await clock.advance(20_000);
  expect(terms()).toBe(1);
});

for (const loss of ["stops", "goes silent"])
  longTest(
    `E19: when the leader ${loss}, its neighbour follows, although the far member has the lower id`,
    async () => {
      const { cluster, clock, moveAway } = await start();
      moveAway(1, 80);
      await clock.advance(3000);
      if (loss === "stops") await cluster.finish(cluster.node(0).stop());
      else cluster.isolate(0);
      await cluster.until(() => cluster.isReady(1) || cluster.isReady(2));
      expect(cluster.isReady(2)).toBe(true);
    },
  );

for (const [others, probeMs, expectedTerm] of [
  ["wide", 1, 2],
  ["narrow too", 190, 1],
] as const)
  longTest(`E19: a leader with a narrow link and a backlog, whose followers' link is ${others}`, async () => {
    const { cluster, clock, terms } = await start();
    cluster.slowUploads = (from) => (from === 0 ? 1_000_000 : undefined);
    cluster.replyLatencyMs = (_from, _to, { kind }) => (kind === "fetchValues" ? probeMs : 1);
    // The transport reports progress, but no entry gets through.
    cluster.sinceProgressMs = 0;
    cluster.intercept = (from, _to, request) =>
      from === 0 && request.kind === "appendEntries" && request.entries.length > 0 ? null : request;
    void cluster.node(0).execute(put("k", "v"));
    await clock.advance(16_000);
    expect(terms()).toBe(expectedTerm);
    expect(cluster.isReady(0)).toBe(expectedTerm === 1);
    expect(cluster.node(0).placement.narrowLinkBytesPerSecond).toBe(1_000_000);
  });
