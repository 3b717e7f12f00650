import { describe, expect, test } from "bun:test";
import type { MemberId } from "../../../src/engine/raft/entry.ts";
import type { Message } from "../../../src/sim/scenario/cluster.ts";
import type { ManualServer } from "../../../src/sim/scenario/manual-server.ts";
import { logOf } from "./raft-values.ts";
import { Random } from "../../../src/base/random.ts";
import { longTest } from "../../long-test.ts";
import { TestCluster } from "./test-cluster.ts";

/** The longest election timeout in ticks, as in defaultOptions. */
const TIMEOUT_TICKS = 20;

/** Returns the ids of all servers except `server`. */
function othersOf(cluster: TestCluster, server: ManualServer): readonly [number, number, ...number[]] {
  const [a, b, ...rest] = cluster.servers.map(({ id }) => id).filter((id) => id !== server.id);
  if (a === undefined || b === undefined) throw new Error("at least three servers");
  return [a, b, ...rest];
}

describe("elections in a cluster", () => {
  for (const size of [1, 2, 3, 5, 7]) {
    test(`Raft §5.2: ${size} servers elect one leader, which stays, and all apply its proposals`, () => {
      const cluster = new TestCluster({ size });
      const leader = cluster.elect();
      const { currentTerm } = leader.status;
      cluster.propose(leader.id, "a", "b");
      cluster.run(10 * TIMEOUT_TICKS);
      for (const server of cluster.servers) {
        expect(server.status).toMatchObject({ currentTerm, leaderId: leader.id, commitIndex: 3 });
        expect(server.committedEntries).toEqual([...leader.log]);
      }
      expect(cluster.safetyChecker.countOfTermsWithLeader).toBe(1);
    });
  }

  test("E10, Raft §5.2: random election timeouts end repeated split votes", () => {
    for (let seed = 1; seed <= 50; seed += 1) {
      const random = new Random(seed);
      // At first all five time out together, so term 1 ends in a split vote.
      let together = 5;
      const randomInt = (min: number, max: number): number => {
        together -= 1;
        return together >= 0 ? min : random.int(min, max);
      };
      const cluster = new TestCluster({ size: 5, options: { randomInt } });
      cluster.runUntil(() => cluster.leader !== null, 10 * TIMEOUT_TICKS);
      expect(cluster.leader?.status.currentTerm).toBeGreaterThan(1);
    }
  });

  test("R2, Raft §8: a new leader commits the entries of earlier terms with its no-op, on all servers", () => {
    const cluster = new TestCluster({
      size: 3,
      initialServerStates: [0, 1, 2].map(() => ({ log: logOf(1, 1, 2) })),
    });
    cluster.elect();
    for (const { status } of cluster.servers) expect(status.commitIndex).toBe(4);
  });
});

describe("partitions", () => {
  test("E7: a server that returns from isolation has no higher term, and the leader stays", () => {
    const cluster = new TestCluster({ size: 3 });
    const leader = cluster.elect();
    const { currentTerm } = leader.status;
    const [away] = othersOf(cluster, leader);
    cluster.isolate(away);
    cluster.run(20 * TIMEOUT_TICKS);
    expect(cluster.server(away).status).toMatchObject({ role: "preCandidate", currentTerm });
    cluster.propose(leader.id, "a");
    cluster.healLinks();
    cluster.run(5 * TIMEOUT_TICKS);
    expect(leader.status).toMatchObject({ role: "leader", currentTerm });
    expect(cluster.server(away).committedEntries).toEqual([...leader.log]);
  });

  const losses: readonly (readonly [string, (cluster: TestCluster, leader: number, peer: number) => void])[] =
    [
      ["can neither send nor receive", (cluster, leader) => cluster.isolate(leader)],
      ["can send but not receive", (cluster, leader, peer) => cluster.cutLink(peer, leader)],
      ["can receive but not send", (cluster, leader, peer) => cluster.cutLink(leader, peer)],
    ];
  for (const [what, cutOff] of losses) {
    test(`E8: a leader that ${what}: steps down within two election timeouts, and the others elect another`, () => {
      for (const size of [3, 5]) {
        const cluster = new TestCluster({ size });
        const old = cluster.elect();
        for (const peer of othersOf(cluster, old)) cutOff(cluster, old.id, peer);
        cluster.runUntil(() => old.status.role !== "leader", 2 * TIMEOUT_TICKS);
        const hasLeader = () => cluster.leader !== null && cluster.leader.id !== old.id;
        cluster.runUntil(hasLeader, 10 * TIMEOUT_TICKS);
        cluster.run(10 * TIMEOUT_TICKS);
        expect(cluster.safetyChecker.countOfTermsWithLeader).toBe(2);
        cluster.healLinks();
        cluster.run(2 * TIMEOUT_TICKS);
        expect(cluster.safetyChecker.countOfTermsWithLeader).toBe(2);
        expect(old.status).toMatchObject({ role: "follower", leaderId: cluster.leader?.id });
      }
    });
  }

  test("E8: uncommitted entries of a deposed leader are replaced by what the majority committed", () => {
    const cluster = new TestCluster({ size: 3 });
    const old = cluster.elect();
    cluster.isolate(old.id);
    cluster.propose(old.id, "lost", "lost too");
    cluster.runUntil(() => old.status.role !== "leader", 2 * TIMEOUT_TICKS);
    const next = cluster.elect();
    cluster.propose(next.id, "kept");
    cluster.settle();
    cluster.healLinks();
    cluster.run(2 * TIMEOUT_TICKS);
    expect(old.log).toEqual([...next.log]);
    expect(old.committedEntries).toEqual([...next.log]);
    expect(old.log.map(({ payload }) => payload.kind)).toEqual(["noop", "noop", "command"]);
  });

  test("E9: a follower that is cut off from the leader, but not from the others, does not depose the leader", () => {
    const cluster = new TestCluster({ size: 3 });
    const leader = cluster.elect();
    const [blind] = othersOf(cluster, leader);
    cluster.cutLink(leader.id, blind);
    cluster.cutLink(blind, leader.id);
    cluster.run(20 * TIMEOUT_TICKS);
    expect(cluster.safetyChecker.countOfTermsWithLeader).toBe(1);
    expect(leader.status.role).toBe("leader");
  });

  test("E9: a leader that reaches three of five servers stays, and its entries are committed", () => {
    const cluster = new TestCluster({ size: 5 });
    const leader = cluster.elect();
    for (const blind of othersOf(cluster, leader).slice(0, 2)) {
      cluster.cutLink(leader.id, blind);
      cluster.cutLink(blind, leader.id);
    }
    cluster.run(10 * TIMEOUT_TICKS);
    cluster.propose(leader.id, "a");
    cluster.run(10 * TIMEOUT_TICKS);
    expect(cluster.safetyChecker.countOfTermsWithLeader).toBe(1);
    expect(leader.status.commitIndex).toBe(2);
  });

  longTest("E9: five servers in a ring, each connected to two neighbours, keep one leader", () => {
    for (let seed = 1; seed <= 20; seed += 1) {
      const cluster = new TestCluster({ size: 5, seed });
      for (const { id } of cluster.servers) {
        for (const distance of [2, 3]) cluster.cutLink(id, (id + distance) % 5);
      }
      cluster.elect();
      cluster.run(20 * TIMEOUT_TICKS);
      const leaders = cluster.safetyChecker.countOfTermsWithLeader;
      cluster.run(20 * TIMEOUT_TICKS);
      expect(cluster.safetyChecker.countOfTermsWithLeader).toBe(leaders);
      expect(cluster.leader?.status.role).toBe("leader");
    }
  });
});

/**
 * Returns situation (c) of the figure: server 0 was elected again, in term 4, and a majority (0, 1, 2) holds the entry
 * of term 2. Only server 0 holds its entry of term 4, here the no-op.
 */
function figure8c(): { readonly cluster: TestCluster; readonly held: () => readonly Message[] } {
  const cluster = new TestCluster({
    size: 5,
    options: { maxBatchEntries: 1, randomInt: (_, max) => max },
    initialServerStates: [
      { log: logOf(1, 2), term: 3 },
      { log: logOf(1), term: 3 },
      { log: logOf(1), term: 3, votedFor: 4 },
      { log: logOf(1), term: 3, votedFor: 4 },
      { log: logOf(1, 3), term: 3, votedFor: 4 },
    ],
  });
  cluster.partition([0, 1, 2]);
  const isBehind = (id: MemberId): boolean => cluster.server(id).log.length < 2;
  const takesEffect = ({ to, reply, call: { request } }: Message): boolean =>
    reply === null &&
    !isBehind(to) &&
    request.kind === "appendEntries" &&
    request.entries.some(({ term }) => term === 4);
  const held = () => cluster.inFlightMessages.filter(takesEffect);
  for (let turn = 0; (isBehind(1) || isBehind(2)) && turn < 1000; turn += 1) {
    const next = cluster.inFlightMessages.find((message) => !takesEffect(message));
    if (next === undefined) cluster.tick(0);
    else cluster.deliver(next);
    for (const { id, disk } of cluster.servers) if (disk.pendingBatchCount > 0) cluster.persist(id);
  }
  for (const message of cluster.inFlightMessages.filter((message) => !takesEffect(message)))
    cluster.deliver(message);
  return { cluster, held };
}

/** Advances the time until followers grant pre-votes again, but not until they stand for election themselves. */
function forgetLeader(cluster: TestCluster): void {
  for (const { id } of cluster.runningServers) cluster.tick(id, 12);
}

/** Advances only this server's time, through two elections: in the first it may learn of a higher term. */
function stand(cluster: TestCluster, id: MemberId): void {
  for (let ticks = 0; ticks < 2 * TIMEOUT_TICKS && cluster.server(id).status.role !== "leader"; ticks += 1) {
    cluster.tick(id);
    cluster.settle();
  }
}

describe("Raft figure 8", () => {
  test("R1, Raft §5.4.2: an entry of an earlier term on a majority is not committed and can be overwritten (d)", () => {
    const { cluster } = figure8c();
    expect(cluster.server(0).status).toMatchObject({ role: "leader", currentTerm: 4 });
    expect([0, 1, 2].map((id) => cluster.server(id).termAt(2))).toEqual([2, 2, 2]);
    expect(cluster.servers.map(({ status }) => status.commitIndex)).toEqual([0, 0, 0, 0, 0]);
    cluster.crash(0);
    cluster.inFlightMessages = [];
    cluster.healLinks();
    forgetLeader(cluster);
    stand(cluster, 4);
    expect(cluster.server(4).status.role).toBe("leader");
    cluster.restart(0);
    cluster.run(2 * TIMEOUT_TICKS);
    for (const { log } of cluster.servers) expect(log.map(({ term }) => term).slice(0, 2)).toEqual([1, 3]);
  });

  test("R1, Raft §5.4.2: once the leader's own entry is on a majority, both are committed and stay (e)", () => {
    const { cluster, held } = figure8c();
    cluster.settle();
    expect(held()).toEqual([]);
    expect(cluster.server(0).status.commitIndex).toBe(3);
    cluster.crash(0);
    cluster.healLinks();
    forgetLeader(cluster);
    for (let attempt = 0; attempt < 5; attempt += 1) {
      stand(cluster, 4);
      expect(cluster.server(4).status.role).not.toBe("leader");
    }
    stand(cluster, 1);
    cluster.restart(0);
    cluster.run(2 * TIMEOUT_TICKS);
    for (const { log } of cluster.servers) expect(log.map(({ term }) => term).slice(0, 3)).toEqual([1, 2, 4]);
  });
});
