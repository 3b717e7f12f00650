import { expect, test } from "bun:test";
import { RememberedCalls } from "../../../../src/engine/kv/retries/remembered-calls.ts";
import { RetrySessions } from "../../../../src/engine/kv/retries/sessions.ts";
import {
  MIN_CLIENT_SESSION_ID,
  RETRY_WINDOW_CAPACITY_IN_WRITES,
} from "../../../../src/engine/kv/log-rules.ts";

const callOf = (routerId: number, response: string) => ({
  routerId,
  routerCall: 1,
  logIndex: routerId,
  answer: { revision: routerId, response },
});

const idsOf = (n: number) => ({ routerId: MIN_CLIENT_SESSION_ID + n, routerCall: 1, pending: 1 });

function responsesIn(calls: ReturnType<RememberedCalls["frozenCopy"]>): unknown[] {
  return Array.from(calls, ([, { answer }]) =>
    typeof answer === "object" ? (answer?.response ?? null) : answer,
  );
}

test("C1: the oldest calls lose their responses, and a deleted call gives its bytes back", () => {
  const calls = new RememberedCalls(4);
  for (const [at, response] of ["aa", "", "bb"].entries()) calls.add(callOf(at, response));
  const before = calls.frozenCopy();
  calls.add(callOf(3, "c"));
  expect(responsesIn(calls.frozenCopy())).toEqual([null, "", "bb", "c"]);
  for (const routerId of [1, 2]) calls.delete(routerId, 1);
  calls.add(callOf(4, "ddd"));
  expect(responsesIn(calls.frozenCopy())).toEqual([null, "c", "ddd"]);
  calls.add(callOf(5, "e"));
  expect(responsesIn(calls.frozenCopy())).toEqual([null, null, "ddd", "e"]);
  expect(responsesIn(before)).toEqual(["aa", "", "bb"]);
});

test("C1: short-lived clients leave 4 MiB of responses, also in an old snapshot, and each retry is still known", () => {
  const [applied, loaded] = [0, 1].map(() => new RetrySessions(RETRY_WINDOW_CAPACITY_IN_WRITES)) as [
    RetrySessions,
    RetrySessions,
  ];
  const response = "v".repeat(1024);
  for (let n = 1; n <= 5000; n++) {
    applied.remember(n, idsOf(n), { revision: n, response });
    loaded.tryAddCallFromSnapshot(callOf(idsOf(n).routerId, response));
  }
  for (const sessions of [applied, loaded]) {
    expect(responsesIn(sessions.frozenCopy().calls).filter((each) => each !== null)).toHaveLength(4096);
    expect([sessions.checkForDuplicate(idsOf(1), true), sessions.cachedAnswerTo(idsOf(1))]).toEqual([
      "repeated",
      null,
    ]);
    expect(sessions.cachedAnswerTo(idsOf(5000))).toMatchObject({ response });
  }
});

test("C1: a dropped response does not make the retry of an unapplied write look forgotten", () => {
  const sessions = new RetrySessions(64);
  const response = "v".repeat(1024);
  // The first 36 calls are evicted, and only the last 4 keep their responses.
  for (let n = 1; n <= 100; n++) sessions.remember(n, idsOf(n), { revision: n, response });
  expect(sessions.cachedAnswerTo(idsOf(37))).toBeNull();
  expect([37, 38].map((since) => sessions.mayHaveEvictedCall(idsOf(101), since))).toEqual([true, false]);
});
