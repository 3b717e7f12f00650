import { expect, spyOn, test } from "bun:test";
import { ConditionVariable } from "../../../src/backup/agent/condition.ts";
import { FailureLog } from "../../../src/backup/agent/failure-log.ts";
import { LogUploadQueue } from "../../../src/backup/agent/log-queue.ts";
import { LogReader } from "../../../src/backup/agent/log-reader.ts";
import { VirtualTime } from "../../virtual-time.ts";
import { ScriptedMember, writeAt } from "./scripted-member.ts";

/** Two members have three entries, and the reader begins at the second entry and the first member. */
function reading(prepare: (first: ScriptedMember, second: ScriptedMember) => unknown = () => {}) {
  const time = new VirtualTime();
  const first = new ScriptedMember(time.clock);
  const second = new ScriptedMember(time.clock, first.entries);
  const condition = new ConditionVariable(time.clock);
  const queue = new LogUploadQueue(condition, 400);
  const all = [first, second];
  const reader = new LogReader(
    condition,
    { all, discoverMembers: async () => {} },
    queue,
    "a",
    new FailureLog(time.clock, time.log, "read"),
  );
  reader.continueAt(2, first.lineageAt(1).checksum);
  prepare(first, second);
  return { time, first, second, all, queue, reader, running: reader.run() };
}

test.each([true, false])(
  "a backlog is read without a pause (the member has a leader: %p)",
  async (isCurrent) => {
    const { time, queue, reader } = reading((first) =>
      Object.assign(first, { maxEntries: 1, reply: { isCurrent } }),
    );
    await time.pass(1.5);
    expect([queue.nextIndexToRead, reader.caughtUpAtMs]).toEqual([3, -Infinity]);
    await time.pass(1);
    expect([queue.nextIndexToRead, reader.caughtUpAtMs]).toEqual([4, isCurrent ? 60_001 : -Infinity]);
  },
);

test("a good follower is polled every 50 ms, and every 200 ms while no entry is wanted", async () => {
  const { time, first, second, reader, queue } = reading();
  await time.pass(1000);
  expect([first.calls.splice(0).length, second.calls.length]).toEqual([20, 0]);
  reader.continueAt(0, 0);
  const { caughtUpAtMs } = reader;
  await time.pass(1000);
  expect([first.calls.length, queue.nextIndexToRead, reader.caughtUpAtMs]).toEqual([5, 0, caughtUpAtMs]);
});

test.each<[string, (member: ScriptedMember) => unknown]>([
  ["leads", (member) => (member.reply = { isLeader: true })],
  ["has no leader", (member) => (member.reply = { isCurrent: false })],
  ["fails", (member) => member.fail()],
  ["is slow", (member) => (member.delayMs = 2000)],
  ["lacks the entry", (member) => (member.firstIndex = 3)],
  ["is of another cluster", (member) => (member.reply = { clusterId: "b" })],
])("a member that %s is left within half a second, and no entry is queued twice", async (_, harm) => {
  const { time, first, second, reader, queue } = reading(harm);
  await time.pass(500);
  expect(reader.source).toBe(second);
  await time.pass(4000);
  expect([queue.nextIndexToRead, first.calls.length, time.lines]).toEqual([4, 1, []]);
  expect(reader).toMatchObject({
    successorClusterId: null,
    isNextEntryCompacted: false,
    isReadingFromLeader: false,
  });
});

test("a member that was removed is left", async () => {
  const { time, all, second, reader } = reading();
  all.shift();
  await time.pass(100);
  expect(reader.source).toBe(second);
});

test("the leader serves while the follower fails, which is tried every five seconds", async () => {
  const { time, first, reader } = reading((follower, leader) => {
    follower.fail();
    leader.reply = { isLeader: true };
  });
  await time.pass(11_000);
  expect([first.calls.length, reader.isReadingFromLeader]).toEqual([3, true]);
});

test.each<[string, (member: ScriptedMember) => unknown]>([
  ["it has failed", (member) => member.fail()],
  ["the cluster has no leader", (member) => (member.reply = { isCurrent: false })],
  ["no member answers", (member) => (member.delayMs = 4000)],
])("an outage is logged after three seconds, and so is its end: %s", async (why, harm) => {
  const { time, all } = reading((...members) => members.map(harm));
  await time.pass(2900);
  expect(time.lines).toEqual([]);
  await time.pass(600);
  for (const member of all) Object.assign(member, { delayMs: 1, reply: {} }).recover();
  await time.pass(1000);
  expect(time.lines).toEqual([expect.stringContaining(why), expect.stringContaining("can read again")]);
});

test("a member that hangs has one call in flight", async () => {
  const { time, first } = reading((...members) => members.map((member) => (member.delayMs = 9000)));
  await time.pass(3000);
  expect(first.calls).toHaveLength(1);
});

test("K2: an entry is lost when all members lack it, or after three seconds if one is down", async () => {
  const { time, first, second, reader } = reading((lacking, down) => {
    lacking.firstIndex = 3;
    down.fail();
  });
  await time.pass(2900);
  expect([reader.isNextEntryCompacted, reader.source === first]).toEqual([false, true]);
  await time.pass(400);
  expect([reader.isNextEntryCompacted, time.lines]).toEqual([true, []]);
  reader.continueAt(3, 0);
  expect(reader.isNextEntryCompacted).toBe(false);
  await time.pass(200);
  for (const member of [first, second]) Object.assign(member, { firstIndex: 9 }).recover();
  await time.pass(200);
  expect(reader.isNextEntryCompacted).toBe(true);
});

test("a full queue leaves the log at the members", async () => {
  const { time, first, queue } = reading();
  await time.pass(10);
  Object.defineProperty(queue, "hasCapacity", { value: false });
  first.write("4");
  await time.pass(200);
  expect([queue.nextIndexToRead, first.calls.length]).toEqual([4, 5]);
});

test.each([
  [true, true, "b"],
  [false, true, null],
  [true, false, null],
])(
  "another cluster (at a given address: %p, with a leader: %p) makes the successor %p after half a second",
  async (isAtConfiguredAddress, isCurrent, successor) => {
    const { time, reader, running } = reading((first, second) => {
      Object.assign(first, { isAtConfiguredAddress, reply: { clusterId: "b", isCurrent } });
      second.fail();
    });
    expect(await time.outcomeOf(running, 450)).toBe("pending");
    expect(await time.outcomeOf(running, 300)).toBe(successor === null ? "pending" : undefined);
    expect(reader.successorClusterId).toBe(successor);
  },
);

test("another cluster is no successor before the other members were asked", async () => {
  const { time, first, reader } = reading();
  await time.pass(10);
  first.reply = { clusterId: "b" };
  time.clock.block(1_000_000);
  await time.pass(500);
  expect(reader.successorClusterId).toBeNull();
});

const OTHER_LOG = [writeAt(1, "other"), writeAt(2), writeAt(3), writeAt(4)];

test.each([
  ["a shorter log", [writeAt(1)], true, "a"],
  ["a shorter log, and no leader", [writeAt(1)], false, null],
  ["another waypoint", OTHER_LOG, true, "a"],
  ["another waypoint, and no leader", OTHER_LOG, false, null],
])("K5: nothing is read from members with %s", async (_, entries, isCurrent, successor) => {
  const { time, all, reader, queue } = reading();
  await time.pass(10);
  expect(await time.outcomeOf(reader.clusterHasAppliedQueuedEntries(), 10)).toBe(true);
  for (const member of all) Object.assign(member, { entries, reply: { isCurrent } });
  await time.pass(200);
  expect(reader).toMatchObject({
    successorClusterId: successor,
    hasChecksumMismatch: false,
    lineage: { appliedIndex: 3 },
  });
  expect([queue.nextIndexToRead, await time.outcomeOf(reader.clusterHasAppliedQueuedEntries(), 10)]).toEqual([
    4,
    false,
  ]);
});

test("K5: the running checksum refutes other entries between two waypoints", async () => {
  const { time, first, reader, queue } = reading();
  await time.pass(10);
  first.entries.splice(2, 1, writeAt(3, "other"), writeAt(4));
  await time.pass(100);
  expect(reader).toMatchObject({ successorClusterId: "a", hasChecksumMismatch: true });
  expect([queue.nextIndexToRead, await time.outcomeOf(reader.clusterHasAppliedQueuedEntries(), 10)]).toEqual([
    4,
    false,
  ]);
});

test("K5: a batch has the checksum and the waypoint of its last entry, also if the member does not send that checksum", async () => {
  const { time, first, queue } = reading((member) =>
    Object.assign(member, { maxEntries: 1, reply: { runningChecksum: 0 } }).elect(),
  );
  const add = spyOn(queue, "add");
  await time.pass(200);
  const traces = [2, 3, 4]
    .map((index) => first.lineageAt(index))
    .map(({ checksum, samples }) => ({
      runningLogChecksum: checksum,
      lastSampleChecksum: samples.at(-1)?.checksum,
    }));
  expect(add.mock.calls.map(([batch]) => batch.trace)).toMatchObject(traces);
});

test("N6: if all members are far away, the reader stays with one of them", async () => {
  const { time, first, second } = reading((...members) => members.map((member) => (member.delayMs = 700)));
  await time.pass(3000);
  for (const member of [first, second]) member.calls.length = 0;
  await time.pass(7500);
  expect([first.calls.length, second.calls.length].toSorted((a, b) => a - b)).toEqual([0, 10]);
});
