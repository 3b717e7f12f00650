/**
 * Random schedules. Each seed gives one order of ticks, deliveries, losses, duplicates, crashes in the middle of a
 * write, restarts, cut links, snapshots, full and lost disks, configuration changes, transfers and reads. All safety
 * checks run after every step. At the end everything is repaired, and the servers must agree. A failure names its seed,
 * which `runSchedule` repeats.
 */
import { expect, test } from "bun:test";
import { assert } from "../../../src/base/assert.ts";
import type { Random } from "../../../src/base/random.ts";
import { findMemberById, votersOf } from "../../../src/engine/raft/configuration.ts";
import type { Request } from "../../../src/engine/raft/message.ts";
import { hasMajority } from "../../../src/engine/raft/quorum.ts";
import type { MemberId } from "../../../src/engine/raft/entry.ts";
import type { Message } from "../../../src/sim/scenario/cluster.ts";
import type { ManualServer } from "../../../src/sim/scenario/manual-server.ts";
import { TestCluster } from "./test-cluster.ts";
import { longTest } from "../../long-test.ts";

const ELECTION_TIMEOUT_MAX_TICKS = 8;
const STEPS_PER_SERVER = 400;
/** Including servers that were removed. */
const MAX_SERVERS = 6;

const OPTIONS = {
  electionTimeoutMinTicks: 4,
  electionTimeoutMaxTicks: ELECTION_TIMEOUT_MAX_TICKS,
  heartbeatTicks: 2,
  maxBatchEntries: 3,
  maxBatchBytes: 500,
  maxInflight: 2,
  maxEntriesPerApplyBatch: 4,
};

/** A kind of step, and how often it happens relative to the others. */
type Step = readonly [weight: number, take: (cluster: TestCluster, number: number) => void];

function withServer(take: (cluster: TestCluster, server: ManualServer, number: number) => void): Step[1] {
  return (cluster, number) => {
    const server = pickOrNull(cluster.random, cluster.runningServers);
    if (server !== null) take(cluster, server, number);
  };
}

function withMessage(take: (cluster: TestCluster, message: Message) => void): Step[1] {
  return (cluster) => {
    const message = pickOrNull(cluster.random, cluster.inFlightMessages);
    if (message !== null) take(cluster, message);
  };
}

/** Delivers the message, sometimes together with others for the same server in one turn. */
function deliverSome(cluster: TestCluster, message: Message): void {
  const others = cluster.inFlightMessages.filter((other) => other !== message && other.to === message.to);
  const count = cluster.random.chance(0.3) ? cluster.random.int(1, 4) : 0;
  cluster.deliver(message, ...others.slice(0, count));
}

function propose(cluster: TestCluster, server: ManualServer, number: number): void {
  const leader = cluster.random.chance(0.8) ? (cluster.leader ?? server) : server;
  const count = cluster.random.int(1, 3);
  cluster.propose(leader.id, ...Array.from({ length: count }, (_, i) => `${number}.${i}`));
}

function crashOrRestart(cluster: TestCluster, server: ManualServer): void {
  const down = pickOrNull(cluster.random, cluster.crashedServers);
  if (down !== null && cluster.random.chance(0.7)) cluster.restart(down.id);
  else cluster.crash(server.id);
}

/** Takes a snapshot, sometimes of an earlier state or an outdated one, and keeps some log entries before it or none. */
function takeSnapshot(cluster: TestCluster, { id, appliedIndex }: ManualServer): void {
  if (appliedIndex === 0) return;
  const index = Math.max(1, appliedIndex - cluster.random.int(0, 3));
  cluster.compact(id, index - cluster.random.int(0, 4), index);
}

function toggleDiskSpace(cluster: TestCluster, { id, disk }: ManualServer): void {
  if (disk.isFull) cluster.recoverFromFullDisk(id);
  else if (cluster.random.chance(0.3)) cluster.fillDisk(id);
}

/**
 * Replaces a disk as an operator may do it: one at a time, and with at least three voters, because the lost entries
 * must be on the other disks. The others notice the failure first, and a configuration change of the lost server has
 * either arrived or never will.
 */
function loseDisk(cluster: TestCluster, { id }: ManualServer): void {
  if (cluster.servers.some(({ disk }) => disk.hardState.abstainsUntil !== null)) return;
  const configuration = cluster.configurationAgreedByOthers(id);
  if (configuration === null || votersOf(configuration).length < 3) return;
  cluster.crash(id);
  cluster.inFlightMessages = cluster.inFlightMessages.filter(
    ({ call }) => call.from !== id || !carriesChange(call.request),
  );
  for (const server of cluster.runningServers) cluster.tick(server.id, ELECTION_TIMEOUT_MAX_TICKS);
  if (cluster.configurationAgreedByOthers(id) === null) return;
  cluster.replaceDisk(id);
  cluster.restart(id);
}

function carriesChange(request: Request): boolean {
  if (request.kind !== "appendEntries") return false;
  return request.entries.some(({ payload }) => payload.kind === "configuration");
}

function changeLinks(cluster: TestCluster, server: ManualServer): void {
  const { random, servers } = cluster;
  if (random.chance(0.6)) return cluster.healLinks();
  if (random.chance(0.4))
    return cluster.partition(servers.map(({ id }) => id).filter(() => random.chance(0.5)));
  const peer: MemberId = random.int(0, servers.length - 1);
  return cluster.cutLink(server.id, peer);
}

/** Requests some change, valid or not, mostly from the leader. */
function changeMembers(cluster: TestCluster, server: ManualServer): void {
  const { random, servers } = cluster;
  const leader = random.chance(0.8) ? (cluster.leader ?? server) : server;
  const { configuration } = leader.status;
  const waiting = servers.filter(({ id }) => findMemberById(configuration, id) === null);
  const nonVoters = configuration.filter(({ voter }) => !voter);
  const added = pickOrNull(random, waiting);
  const promoted = pickOrNull(random, nonVoters);
  if (promoted !== null && random.chance(0.6))
    cluster.changeMembership(leader.id, { kind: "promote", id: promoted.id });
  else if (added !== null && random.chance(0.7)) {
    cluster.changeMembership(leader.id, { kind: "add", id: added.id, address: "" });
  } else {
    const removed = pickOrNull(random, servers);
    if (removed !== null) cluster.changeMembership(leader.id, { kind: "remove", id: removed.id });
  }
}

/**
 * Starts a server that waits to be added: a new one, or a removed one with an empty disk. It begins in the term of the
 * current leader, which must have committed the removal.
 */
function join(cluster: TestCluster): void {
  const { servers, leader, random } = cluster;
  if (leader === null) return;
  const { configuration, configurationIndex, commitIndex, noopIndex, currentTerm } = leader.status;
  const present = servers.filter(({ status }) => status.currentTerm <= currentTerm).map(({ id }) => id);
  if (!hasMajority(votersOf(configuration), new Set(present))) return;
  if (configurationIndex > commitIndex || commitIndex < (noopIndex ?? Infinity)) return;
  const removed = servers.filter(({ id }) => findMemberById(configuration, id) === null);
  const id = pickOrNull(random, removed)?.id ?? servers.length;
  if (id < MAX_SERVERS) cluster.join(id, leader);
}

function transfer(cluster: TestCluster, server: ManualServer): void {
  const { random, servers } = cluster;
  const to = random.chance(0.5) ? null : random.int(0, servers.length - 1);
  cluster.transferLeadership((cluster.leader ?? server).id, to);
}

const steps: readonly Step[] = [
  [30, withServer((cluster, { id }) => cluster.tick(id))],
  [45, withMessage(deliverSome)],
  [12, withServer((cluster, { id, disk }) => disk.canFlush && cluster.persist(id, cluster.random.int(1, 2)))],
  [5, withServer(propose)],
  [2, withMessage((cluster, message) => cluster.dropMessage(message))],
  [2, withMessage((cluster, message) => cluster.duplicateIfRequest(message))],
  [1, withMessage((cluster, message) => cluster.expire(message))],
  [1.5, withServer(crashOrRestart)],
  [1.5, withServer(changeLinks)],
  [2, withServer(takeSnapshot)],
  [1, withServer(toggleDiskSpace)],
  [0.2, withServer(loseDisk)],
  [1.5, (cluster) => cluster.run(cluster.random.int(1, 5))],
  [5, withServer(changeMembers)],
  [1, join],
  [0.5, withServer(transfer)],
  [6, withServer((cluster, { id }) => cluster.startLinearizableRead(id))],
];
const totalWeight = steps.reduce((sum, [weight]) => sum + weight, 0);

function pickStep(cluster: TestCluster): Step[1] {
  let left = (cluster.random.int(0, 999_999) / 1_000_000) * totalWeight;
  for (const [weight, take] of steps) {
    if (left < weight) return take;
    left -= weight;
  }
  throw new Error("the weights do not add up");
}

/** Repairs everything. Soon there must be one leader, and all members must hold and apply the same log. */
function converge(cluster: TestCluster): void {
  cluster.healLinks();
  for (const { id } of cluster.crashedServers) cluster.restart(id);
  for (const { id } of cluster.servers) cluster.recoverFromFullDisk(id);
  // A leader that has not reached a majority for almost an election timeout may still step down first.
  cluster.run(2 * ELECTION_TIMEOUT_MAX_TICKS);
  const leader = cluster.elect();
  cluster.propose(leader.id, "after the storm");
  const read = cluster.startLinearizableRead(leader.id);
  const { lastLogIndex, configuration } = leader.status;
  const members = cluster.servers.filter(({ id }) => findMemberById(configuration, id) !== null);
  const agree = () => members.every(({ appliedIndex }) => appliedIndex === lastLogIndex);
  cluster.runUntil(agree, 10 * ELECTION_TIMEOUT_MAX_TICKS);
  assert(read !== null && leader.finishedReadIndices.has(read), "a read waits for ever");
  for (const server of members) {
    const hasAll = server.status.lastLogIndex === lastLogIndex;
    assert(hasAll, `server ${server.id} has another log than its leader`);
    assert(server.status.leaderId === leader.id, `server ${server.id} follows ${server.status.leaderId}`);
  }
}

function runSchedule(size: number, seed: number): TestCluster {
  const cluster = new TestCluster({ size, seed, options: OPTIONS });
  let number = 0;
  try {
    for (; number < size * STEPS_PER_SERVER; number += 1) pickStep(cluster)(cluster, number);
    converge(cluster);
  } catch (cause) {
    throw new Error(`seed ${seed} of ${size} servers fails at step ${number}: ${String(cause)}`, { cause });
  }
  return cluster;
}

for (const [size, seeds, declare] of [
  [3, 70, test],
  [5, 30, test],
  [3, 200, longTest],
  [5, 100, longTest],
] as const) {
  declare(
    `E1-R9, S1-S4, P6, P9, M1-M5, L1-L3, Raft figure 3: ${seeds} random schedules of ${size} servers violate no safety property, and converge`,
    () => {
      let [leaders, committed, reads, fullLeaders] = [0, 0, 0, 0];
      const happened = new Map<string, number>();
      for (let seed = 1; seed <= seeds; seed += 1) {
        const cluster = runSchedule(size, seed);
        const { safetyChecker, servers } = cluster;
        fullLeaders += cluster.fullLeaders;
        leaders += safetyChecker.countOfTermsWithLeader;
        committed += safetyChecker.committedEntries.length;
        for (const { finishedReadIndices } of servers) {
          for (const readIndex of finishedReadIndices.values()) if (readIndex !== null) reads += 1;
        }
        const events = servers.flatMap((server) => server.events);
        for (const { kind, ...event } of events) {
          const name = "reason" in event ? event.reason : kind;
          happened.set(name, (happened.get(name) ?? 0) + 1);
        }
      }
      // The schedules prove something only if enough happens in them.
      expect(leaders).toBeGreaterThan(2 * seeds);
      expect(committed).toBeGreaterThan(8 * seeds);
      const count = (name: string): number => happened.get(name) ?? 0;
      expect(count("truncated")).toBeGreaterThan(seeds / 10);
      expect(count("compacted")).toBeGreaterThan(2 * seeds);
      expect(count("installed")).toBeGreaterThan(seeds / 5);
      expect(count("votesAgain")).toBeGreaterThan(seeds / 5);
      expect(fullLeaders).toBeGreaterThan(seeds / 10);
      expect(count("refused")).toBe(0);
      expect(count("configurationChanged")).toBeGreaterThan(10 * seeds);
      expect(count("removed")).toBeGreaterThan(seeds / 10);
      expect(count("transferStarted")).toBeGreaterThan(seeds / 2);
      expect(count("transferFailed")).toBeGreaterThan(seeds / 10);
      expect(reads).toBeGreaterThan(5 * seeds);
    },
    300_000,
  );
}

function pickOrNull<T>(random: Random, items: readonly T[]): T | null {
  return items[random.int(0, items.length - 1)] ?? null;
}
