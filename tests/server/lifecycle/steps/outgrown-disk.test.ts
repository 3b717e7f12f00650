import { expect, test } from "bun:test";
import {
  waitUntilFilesMustBeDiscarded,
  type FullDiskRecoveryDependencies,
  type OtherVoterStatus,
} from "../../../../src/server/lifecycle/steps/outgrown-disk.ts";
import { VirtualClock } from "../../../engine/node/virtual-clock.ts";

const MIB = 2 ** 20;
const LEADER: OtherVoterStatus = {
  alarms: [],
  id: 1,
  role: "leader",
  abstains: false,
  diskFull: false,
  lastApplied: 100,
  firstLogIndex: 50,
  snapshotIndex: 100,
  snapshotBytes: 50 * MIB,
};
const OTHER: OtherVoterStatus = { ...LEADER, id: 2, role: "follower" };

function watch(changes: Partial<FullDiskRecoveryDependencies> = {}) {
  const clock = new VirtualClock();
  const seen = { givesUp: false, reasons: [] as string[] };
  const follower: FullDiskRecoveryDependencies = {
    clock,
    diskSpace: { isFull: true, lackedSpaceForSnapshot: false },
    freeBytes: async () => 0,
    startedWithoutData: false,
    appliedIndex: () => 10,
    voterCount: () => 3,
    bytesFreeIfFilesDiscarded: async () => 60 * MIB,
    fetchStatusesOfOtherVoters: async () => [LEADER, OTHER],
    verifyLeaderCheckpoint: async () => true,
    onCannotDiscardFiles: (reason) => seen.reasons.push(reason),
    ...changes,
  };
  void waitUntilFilesMustBeDiscarded(follower, new AbortController().signal).then(
    (givesUp) => (seen.givesUp = givesUp),
  );
  return async (seconds: number): Promise<typeof seen> => {
    for (let second = 0; second < seconds; second++) await clock.advance(1000);
    return seen;
  };
}

function among(...others: readonly (OtherVoterStatus | null)[]): Partial<FullDiskRecoveryDependencies> {
  return { fetchStatusesOfOtherVoters: async () => others, voterCount: () => others.length + 1 };
}

test("P15: a follower keeps its files until it has verified the leader's checkpoint", async () => {
  const seen = await watch({ verifyLeaderCheckpoint: async () => false })(30);
  expect(seen).toEqual({ givesUp: false, reasons: [expect.stringContaining("could not be verified")] });
});

test("I9: a follower gives up its files after 10 s without space for a snapshot", async () => {
  const after = watch();
  expect((await after(9)).givesUp).toBe(false);
  expect(await after(3)).toEqual({ givesUp: true, reasons: [] });
});

test.each<[string, Partial<FullDiskRecoveryDependencies>, string]>([
  ["the data does not fit", { bytesFreeIfFilesDiscarded: async () => 55 * MIB }, "would not fit"],
  ["there are two voters", among(LEADER), "fewer than three"],
  ["a voter is silent", among(LEADER, null), "running and voting"],
  ["a voter abstains", among(LEADER, { ...OTHER, abstains: true }), "running and voting"],
  ["a log is whole", among(LEADER, { ...OTHER, firstLogIndex: 1 }), "whole log"],
  ["a voter lacks a value", among(LEADER, { ...OTHER, damagedValues: 1 }), "last copy"],
  ["the data differs", among({ ...LEADER, alarms: ["CORRUPT"] }, OTHER), "last copy"],
  ["a voter is behind", among(LEADER, { ...OTHER, lastApplied: 99 }), "no majority"],
  ["a voter has a full disk", among(LEADER, { ...OTHER, diskFull: true }), "no majority"],
])("I9: it keeps them, and says so once, if %s", async (_, changes, reason) => {
  expect(await watch(changes)(30)).toEqual({ givesUp: false, reasons: [expect.stringContaining(reason)] });
});

test("I9: it keeps them while it applies entries, and when it has caught up", async () => {
  let index = 0;
  expect((await watch({ appliedIndex: () => index++ })(30)).givesUp).toBe(false);
  expect((await watch({ appliedIndex: () => 100 })(30)).givesUp).toBe(false);
});

test.each<[string, Partial<FullDiskRecoveryDependencies>]>([
  ["nobody leads", among(OTHER, OTHER)],
  ["its writes succeed", { diskSpace: { isFull: false, lackedSpaceForSnapshot: false } }],
  ["it lacks descriptors, not space", { freeBytes: async () => 60 * MIB }],
])("I9: it keeps them if %s", async (_, changes) => {
  expect(await watch(changes)(30)).toEqual({ givesUp: false, reasons: [] });
});

test("I9: after it has refused a snapshot, it gives them up once the data has shrunk", async () => {
  const leader = { ...LEADER, snapshotBytes: 500 * MIB };
  const after = watch({
    ...among(leader, OTHER),
    diskSpace: { isFull: false, lackedSpaceForSnapshot: true },
  });
  expect((await after(30)).givesUp).toBe(false);
  leader.snapshotBytes = MIB;
  expect((await after(2)).givesUp).toBe(true);
});

test("I9: two full followers of five do not wait for each other", async () => {
  expect((await watch(among(LEADER, OTHER, OTHER, { ...OTHER, diskFull: true }))(12)).givesUp).toBe(true);
});

test("I9: a member that began empty waits ten minutes", async () => {
  const after = watch({ startedWithoutData: true });
  expect((await after(598)).givesUp).toBe(false);
  expect((await after(4)).givesUp).toBe(true);
});
