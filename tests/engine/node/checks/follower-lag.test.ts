/** Rule L8, with a fake member. tests/server/lagging-follower.test.ts has whole members. */
import { expect, test } from "bun:test";
import { FollowerLag } from "../../../../src/engine/node/checks/follower-lag.ts";
import type { RaftStatus } from "../../../../src/engine/raft/status.ts";

/** Member 1, which follows member 0, and has applied entry 100. */
class Follower {
  nowMs = 0;
  roundTripMs = 1;
  requestCount = 0;
  leaderAppliedIndex = 500;
  status = { id: 1, leaderId: 0, currentTerm: 1 } as RaftStatus;
  readonly machine = {
    appliedIndex: 100,
    isApplying: false,
    damagedValueBlockingApply: null as object | null,
  };
  readonly lag = new FollowerLag({
    clock: { nowMs: () => this.nowMs },
    raft: { status: () => this.status },
    machine: this.machine,
    transport: {
      roundTripMs: () => this.roundTripMs,
      send: (_to, _request, settle) => {
        this.requestCount += 1;
        settle({ kind: "readIndexReply", readIndex: 1000, appliedIndex: this.leaderAppliedIndex });
      },
    },
  });

  /** Lets time pass, with regular housekeeping. */
  run(ms: number): void {
    for (const endMs = this.nowMs + ms; this.nowMs < endMs; this.lag.observe()) this.nowMs += 100;
  }
}

/** Asks the leader, runs `meanwhile` and four seconds, and returns the verdict. */
function verdictAfter(meanwhile: (follower: Follower) => unknown, uptimeMs = 10_000): boolean {
  const follower = new Follower();
  follower.run(uptimeMs);
  follower.lag.requestReport();
  meanwhile(follower);
  follower.run(4000);
  return follower.lag.isFarBehind();
}

const CASES: Record<string, readonly [isFarBehind: boolean, meanwhile: (follower: Follower) => unknown]> = {
  "applies nothing": [true, () => {}],
  "has come less than two thirds of the way": [true, ({ machine }) => (machine.appliedIndex = 366)],
  "has come two thirds of the way": [false, ({ machine }) => (machine.appliedIndex = 367)],
  "is applying one long entry": [false, ({ machine }) => (machine.isApplying = true)],
  "is blocked by a damaged value": [
    true,
    ({ machine }) => Object.assign(machine, { isApplying: true, damagedValueBlockingApply: {} }),
  ],
  "is 200 ms from the leader": [false, (follower) => (follower.roundTripMs = 200)],
  "was paused": [false, (follower) => (follower.nowMs += 5000)],
  "has lost its leader": [false, (follower) => (follower.status = { ...follower.status, leaderId: null })],
  "is in a new term": [false, (follower) => (follower.status = { ...follower.status, currentTerm: 2 })],
};

for (const [name, [isFarBehind, meanwhile]] of Object.entries(CASES))
  test(`L8: a follower that ${name} ${isFarBehind ? "refuses" : "serves"}`, () =>
    expect(verdictAfter(meanwhile)).toBe(isFarBehind));

test("L8: a follower that has just started serves", () => expect(verdictAfter(() => {}, 4900)).toBe(false));

test("L8: a follower serves while the leader is as slow, and refuses four seconds after the leader has gone on", () => {
  const follower = new Follower();
  follower.leaderAppliedIndex = 100;
  for (let seconds = 0; seconds < 20; seconds++) {
    follower.lag.requestReport();
    follower.run(1000);
    expect(follower.lag.isFarBehind()).toBe(false);
  }
  follower.lag.recordReport(0, 101);
  follower.run(3900);
  expect(follower.lag.isFarBehind()).toBe(false);
  follower.run(100);
  expect(follower.lag.isFarBehind()).toBe(true);
});

test("L8: a follower that keeps falling behind refuses without a gap, and asks the leader at most four times a second", () => {
  const follower = new Follower();
  follower.run(10_000);
  follower.lag.requestReport();
  follower.machine.appliedIndex += 100;
  follower.run(2000);
  for (let steps = 0; steps < 300; steps++) {
    expect([follower.lag.isFarBehind(), follower.lag.isFarBehind()]).toEqual([true, true]);
    follower.leaderAppliedIndex += 8;
    follower.machine.appliedIndex += 5;
    follower.run(100);
  }
  expect(follower.requestCount).toBeLessThanOrEqual(120);
});
