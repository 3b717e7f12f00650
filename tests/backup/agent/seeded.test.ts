/** Kills agents and members, makes the archive fail, and compares restored revisions with the cluster's. tests/system/torture/archive.ts has real processes. */
import { expect } from "bun:test";
import { tmpdir } from "node:os";
import { openArchivedState } from "../../../src/backup/archive/archived-state.ts";
import { verifyArchivedHistory } from "../../../src/backup/archive/verification.ts";
import { Random } from "../../../src/base/random.ts";
import type { Command } from "../../../src/engine/kv/commands/command.ts";
import type { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import { put } from "../../engine/node/node-cluster.ts";
import { longTest } from "../../long-test.ts";
import { BackedCluster, IDS } from "./backed-cluster.ts";

const KEYS = ["a", "b", "c", "d", "e", "f"] as const;
const NO_IDS = { request: null, routed: null };
const SEEDS = Number(Bun.env["ARCHIVE_SEEDS"] ?? 2);

function keysOf(machine: KvStateMachine): string {
  const versions = KEYS.map((key) => {
    const { createRevision, modRevision, version } = machine.store.get(key) ?? {};
    return [machine.get(key), createRevision, modRevision, version];
  });
  return JSON.stringify(versions);
}

function randomCommand(random: Random, revision: number): Command {
  const kind = random.int(0, 19);
  const lease = BigInt(random.int(1, 3));
  if (kind === 0) return { kind: "compact", revision: Math.max(1, revision - 5), ...NO_IDS };
  if (kind === 1) return { kind: "grantLease", lease, ttlSeconds: 100, ...NO_IDS };
  if (kind === 2) return { kind: "revokeLease", lease, ...NO_IDS };
  return put(random.pick(KEYS), "v".repeat(random.int(0, 100)) + revision);
}

longTest.each(Array.from({ length: SEEDS }, (_, seed) => seed))("seed %d", async (seed) => {
  const random = new Random(seed);
  const cluster = new BackedCluster(seed);
  const states = new Map<number, string>();
  cluster.onApplied = (machine) => void states.set(machine.revision, keysOf(machine));
  await cluster.create("seeded");
  const agents = [cluster.startAgent(1), cluster.startAgent(1)];
  await cluster.untilArchived();

  const faults = [
    () => cluster.kill(random.pick(IDS)),
    () => cluster.kill(cluster.leader ?? 0),
    () => Promise.all(IDS.map((id) => cluster.start(id))),
    () => Promise.all(IDS.map((id) => cluster.start(id))),
    () => cluster.cutOff.add(random.pick(IDS)),
    () => cluster.silent.add(random.pick(IDS)),
    () => [cluster.cutOff.clear(), cluster.silent.clear()],
    () => [cluster.cutOff.clear(), cluster.silent.clear()],
    () => agents.splice(0, random.int(1, 2)).map((agent) => agent.kill()),
    () => agents.length < 2 && agents.push(cluster.startAgent(1)),
    () => agents.length < 2 && agents.push(cluster.startAgent(1)),
    () => (cluster.store.failureRate = random.pick([0, 0, 0.3, 2])),
  ] as const;
  for (let step = 0; step < 600; step++) {
    if (random.chance(0.07)) await random.pick(faults)();
    cluster.propose(randomCommand(random, Math.max(0, ...states.keys())));
    await cluster.pass(20);
  }

  cluster.cutOff.clear();
  cluster.silent.clear();
  cluster.store.failureRate = 0;
  for (const id of IDS) await cluster.start(id);
  if (agents.length === 0) cluster.startAgent(1);
  await cluster.until(() => cluster.leader !== null);
  await cluster.write(200);
  await cluster.untilArchived();

  const reading = { store: cluster.store, scratchDirectory: tmpdir() };
  const catalogue = await cluster.catalogue();
  const { problems, hashVerifiedStateCount, lastRestoredState } = await verifyArchivedHistory(
    reading,
    catalogue,
  );
  expect({ problems, revision: lastRestoredState?.revision }).toEqual({
    problems: [],
    revision: cluster.member().machine.revision,
  });
  expect(hashVerifiedStateCount).toBeGreaterThan(0);
  // Members forget the log that they keep when they are killed. Then the agent must have reported the gap.
  if (catalogue.spans.length > 1) expect(cluster.lines.join()).toContain("the archive has a gap");
  const covered = [...states.keys()].filter((revision) =>
    catalogue.spans.some((span) => span.first.revision <= revision && revision <= span.last.revision),
  );
  for (let attempt = 0; attempt < 10; attempt++) {
    const revision = covered[random.int(0, covered.length - 1)] ?? 0;
    await using restored = await openArchivedState(reading, null, { kind: "revision", revision });
    expect([revision, keysOf(restored.replay.stateMachine)]).toEqual([revision, states.get(revision) ?? ""]);
  }
});
