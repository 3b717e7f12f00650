/** A follower that needs discarded entries receives the leader's snapshot. Server 0 leads at first. */
import { describe, expect, test } from "bun:test";
import { entryByteLength } from "../../../../src/engine/raft/entry.ts";
import type { SnapshotOptions } from "../../../../src/engine/node/node-parts.ts";
import { nullIfRaftKvError } from "../../../../src/base/errors.ts";
import type { PeerRequest, SnapshotChunk } from "../../../../src/engine/node/peer-message.ts";
import { fill, NodeCluster, put } from "../node-cluster.ts";
import { longTest } from "../../../long-test.ts";

const ELECTION_MS = 400;

/** Returns a cluster in which server 2 has missed `missed` puts, and the others have discarded their entries. */
async function withLaggard(missed = 300, snapshots: Partial<SnapshotOptions> = {}): Promise<NodeCluster> {
  const cluster = new NodeCluster(3, { entries: 100, keepEntries: 5, ...snapshots });
  await cluster.clock.advance(ELECTION_MS);
  await cluster.loseContact(2);
  await fill(cluster, 0, missed, { valueLength: 100 });
  await cluster.until(() => cluster.node(0).status().firstLogIndex > 50);
  await cluster.clock.advance(100);
  return cluster;
}

function isCaughtUp(cluster: NodeCluster): boolean {
  const [leader, laggard] = [cluster.node(0), cluster.node(2)];
  return laggard.appliedIndex === leader.appliedIndex && laggard.health.keyCount === leader.health.keyCount;
}

function bytesOf(chunks: readonly SnapshotChunk[]): number {
  return chunks.reduce((sum, { data }) => sum + data.length, 0);
}

/** Returns whether server 2 has received half of the snapshot. */
function isHalfWay(cluster: NodeCluster, chunks: readonly SnapshotChunk[]): boolean {
  const total = chunks[0]?.info.totalBytes ?? Infinity;
  return cluster.storage(2).received === "unfinished" && bytesOf(chunks) > total / 2;
}

describe("a snapshot transfer", () => {
  test("K7: adds the snapshot's writes to the follower's backup lag", async () => {
    const cluster = await withLaggard(120);
    const laggard = cluster.node(2);
    const { archiveProgress } = laggard.logFeed;
    const archivedIndex = laggard.appliedIndex;
    cluster.intercept = (_from, to, request) =>
      to === 2 && cluster.count("installed", 2) > 0 ? null : request;
    cluster.heal();
    await cluster.until(() => cluster.count("installed", 2) > 0);
    archiveProgress.tryRecordAgentReport({ agentId: "a", archivedIndex, neededIndex: archivedIndex + 1 });
    await cluster.clock.advance(50);
    expect(archiveProgress.statuses()).toMatchObject([{ mayLagMore: true }]);
  });

  longTest("S6, R7: does not disturb puts or the leader", async () => {
    const cluster = await withLaggard();
    const { currentTerm } = cluster.node(0).status();
    cluster.heal();
    await cluster.until(() => cluster.storage(2).received !== null);
    await fill(cluster, 0, 50, { first: 1000 });
    await cluster.until(() => isCaughtUp(cluster));
    expect(cluster.count("installed", 2)).toBeGreaterThan(0);
    expect(cluster.node(2).get("k1049")).toBe("k1049".padEnd(20, "."));
    expect(cluster.node(0).status()).toMatchObject({ role: "leader", currentTerm });
    expect(cluster.storage(0).openSources).toBe(0);
  });

  longTest("S5: leaves a snapshot from which the follower can restart", async () => {
    const cluster = await withLaggard();
    cluster.heal();
    await cluster.until(() => isCaughtUp(cluster) && cluster.storage(2).snapshotInfo !== null);
    cluster.isolate(2);
    cluster.killAndStart(2);
    expect(cluster.node(2).appliedIndex).toBe(cluster.storage(2).snapshotInfo?.position.index ?? -1);
    cluster.heal();
    await cluster.until(() => isCaughtUp(cluster));
  });

  longTest("S6: shares the limit of bytes per second with other transfers", async () => {
    const cluster = new NodeCluster(5, { entries: 100, keepEntries: 5, transferBytesPerSecond: 10_000 });
    await cluster.clock.advance(ELECTION_MS);
    for (const id of [3, 4]) await cluster.loseContact(id);
    await fill(cluster, 0, 300, { valueLength: 100 });
    await cluster.clock.advance(100);
    const chunks = cluster.record("snapshotChunk");
    cluster.heal();
    const beganMs = cluster.clock.nowMs();
    const lags = (id: number): boolean => cluster.node(id).appliedIndex < cluster.node(0).appliedIndex;
    await cluster.until(() => !lags(3) && !lags(4), 60_000);
    const seconds = (cluster.clock.nowMs() - beganMs) / 1000;
    expect(bytesOf(chunks) - 2 * 500).toBeLessThan(10_000 * seconds);
    expect(seconds).toBeGreaterThan(3);
    expect(cluster.count("becameLeader")).toBe(1);
  });

  longTest("keeps the entries after its snapshot in the log, even if newer snapshots are taken", async () => {
    const cluster = await withLaggard(300, { transferBytesPerSecond: 20_000 });
    cluster.heal();
    await cluster.until(() => cluster.storage(2).received !== null);
    const { snapshotIndex } = cluster.node(0).status();
    await fill(cluster, 0, 200, { first: 1000 });
    await cluster.until(() => cluster.node(0).status().snapshotIndex > snapshotIndex);
    expect(cluster.node(0).status().firstLogIndex).toBeLessThanOrEqual(snapshotIndex + 1);
    await cluster.until(() => isCaughtUp(cluster));
    expect(cluster.count("installed", 2)).toBe(1);
  });

  test("S6: is the only one, even if newer snapshots are taken before the follower replies to its first message", async () => {
    const cluster = await withLaggard();
    cluster.intercept = (_from, _to, request) => (request.kind === "snapshotChunk" ? null : request);
    cluster.heal();
    // The follower replies to heartbeats.
    await cluster.clock.advance(300);
    const { snapshotIndex } = cluster.node(0).status();
    await fill(cluster, 0, 200, { first: 1000 });
    await cluster.until(() => cluster.node(0).status().snapshotIndex > snapshotIndex);
    cluster.intercept = (_from, _to, request) => request;
    await cluster.until(() => isCaughtUp(cluster));
    expect(cluster.count("installed", 2)).toBe(1);
  });

  test("S6: is the only one, even if newer snapshots are taken before the follower has caught up", async () => {
    const cluster = await withLaggard(300, { transferBytesPerSecond: 20_000 });
    cluster.heal();
    await cluster.until(() => cluster.storage(2).received !== null);
    await fill(cluster, 0, 150, { first: 1000 });
    await cluster.until(() => cluster.count("installed", 2) === 1);
    // The follower replies to heartbeats, but the entries after the snapshot take their time.
    cluster.intercept = (_from, to, request) =>
      to === 2 && request.kind === "appendEntries" && request.entries.length > 0 ? null : request;
    const { snapshotIndex } = cluster.node(0).status();
    await fill(cluster, 0, 500);
    await cluster.until(() => cluster.node(0).status().snapshotIndex > snapshotIndex);
    cluster.intercept = (_from, _to, request) => request;
    await cluster.until(() => isCaughtUp(cluster));
    expect(cluster.count("installed", 2)).toBe(1);
  });

  longTest("S2, S6: keeps no more of the log than `bytes`", async () => {
    const cluster = await withLaggard(300, { transferBytesPerSecond: 2000, bytes: 20_000 });
    cluster.heal();
    await cluster.until(() => cluster.storage(2).received !== null);
    const sentIndex = cluster.node(0).status().snapshotIndex;
    const keptCounts: number[] = [];
    while (cluster.node(0).status().firstLogIndex <= sentIndex + 1) {
      await fill(cluster, 0, 100, { valueLength: 100 });
      await cluster.until(() => cluster.storage(0).prepared === null);
      const { snapshotIndex } = cluster.node(0).status();
      const kept = cluster.storage(0).entries.filter(({ index }) => index <= snapshotIndex);
      keptCounts.push(kept.length);
      const keptBytes = kept.reduce((sum, entry) => sum + entryByteLength(entry), 0);
      expect(keptBytes).toBeLessThanOrEqual(20_000);
    }
    expect(Math.max(...keptCounts)).toBeGreaterThan(100);
    expect(cluster.storage(2).received).toBe("unfinished");
    // The follower needs another snapshot now, and not the log before that.
    await fill(cluster, 0, 300, { valueLength: 100 });
    await cluster.until(() => cluster.storage(0).prepared === null);
    const { firstLogIndex, snapshotIndex } = cluster.node(0).status();
    expect(firstLogIndex).toBe(snapshotIndex - 5 + 1);
    await cluster.until(() => isCaughtUp(cluster), 120_000);
  });
});

describe("a disturbed transfer", () => {
  test("S2: to a dead follower does not keep entries in the log", async () => {
    const cluster = await withLaggard();
    const chunks = cluster.record("snapshotChunk");
    cluster.heal();
    await cluster.until(() => isHalfWay(cluster, chunks));
    cluster.isolate(2);
    await cluster.clock.advance(1000);
    await fill(cluster, 0, 500, { first: 1000, valueLength: 100 });
    await cluster.clock.advance(100);
    const { snapshotIndex, firstLogIndex, lastLogIndex } = cluster.node(0).status();
    expect(lastLogIndex - snapshotIndex).toBeLessThan(500);
    expect(firstLogIndex).toBe(snapshotIndex - 5 + 1);
  });

  longTest("S6: resumes where it was interrupted", async () => {
    const cluster = await withLaggard();
    const chunks = cluster.record("snapshotChunk");
    cluster.heal();
    await cluster.until(() => isHalfWay(cluster, chunks));
    cluster.isolate(2);
    await cluster.clock.advance(5000);
    cluster.heal();
    await cluster.until(() => isCaughtUp(cluster));
    expect(cluster.storage(2).receiveCount).toBe(1);
    expect(bytesOf(chunks)).toBeLessThanOrEqual((chunks[0]?.info.totalBytes ?? 0) + 500);
  });

  longTest("S6: resumes with its snapshot, although the leader has a newer one", async () => {
    const cluster = await withLaggard();
    const chunks = cluster.record("snapshotChunk");
    cluster.heal();
    await cluster.until(() => isHalfWay(cluster, chunks));
    const { position, totalBytes } = chunks[0]?.info ?? expect.unreachable();
    cluster.isolate(2);
    await cluster.clock.advance(10_000);
    await fill(cluster, 0, 200, { first: 1000 });
    await cluster.until(() => cluster.node(0).status().snapshotIndex > position.index);
    cluster.heal();
    await cluster.until(() => cluster.node(2).appliedIndex >= position.index);
    expect(cluster.node(2).status().snapshotIndex).toBe(position.index);
    const ofFirst = chunks.filter(({ info }) => info.position.index === position.index);
    expect(bytesOf(ofFirst)).toBeLessThanOrEqual(totalBytes + 500);
    await cluster.until(() => isCaughtUp(cluster));
  });

  longTest("S6: closes its snapshot when the follower has been silent for a minute", async () => {
    const cluster = await withLaggard();
    const chunks = cluster.record("snapshotChunk");
    cluster.heal();
    await cluster.until(() => isHalfWay(cluster, chunks));
    const index = chunks[0]?.info.position.index ?? 0;
    cluster.isolate(2);
    await fill(cluster, 0, 200, { first: 1000 });
    await cluster.clock.advance(70_000);
    cluster.heal();
    await cluster.until(() => cluster.node(2).appliedIndex >= index);
    expect(cluster.node(2).status().snapshotIndex).toBeGreaterThan(index);
  });

  longTest("S6: completes even if every third chunk is lost", async () => {
    const cluster = await withLaggard();
    let count = 0;
    cluster.intercept = (_from, _to, request) => {
      if (request.kind !== "snapshotChunk") return request;
      count += 1;
      return count % 3 === 0 ? null : request;
    };
    cluster.heal();
    await cluster.until(() => isCaughtUp(cluster), 60_000);
    // The reply to the last chunk waits until the snapshot is durable.
    await cluster.until(() => cluster.storage(0).openSources === 0);
    expect(cluster.count("installed", 2)).toBeGreaterThan(0);
  });

  test("S4: is replaced by a transfer from the next leader", async () => {
    const cluster = await withLaggard();
    const chunks = cluster.record("snapshotChunk");
    cluster.heal();
    await cluster.until(() => isHalfWay(cluster, chunks));
    cluster.isolate(0);
    await cluster.until(() => cluster.isReady(1));
    await cluster.until(() => cluster.node(2).appliedIndex === cluster.node(1).appliedIndex);
    expect(cluster.node(2).health.keyCount).toBe(300);
    expect(chunks.at(-1)?.leaderId).toBe(1);
    cluster.heal();
    await cluster.until(() => isCaughtUp(cluster) && cluster.storage(0).openSources === 0);
  });

  test("S4: leaves no file if the next leader sends the log instead", async () => {
    const cluster = new NodeCluster(3, { entries: 100, keepEntries: 5 });
    await cluster.clock.advance(ELECTION_MS);
    // Server 1 keeps its log, because its snapshot takes long.
    cluster.storage(1).snapshotDelayMs = 60_000;
    await cluster.loseContact(2);
    await fill(cluster, 0, 300, { valueLength: 100 });
    await cluster.until(() => cluster.node(0).status().firstLogIndex > 50);
    const chunks = cluster.record("snapshotChunk");
    cluster.heal();
    await cluster.until(() => isHalfWay(cluster, chunks));
    cluster.isolate(0);
    await cluster.until(() => cluster.isReady(1) && cluster.node(2).health.keyCount === 300);
    await cluster.until(() => cluster.storage(2).received === null);
    expect(cluster.count("installed", 2)).toBe(0);
  });

  test("S4: ends a snapshot that the follower is writing itself", async () => {
    const cluster = new NodeCluster(3, { entries: 100, keepEntries: 5 });
    await cluster.clock.advance(ELECTION_MS);
    cluster.storage(2).snapshotDelayMs = 1000;
    await fill(cluster, 0, 120, { valueLength: 100 });
    await cluster.until(() => cluster.storage(2).prepared !== null);
    await cluster.loseContact(2);
    await fill(cluster, 0, 300, { first: 120, valueLength: 100 });
    await cluster.until(() => cluster.node(0).status().firstLogIndex > 150);
    cluster.heal();
    cluster.storage(2).snapshotDelayMs = 1;
    await cluster.until(() => isCaughtUp(cluster));
    expect(cluster.count("installed", 2)).toBe(1);
    await cluster.until(() => cluster.storage(2).prepared === null);
    expect(cluster.node(2).health.keyCount).toBe(420);
    expect(cluster.failures).toEqual([]);
  });

  longTest("S5: is repeated if the received file is damaged", async () => {
    const cluster = await withLaggard();
    let damaged = false;
    cluster.intercept = (_from, _to, request) => {
      if (damaged || request.kind !== "snapshotChunk" || request.offset === 0) return request;
      damaged = true;
      return { ...request, data: request.data.with(7, (request.data[7] ?? 0) ^ 1) };
    };
    cluster.heal();
    await cluster.until(() => isCaughtUp(cluster), 30_000);
    expect(cluster.count("snapshotRefused", 2)).toBe(1);
    expect(cluster.storage(2).receiveCount).toBe(2);
  });

  test("S1: changes nothing if the follower is killed", async () => {
    const cluster = await withLaggard();
    const chunks = cluster.record("snapshotChunk");
    const { appliedIndex } = cluster.node(2);
    cluster.heal();
    await cluster.until(() => isHalfWay(cluster, chunks));
    cluster.killAndStart(2);
    expect(cluster.storage(2)).toMatchObject({ received: null, snapshot: null });
    expect(cluster.node(2).status().lastLogIndex).toBe(appliedIndex);
    await cluster.until(() => isCaughtUp(cluster));
  });
});

/** Returns a cluster after a complete transfer, and its last chunk. */
async function afterTransfer(): Promise<{ cluster: NodeCluster; last: SnapshotChunk }> {
  const cluster = await withLaggard();
  const chunks = cluster.record("snapshotChunk");
  cluster.heal();
  await cluster.until(() => isCaughtUp(cluster));
  const last = chunks.at(-1);
  if (last === undefined) throw new Error("no chunk came");
  return { cluster, last };
}

function ask(cluster: NodeCluster, request: PeerRequest): Promise<unknown> {
  return cluster.finish(cluster.node(2).handleRequest(request));
}

describe("a chunk", () => {
  test("S3: changes nothing if its snapshot is installed already", async () => {
    const { cluster, last } = await afterTransfer();
    await fill(cluster, 0, 20, { first: 2000 });
    await cluster.until(() => isCaughtUp(cluster));
    const { appliedIndex } = cluster.node(2);
    const receiveCount = cluster.storage(2).receiveCount;
    expect(await ask(cluster, last)).toMatchObject({ installed: true, nextOffset: last.info.totalBytes });
    const older = { ...last.info, position: { index: 5, term: 1 } };
    expect(await ask(cluster, { ...last, offset: 0, info: older })).toMatchObject({ installed: true });
    expect(cluster.node(2).appliedIndex).toBe(appliedIndex);
    expect(cluster.storage(2).receiveCount).toBe(receiveCount);
    expect(cluster.count("installed", 2)).toBe(1);
  });

  test("E5: of an older term is answered with the current term", async () => {
    const { cluster, last } = await afterTransfer();
    const { currentTerm } = cluster.node(2).status();
    const stale = { ...last, term: currentTerm - 1 };
    expect(await ask(cluster, stale)).toMatchObject({ term: currentTerm, installed: false });
  });

  test("that is not the next one is answered with the next offset", async () => {
    const { cluster, last } = await afterTransfer();
    const position = { index: cluster.node(2).appliedIndex + 1000, term: last.info.position.term };
    const chunk = { ...last, info: { ...last.info, position }, data: new Uint8Array(10) };
    expect(await ask(cluster, { ...chunk, offset: 10 })).toMatchObject({ nextOffset: 0 });
    expect(await ask(cluster, { ...chunk, offset: 0 })).toMatchObject({ nextOffset: 10 });
    expect(await ask(cluster, { ...chunk, offset: 0 })).toMatchObject({ nextOffset: 10 });
    expect(await ask(cluster, { ...chunk, data: new Uint8Array(0) })).toMatchObject({ nextOffset: 10 });
    // A newer snapshot replaces it, an older one does not.
    const newer = { ...chunk.info, position: { ...position, index: position.index + 1 } };
    expect(await ask(cluster, { ...chunk, info: newer, offset: 0 })).toMatchObject({ nextOffset: 10 });
    expect(await ask(cluster, { ...chunk, offset: 10 })).toMatchObject({ nextOffset: 0 });
    expect(await ask(cluster, { ...chunk, info: newer, offset: 10 })).toMatchObject({ nextOffset: 20 });
  });

  test("S4: that arrives twice is used once, also the last one", async () => {
    const cluster = await withLaggard();
    cluster.intercept = (_from, to, request) => {
      // With copies, more chunks arrive than the follower queues.
      if (request.kind === "snapshotChunk")
        void cluster.node(to).handleRequest(request).catch(nullIfRaftKvError);
      return request;
    };
    cluster.heal();
    await cluster.until(() => isCaughtUp(cluster));
    expect(cluster.storage(2).receiveCount).toBe(1);
    expect(cluster.count("installed", 2)).toBe(1);
  });

  test("S4: of a newer snapshot is refused while the previous one waits for disk space", async () => {
    const cluster = await withLaggard();
    const chunks = cluster.record("snapshotChunk");
    const store = cluster.storage(2);
    cluster.heal();
    await cluster.until(() => store.received !== null);
    store.delayMs = 500;
    await cluster.until(() => cluster.count("installed", 2) === 1);
    store.full = true;
    await cluster.until(() => cluster.node(2).status().diskFull);
    const [first] = chunks;
    if (first === undefined) throw new Error("no chunk came");
    const position = { index: first.info.position.index + 1000, term: first.info.position.term };
    const newer = { ...first, info: { ...first.info, position } };
    const answer = cluster.node(2).handleRequest(newer);
    const code = answer.catch((error: unknown) => Object(error).code);
    expect(await cluster.finish(code)).toBe("overloaded");
    store.full = false;
    await cluster.until(() => isCaughtUp(cluster));
    expect(cluster.failures).toEqual([]);
  });

  test("I3: is refused when too many others wait", async () => {
    const { cluster, last } = await afterTransfer();
    // The last chunk waits until its snapshot is durable.
    await cluster.clock.advance(100);
    const position = { index: cluster.node(2).appliedIndex + 1000, term: last.info.position.term };
    const chunk = { ...last, info: { ...last.info, position }, offset: 0 };
    const answers = Array.from({ length: 10 }, () =>
      cluster
        .node(2)
        .handleRequest(chunk)
        .catch((error: unknown) => error),
    );
    await cluster.clock.advance(10);
    const codes = (await Promise.all(answers)).map((answer) =>
      "code" in Object(answer) ? Object(answer).code : "ok",
    );
    expect(codes.filter((code) => code === "overloaded")).toHaveLength(2);
  });
});

describe("a server that stops", () => {
  test("while it receives a snapshot leaves no file", async () => {
    const cluster = await withLaggard();
    const chunks = cluster.record("snapshotChunk");
    cluster.heal();
    await cluster.until(() => isHalfWay(cluster, chunks));
    const stopped = cluster.node(2).stop();
    await cluster.clock.advance(20);
    await stopped;
    expect(cluster.storage(2).received).toBeNull();
    expect(cluster.failures).toEqual([]);
  });

  test("while it sends a snapshot closes the file", async () => {
    const cluster = await withLaggard();
    const chunks = cluster.record("snapshotChunk");
    cluster.heal();
    await cluster.until(() => isHalfWay(cluster, chunks));
    expect(cluster.storage(0).openSources).toBe(1);
    const stopped = cluster.node(0).stop();
    await cluster.clock.advance(20);
    await stopped;
    expect(cluster.storage(0).openSources).toBe(0);
    expect(cluster.failures).toEqual([]);
  });

  test("while it installs a snapshot completes that first", async () => {
    const cluster = await withLaggard();
    cluster.heal();
    await cluster.until(() => cluster.storage(2).received !== null);
    cluster.storage(2).delayMs = 500;
    await cluster.until(() => cluster.count("installed", 2) === 1);
    const stopped = cluster.node(2).stop();
    await cluster.clock.advance(1000);
    await stopped;
    expect(cluster.storage(2).snapshotInfo?.position.index).toBe(cluster.node(2).appliedIndex);
    expect(cluster.failures).toEqual([]);
  });
});

test("a put takes no longer while the leader sends a snapshot", async () => {
  const cluster = await withLaggard(300, { transferBytesPerSecond: 20_000 });
  cluster.heal();
  await cluster.until(() => cluster.storage(2).received !== null);
  const outcome = cluster.node(0).execute(put("k", "v"));
  await cluster.clock.advance(10);
  expect((await outcome).kind).toBe("done");
  expect(cluster.storage(2).received).toBe("unfinished");
});
