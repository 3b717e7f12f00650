import { expect, spyOn, test } from "bun:test";
import { setImmediate } from "node:timers/promises";
import { requireDefined } from "../../../../src/base/assert.ts";
import { CORRUPT_ALARM, UNKNOWN_MEMBER_ID, type Alarm } from "../../../../src/engine/kv/cluster-info.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { CorruptionCheck } from "../../../../src/engine/node/checks/corruption-check.ts";
import type { HashStateRequest, PeerReply } from "../../../../src/engine/node/peer-message.ts";
import { StateHasher } from "../../../../src/engine/node/checks/state-hasher.ts";
import { simulate } from "../../../../src/sim/simulation.ts";
import { CorruptStateError } from "../../../../src/engine/storage/recovery/corrupt-mark.ts";
import { machineAfter } from "../../kv/machines.ts";
import { members } from "../../raft/raft-values.ts";
import { FakeContext } from "../fake-context.ts";
import { ledByServer0, NodeCluster, put } from "../node-cluster.ts";
import { longTest } from "../../../long-test.ts";

/** The `damaged` members have a wrong value in memory, each another one. */
async function clusterWith(damaged: readonly number[]): Promise<NodeCluster> {
  const cluster = new NodeCluster(3);
  cluster.corruptCheckMs = 500;
  for (const id of [0, 1, 2]) cluster.killAndStart(id);
  await cluster.until(() => cluster.isReady(0));
  await cluster.finish(cluster.node(0).execute(put("a", "right")));
  await cluster.clock.advance(100);
  for (const id of damaged) {
    const { store } = requireDefined(cluster.machines.get(id), "a member");
    store.writer.addLoadedVersion("a", requireDefined(store.get("a"), "the key"), `wrong${id}`, false);
  }
  await cluster.clock.advance(2000);
  return cluster;
}

const alarmsOf = (cluster: NodeCluster): readonly Alarm[] | undefined =>
  cluster.machines.get(1)?.clusterInfo.alarms;
const write = (cluster: NodeCluster): Promise<unknown> =>
  cluster.finish(cluster.node(cluster.node(1).status().leaderId ?? 0).execute(put("b", "")));

longTest(
  "D2, D4: equal members are compared without entries, and an alarm by hand refuses writes until it is ended",
  async () => {
    const cluster = await clusterWith([]);
    for (const isActive of [true, false]) {
      const change = { kind: "alarm", alarm: { member: "2", type: CORRUPT_ALARM }, isActive } as const;
      await cluster.finish(
        cluster.node(0).execute({ kind: "clusterInfo", change, request: null, routed: null }),
      );
      const [rounds, index] = [cluster.count("statesEqual"), cluster.node(0).appliedIndex];
      await cluster.until(() => cluster.count("statesEqual") > rounds + 1);
      expect(cluster.node(0).status().lastLogIndex).toBe(index);
      expect(await write(cluster)).toMatchObject({
        result: isActive ? { why: "corrupt" } : { kind: "applied" },
      });
    }
    expect(cluster.failures).toEqual([]);
  },
);

longTest.each([0, 2])(
  "D3: member %d differs and stops, the others go on, and the right data ends the alarm",
  async (id) => {
    const cluster = await clusterWith([id]);
    expect(cluster.failures).toEqual([new CorruptStateError(id)]);
    expect(alarmsOf(cluster)).toMatchObject([{ member: `${id + 1}`, type: CORRUPT_ALARM }]);
    expect(await write(cluster)).toMatchObject({ result: { kind: "applied" } });
    cluster.killAndStart(id);
    await cluster.until(() => alarmsOf(cluster)?.length === 0);
    expect(cluster.failures).toHaveLength(1);
  },
);

test("D4: nobody stops and writes are refused until there is a majority", async () => {
  const cluster = await clusterWith([1, 2]);
  expect(cluster.failures).toEqual([]);
  expect(await write(cluster)).toMatchObject({ result: { why: "corrupt" } });
  cluster.killAndStart(1);
  await cluster.until(() => cluster.failures.length > 0);
  expect(await write(cluster)).toMatchObject({ result: { kind: "applied" } });
});

longTest("D2: a simulated cluster raises the alarm when every other process hashes another state", () => {
  const wrong = machineAfter([put("a", "wrong")]);
  const realHash = KvStateMachine.prototype.startHashing;
  const machines = new Set<KvStateMachine>();
  const hash = spyOn(KvStateMachine.prototype, "startHashing").mockImplementation(function (
    this: KvStateMachine,
  ) {
    return realHash.call([...machines.add(this)].indexOf(this) % 2 === 0 ? this : wrong);
  });
  try {
    expect(simulate({ seed: 900_003 }).violation).toMatchObject({ property: "Equal hashes" });
  } finally {
    hash.mockRestore();
  }
});

/** Resolves to the rounds of the requests that a leader sends in two seconds. A probe has the round 0. */
async function roundsWith(alarm: Alarm, reply: PeerReply | null): Promise<readonly number[]> {
  const rounds: number[] = [];
  const status = { id: 0, role: "leader", currentTerm: 1, lastLogIndex: 5, configuration: members([0, 1]) };
  const send = (
    _to: number,
    { round }: HashStateRequest,
    settle: (reply: PeerReply | null) => void,
  ): void => {
    rounds.push(round);
    settle(reply);
  };
  const node = Object.assign(new FakeContext(), {
    machine: { appliedIndex: 1, clusterInfo: { version: 2, alarms: [alarm] } },
    raft: { status: () => status },
    raftOptions: { id: 0 },
    transport: { send },
    corruptionCheckIntervalMs: 60_000,
  });
  new CorruptionCheck(node.context, new StateHasher(node.context), () => {}).start();
  await node.pass(2000);
  return rounds;
}

test.each<[string, PeerReply | null, boolean]>([
  ["is silent", null, false],
  ["has applied nothing", { kind: "hashStateReply", hash: "", isPast: false }, false],
  ["runs again", { kind: "hashStateReply", hash: "", isPast: true }, true],
])("D3: whether a round begins early if the member with an alarm %s", async (_, reply, begins) => {
  const alarm: Alarm = {
    member: "2",
    type: CORRUPT_ALARM,
    isAutomatic: true,
    majority: { index: 1, hash: "h" },
  };
  expect(await roundsWith(alarm, reply)).toEqual([0, Number(begins)]);
});

test.each<[string, Alarm]>([
  ["names no member", { member: UNKNOWN_MEMBER_ID, type: CORRUPT_ALARM, isAutomatic: true }],
  ["a client has activated", { member: "2", type: CORRUPT_ALARM, majority: { index: 1, hash: "h" } }],
])("D4: an alarm that %s causes no probe and no early round", async (_, alarm) => {
  expect(await roundsWith(alarm, null)).toEqual([]);
});

test("a member that stops gives up the hash that it has begun", async () => {
  const cluster = await ledByServer0(3);
  const node = cluster.node(1);
  const { pins } = requireDefined(cluster.machines.get(1), "a member").store.segments;
  await node.handleRequest({ kind: "hashState", index: node.appliedIndex, round: 1 });
  expect(pins.size).toBe(1);
  const stopped = node.stop();
  await setImmediate();
  expect(pins.size).toBe(0);
  await cluster.finish(stopped);
});
