/** Linearizable reads. Server 0 leads at first. */
import { describe, expect, test } from "bun:test";
import type { ReadReadiness } from "../../../src/engine/node/linearizable-reads.ts";
import type { MemberId } from "../../../src/engine/raft/entry.ts";
import { longTest } from "../../long-test.ts";
import { fill, ledByServer0, type NodeCluster, put } from "./node-cluster.ts";

/** Reads a key linearizably from server `id`. */
async function read(cluster: NodeCluster, id: MemberId, key: string): Promise<string | undefined> {
  const outcome = await cluster.finish(cluster.node(id).awaitLinearizableRead());
  expect(outcome).toEqual({ kind: "ready" });
  return cluster.node(id).get(key);
}

async function write(cluster: NodeCluster, id: MemberId, key: string, value: string): Promise<void> {
  expect(await cluster.finish(cluster.node(id).execute(put(key, value)))).toMatchObject({ kind: "done" });
}

/** Begins a read. `outcome` is null until it is settled. */
function begin(cluster: NodeCluster, id: MemberId): { outcome: ReadReadiness | null } {
  const reading: { outcome: ReadReadiness | null } = { outcome: null };
  void cluster
    .node(id)
    .awaitLinearizableRead()
    .then((outcome) => (reading.outcome = outcome));
  return reading;
}

/** Drops entries and new commit indexes on their way to server `id`, but not heartbeats. */
function withholdEntries(cluster: NodeCluster, id: MemberId): void {
  const { commitIndex } = cluster.node(id).status();
  cluster.intercept = (_from, to, request) => {
    if (to !== id || request.kind !== "appendEntries") return request;
    return request.entries.length > 0 || request.leaderCommit > commitIndex ? null : request;
  };
}

/** Isolates server 0, and writes `value` to `key` with the next leader. */
async function deposeServer0(cluster: NodeCluster, key: string, value: string): Promise<MemberId> {
  cluster.isolate(0);
  await cluster.until(() => [1, 2].some((id) => cluster.isReady(id)));
  const leader = cluster.isReady(1) ? 1 : 2;
  await write(cluster, leader, key, value);
  return leader;
}

describe("a linearizable read", () => {
  test("L1: returns the last acknowledged value, on the leader and on every follower", async () => {
    const cluster = await ledByServer0(3);
    for (const id of [0, 1, 2]) {
      await write(cluster, 0, "k", `v${id}`);
      expect(await read(cluster, id, "k")).toBe(`v${id}`);
    }
  });

  test("writes no entry and needs no fsync", async () => {
    const cluster = await ledByServer0(3);
    await cluster.clock.advance(100);
    const before = [0, 1, 2].map((id) => cluster.storage(id).persists.length);
    for (const id of [0, 1, 2]) await read(cluster, id, "k");
    await cluster.clock.advance(100);
    expect([0, 1, 2].map((id) => cluster.storage(id).persists.length)).toEqual(before);
  });

  test("works on a single server", async () => {
    const cluster = await ledByServer0(1);
    await write(cluster, 0, "k", "v");
    expect(await read(cluster, 0, "k")).toBe("v");
  });

  test("shares its round of heartbeats with all reads of the same turn", async () => {
    const cluster = await ledByServer0(3);
    await cluster.clock.advance(51);
    const messages = cluster.record("appendEntries");
    const reads = Array.from({ length: 64 }, () => cluster.node(0).awaitLinearizableRead());
    const outcomes = await cluster.finish(Promise.all(reads));
    expect(new Set(outcomes.map(({ kind }) => kind))).toEqual(new Set(["ready"]));
    // One message for the round, and a regular heartbeat to each follower.
    expect(messages.length).toBeLessThanOrEqual(1 + 2);
  });

  test.each([0, 1])("shares its messages with other clients of server %d", async (id) => {
    const cluster = await ledByServer0(3);
    const heartbeats = cluster.record("appendEntries");
    const requests = cluster.record("readIndex");
    const beganMs = cluster.clock.nowMs();
    const client = async (): Promise<void> => {
      for (let i = 0; i < 20; i += 1)
        expect(await cluster.node(id).awaitLinearizableRead()).toEqual({ kind: "ready" });
    };
    await cluster.finish(Promise.all(Array.from({ length: 64 }, client)));
    // A round takes 2 ms and serves all 64 clients. The other messages are regular heartbeats.
    const rounds = 20 + 1;
    const due = Math.ceil((cluster.clock.nowMs() - beganMs) / 50) + 1;
    expect(heartbeats.length).toBeLessThanOrEqual(rounds + 2 * due);
    expect(requests.length).toBeLessThanOrEqual(id === 0 ? 0 : rounds);
  });

  test("L6: at a follower of three servers needs no heartbeat", async () => {
    const cluster = await ledByServer0(3);
    await write(cluster, 0, "k", "v");
    cluster.intercept = (_from, _to, request) => (request.kind === "appendEntries" ? null : request);
    expect(await read(cluster, 1, "k")).toBe("v");
  });

  test("I3: is refused at once over the limit, also if another server requests it", async () => {
    const cluster = await ledByServer0(3);
    const reads = Array.from({ length: 300 }, () => cluster.node(0).awaitLinearizableRead());
    const asked = cluster
      .node(0)
      .handleRequest({ kind: "readIndex" })
      .catch((error: unknown) => error);
    expect(await cluster.finish(asked)).toMatchObject({ code: "overloaded" });
    const kinds = (await cluster.finish(Promise.all(reads))).map(({ kind }) => kind);
    expect(kinds.filter((kind) => kind === "ready")).toHaveLength(200);
    expect(kinds.slice(200)).toEqual(Array.from({ length: 100 }, () => "overloaded"));
    await read(cluster, 0, "k");
  });
});

describe("a former leader", () => {
  test("L1, C5: completes no read while it is isolated; all reads fail when it steps down", async () => {
    const cluster = await ledByServer0(3);
    await write(cluster, 0, "k", "old");
    cluster.isolate(0);
    const readings = [begin(cluster, 0), begin(cluster, 0)];
    await cluster.until(() => cluster.isReady(1) || cluster.isReady(2));
    await cluster.until(() => {
      const leads = cluster.node(0).status().role === "leader";
      if (leads) expect(readings.map(({ outcome }) => outcome)).toEqual([null, null]);
      return !leads;
    });
    expect(readings.map(({ outcome }) => outcome?.kind)).toEqual(["notLeader", "notLeader"]);
  });

  test("L1: learns of its successor before it completes a read", async () => {
    const cluster = await ledByServer0(3);
    await write(cluster, 0, "k", "old");
    const leader = await deposeServer0(cluster, "k", "new");
    expect(cluster.node(0).status().role).toBe("leader");
    cluster.heal();
    const outcome = await cluster.finish(cluster.node(0).awaitLinearizableRead());
    expect(outcome.kind).toBe("notLeader");
    await cluster.until(() => cluster.node(0).status().leaderId === leader);
    expect(await read(cluster, 0, "k")).toBe("new");
  });

  test("L1: gives no read index to a follower on its side of a partition", async () => {
    const cluster = await ledByServer0(5);
    await write(cluster, 0, "k", "old");
    // Separate servers 0 and 1 from the others, which elect a leader.
    cluster.intercept = (from, to, request) => (from < 2 === to < 2 ? request : null);
    await cluster.until(() => [2, 3, 4].some((id) => cluster.isReady(id)));
    expect(cluster.node(1).status().leaderId).toBe(0);
    const reading = begin(cluster, 1);
    await cluster.until(() => reading.outcome !== null);
    expect(reading.outcome?.kind).toBe("unavailable");
  });

  test("L3: does not count a reply to an earlier round for a later read", async () => {
    const cluster = await ledByServer0(3);
    await cluster.clock.advance(100);
    cluster.replyLatencyMs = () => 100;
    const earlier = begin(cluster, 0);
    await cluster.clock.advance(10);
    // Drop new requests of server 0, but not the replies to earlier ones.
    cluster.intercept = (from, _to, request) => (from === 0 ? null : request);
    const later = begin(cluster, 0);
    await cluster.until(() => earlier.outcome !== null);
    expect(earlier.outcome).toEqual({ kind: "ready" });
    await cluster.until(() => later.outcome !== null);
    expect(later.outcome?.kind).toBe("notLeader");
  });

  test("L1: refuses to take a snapshot for a client", async () => {
    const cluster = await ledByServer0(3);
    await fill(cluster, 0, 10);
    await deposeServer0(cluster, "k", "new");
    const taken = cluster
      .node(0)
      .maintenance.takeSnapshot()
      .catch((error: unknown) => error);
    expect(await cluster.finish(taken)).toMatchObject({ code: "notLeader" });
    expect(cluster.storage(0).prepareCount).toBe(0);
  });
});

describe("a new leader", () => {
  test("L2: completes a read only after it has applied its no-op", async () => {
    const cluster = await ledByServer0(3);
    await write(cluster, 0, "k", "v");
    cluster.isolate(0);
    await cluster.until(() => cluster.node(1).status().role === "leader");
    expect(cluster.isReady(1)).toBe(false);
    cluster.storage(1).delayMs = 40;
    cluster.storage(2).delayMs = 40;
    const reading = begin(cluster, 1);
    await cluster.until(() => {
      if (!cluster.isReady(1)) expect(reading.outcome).toBeNull();
      return reading.outcome !== null;
    });
    expect(reading.outcome).toEqual({ kind: "ready" });
    expect(cluster.node(1).get("k")).toBe("v");
  });

  test("L2, C5: fails its reads when it is deposed before its no-op is committed", async () => {
    const cluster = await ledByServer0(3);
    cluster.isolate(0);
    for (const id of [1, 2]) cluster.storage(id).delayMs = 5;
    await cluster.until(() => cluster.node(1).status().role === "leader");
    for (const id of [1, 2]) cluster.storage(id).delayMs = null;
    const reading = begin(cluster, 1);
    await cluster.clock.advance(10);
    expect(reading.outcome).toBeNull();
    const { currentTerm } = cluster.node(1).status();
    void cluster.node(1).handleRequest({
      kind: "appendEntries",
      term: currentTerm + 1,
      leaderId: 2,
      prevLogIndex: 0,
      prevLogTerm: 0,
      entries: [],
      leaderCommit: 0,
      round: 0,
    });
    await cluster.clock.advance(1);
    expect(reading.outcome).toEqual({ kind: "notLeader", leaderId: 2 });
  });
});

describe("a follower", () => {
  test("L4: completes a read when it has applied what the leader had committed", async () => {
    const cluster = await ledByServer0(3);
    await write(cluster, 0, "k", "old");
    await cluster.clock.advance(100);
    withholdEntries(cluster, 1);
    await write(cluster, 0, "k", "new");
    const reading = begin(cluster, 1);
    await cluster.clock.advance(100);
    expect(reading.outcome).toBeNull();
    expect(cluster.node(1).get("k")).toBe("old");
    cluster.intercept = (_from, _to, request) => request;
    await cluster.until(() => reading.outcome !== null);
    expect(reading.outcome).toEqual({ kind: "ready" });
    expect(cluster.node(1).get("k")).toBe("new");
  });

  test("L4: completes a read after it has installed a snapshot", async () => {
    const cluster = await ledByServer0(3, { entries: 100, keepEntries: 5 });
    await cluster.loseContact(2);
    await fill(cluster, 0, 300);
    await cluster.until(() => cluster.node(0).status().firstLogIndex > 50);
    cluster.heal();
    await cluster.until(() => cluster.node(2).status().leaderId === 0);
    const reading = begin(cluster, 2);
    await cluster.until(() => reading.outcome !== null);
    expect(reading.outcome).toEqual({ kind: "ready" });
    expect(cluster.count("installed", 2)).toBeGreaterThan(0);
    expect(cluster.node(2).health.keyCount).toBe(300);
  });

  test("I3: fails reads after 2 s if it is behind the leader", async () => {
    const cluster = await ledByServer0(3);
    const { commitIndex } = cluster.node(1).status();
    cluster.intercept = (_from, to, request) => {
      if (to !== 1 || request.kind !== "appendEntries") return request;
      return request.entries.length > 0 ? null : { ...request, leaderCommit: commitIndex };
    };
    await write(cluster, 0, "k", "v");
    const late = begin(cluster, 1);
    await cluster.until(() => late.outcome !== null, 3000);
    expect(late.outcome).toMatchObject({ kind: "unavailable", why: "this server is behind the leader" });
    cluster.intercept = (_from, _to, request) => request;
    expect(await read(cluster, 1, "k")).toBe("v");
  });

  test("L7: resumes a read with its read index, although the leader has gone on", async () => {
    const cluster = await ledByServer0(3);
    await cluster.clock.advance(100);
    let reached = cluster.node(1).status().commitIndex;
    cluster.intercept = (_from, to, request) => {
      if (to !== 1 || request.kind !== "appendEntries") return request;
      return request.entries.some(({ index }) => index > reached) ? null : request;
    };
    await write(cluster, 0, "k", "first");
    const { commitIndex } = cluster.node(0).status();
    const late = await cluster.finish(cluster.node(1).awaitLinearizableRead());
    if (late.kind !== "unavailable" || late.resume === undefined)
      throw new Error("the read cannot be resumed");
    const [stillLate] = await cluster.finish(Promise.all([late.resume(), late.resume()]));
    expect(stillLate.kind).toBe("unavailable");
    reached = commitIndex;
    await cluster.until(() => cluster.node(1).get("k") === "first");
    await write(cluster, 0, "k", "second");
    expect(await cluster.finish(late.resume())).toEqual({ kind: "ready" });
    expect(cluster.node(1).get("k")).toBe("first");
    expect((await cluster.finish(cluster.node(1).awaitLinearizableRead())).kind).toBe("unavailable");
  });

  test("C5: fails a read at once when it loses the leader whose entries it waits for", async () => {
    const cluster = await ledByServer0(3);
    await cluster.clock.advance(100);
    withholdEntries(cluster, 1);
    await write(cluster, 0, "k", "new");
    const reading = begin(cluster, 1);
    await cluster.clock.advance(50);
    expect(reading.outcome).toBeNull();
    cluster.isolate(0);
    await cluster.until(() => {
      const follows = cluster.node(1).status().leaderId === 0;
      if (follows) expect(reading.outcome).toBeNull();
      return !follows;
    });
    expect(reading.outcome).toEqual({ kind: "unavailable", why: "server 0 does not lead any more" });
  });

  test("fails a read when the ReadIndex request is lost, and sends another for the next read", async () => {
    const cluster = await ledByServer0(3);
    await write(cluster, 0, "k", "v");
    cluster.intercept = (_from, _to, request) => (request.kind === "readIndex" ? null : request);
    expect(await cluster.finish(cluster.node(1).awaitLinearizableRead())).toEqual({
      kind: "unavailable",
      why: "server 0 did not answer",
    });
    cluster.intercept = (_from, _to, request) => request;
    expect(await read(cluster, 1, "k")).toBe("v");
  });

  test("C5: fails a read once when it loses the leader, and ignores a late reply", async () => {
    const cluster = await ledByServer0(3);
    cluster.isolate(0);
    await cluster.clock.advance(100);
    expect(cluster.node(1).status().leaderId).toBe(0);
    const reading = begin(cluster, 1);
    await cluster.until(() => cluster.node(1).status().leaderId !== 0, 190);
    expect(reading.outcome).toEqual({ kind: "unavailable", why: "server 0 does not lead any more" });
    await cluster.until(() => cluster.isReady(1) || cluster.isReady(2));
    await cluster.clock.advance(300);
    const reads = Array.from({ length: 300 }, () => cluster.node(1).awaitLinearizableRead());
    const kinds = (await cluster.finish(Promise.all(reads))).map(({ kind }) => kind);
    expect(kinds.filter((kind) => kind === "ready")).toHaveLength(200);
  });

  test("sends one ReadIndex request at a time; later reads wait for the next one", async () => {
    const cluster = await ledByServer0(3);
    const requests = cluster.record("readIndex");
    cluster.replyLatencyMs = (from, _to, { kind }) => (from === 1 && kind === "readIndex" ? 100 : 1);
    const first = begin(cluster, 1);
    await cluster.clock.advance(10);
    const others = [begin(cluster, 1), begin(cluster, 1)];
    await cluster.until(() => first.outcome !== null);
    expect(others.map(({ outcome }) => outcome)).toEqual([null, null]);
    await cluster.until(() => others.every(({ outcome }) => outcome?.kind === "ready"));
    expect(requests).toHaveLength(2);
  });

  test("fails a read at once if it knows no leader", async () => {
    const cluster = await ledByServer0(3);
    for (const id of [0, 1, 2]) cluster.isolate(id);
    await cluster.until(() => cluster.node(1).status().leaderId === null);
    expect(await cluster.finish(cluster.node(1).awaitLinearizableRead(), 1)).toEqual({
      kind: "notLeader",
      leaderId: null,
    });
  });

  test("gives no read index to another server", async () => {
    const cluster = await ledByServer0(3);
    const asked = cluster.node(1).handleRequest({ kind: "readIndex" });
    expect(await cluster.finish(asked)).toEqual({ kind: "readIndexReply", readIndex: null });
  });
});

describe("a server that starts or stops", () => {
  longTest("L4: never reads from a state that is not recovered yet", async () => {
    const cluster = await ledByServer0(3);
    await write(cluster, 0, "k", "v");
    for (const id of [0, 1, 2]) cluster.killAndStart(id);
    const values = new Set<string | undefined>();
    for (let ms = 0; ms < 1000; ms += 1) {
      for (const id of [0, 1, 2]) {
        const node = cluster.node(id);
        void node.awaitLinearizableRead().then(({ kind }) => kind === "ready" && values.add(node.get("k")));
      }
      await cluster.clock.advance(1);
    }
    expect([...values]).toEqual(["v"]);
  });

  test("C5: fails pending and later reads when it stops", async () => {
    const cluster = await ledByServer0(3);
    cluster.intercept = (_from, _to, request) => (request.kind === "readIndex" ? null : request);
    const reading = begin(cluster, 1);
    await cluster.clock.advance(10);
    const later = begin(cluster, 1);
    await cluster.finish(cluster.node(1).stop());
    expect([reading.outcome, later.outcome]).toEqual([{ kind: "stopping" }, { kind: "stopping" }]);
    expect(await cluster.node(1).awaitLinearizableRead()).toEqual({ kind: "stopping" });
  });
});

test("W5: a server that loses the leadership while it confirms it does not lead", async () => {
  const cluster = await ledByServer0(3);
  const sent = cluster.record("appendEntries");
  const leader = await deposeServer0(cluster, "k", "v");
  const former = cluster.node(0);
  expect(former.status().role).toBe("leader");
  const latest = sent.findLast(({ leaderId, history }) => leaderId === leader && history !== undefined);
  cluster.heal();
  const confirmed = former.confirmLeadership().waitUntilApplied();
  if (latest !== undefined) void former.handleRequest(latest);
  expect(await cluster.finish(confirmed)).toBe(false);
  expect(former.status().leaderId).toBe(leader);
});

test.each([
  [1, true],
  [2, false],
])("a leader of %d voters confirms its leadership without a turn: %p", async (voters, expected) => {
  const { majorityAcknowledged } = (await ledByServer0(voters)).node(0).confirmLeadership();
  expect(await Promise.race([majorityAcknowledged, Promise.resolve(false)])).toBe(expected);
});

test("I3: answered reads of followers no longer count against the leader's limit", async () => {
  const cluster = await ledByServer0(3);
  const asked = Array.from({ length: 200 }, () => cluster.node(0).handleRequest({ kind: "readIndex" }));
  await cluster.finish(Promise.all(asked));
  await read(cluster, 0, "k");
});

test("I3: the limit of reads is the same after a confirmed read has failed with its leader", async () => {
  const cluster = await ledByServer0(3);
  cluster.intercept = (_from, to, request) => (to === 2 ? null : request);
  await write(cluster, 0, "k", "v");
  expect(await cluster.finish(cluster.node(2).awaitLinearizableRead())).toMatchObject({
    kind: "unavailable",
  });
  cluster.intercept = (_from, _to, request) => request;
  await cluster.until(() => cluster.node(2).get("k") === "v");
  const outcomes = await cluster.finish(
    Promise.all(Array.from({ length: 201 }, () => cluster.node(2).awaitLinearizableRead())),
  );
  expect(outcomes.filter(({ kind }) => kind === "ready")).toHaveLength(200);
});
