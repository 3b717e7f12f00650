import { describe, expect, test } from "bun:test";
import { MIN_CLIENT_SESSION_ID, MAX_RETRY_SESSIONS } from "../../../../src/engine/kv/log-rules.ts";
import { RetrySessions, type DuplicateCheckResult } from "../../../../src/engine/kv/retries/sessions.ts";
import { routedCall } from "../command-arbitrary.ts";
import { admit } from "../machines.ts";

type Call = readonly [routerId: number, routerCall: number, pending: number];

function admissions(calls: readonly Call[], capacity = 100): readonly DuplicateCheckResult[] {
  const sessions = new RetrySessions(capacity);
  return calls.map((call, i) => admit(sessions, i + 1, routedCall(...call)));
}

function rememberedBy(sessions: RetrySessions): readonly string[] {
  return [...sessions.frozenCopy().calls].map(([name]) => name);
}

describe("a session", () => {
  test("C1: behaves as the table in sessions.ts shows", () => {
    const sessions = new RetrySessions(100);
    const rows: readonly (readonly [Call, DuplicateCheckResult, string])[] = [
      [[4, 7, 7], "new", "7"],
      [[4, 9, 7], "new", "7 9"],
      [[4, 7, 7], "repeated", "7 9"],
      [[4, 8, 7], "new", "7 9 8"],
      [[4, 10, 9], "new", "9 10"],
      [[4, 8, 7], "repeated", "9 10"],
    ];
    for (const [i, [call, admission, remembered]] of rows.entries()) {
      expect([call, admit(sessions, i + 1, routedCall(...call))]).toEqual([call, admission]);
      const numbers = rememberedBy(sessions).map((name) => name.replace("4/", ""));
      expect(numbers.join(" ")).toBe(remembered);
    }
  });

  test("C1: never applies a call below pending, even one that was not applied before", () => {
    const calls: readonly Call[] = [
      [4, 9, 8],
      [4, 7, 7],
      [4, 3, 1],
      [4, 8, 8],
    ];
    expect(admissions(calls)).toEqual(["new", "repeated", "repeated", "new"]);
  });

  test("C1: never lowers pending", () => {
    const calls: readonly Call[] = [
      [4, 9, 9],
      [4, 12, 5],
      [4, 8, 5],
    ];
    expect(admissions(calls)).toEqual(["new", "new", "repeated"]);
  });

  test("C1: is not affected by the calls of another frontend", () => {
    const calls: readonly Call[] = [
      [4, 1, 1],
      [5, 1, 1],
      [4, 2, 2],
      [5, 1, 1],
      [5, 2, 1],
      [4, 1, 1],
    ];
    expect(admissions(calls)).toEqual(["new", "new", "new", "repeated", "new", "repeated"]);
  });

  test("C1: remembers all calls after a slow one until that is answered", () => {
    const sessions = new RetrySessions(10_000);
    for (let n = 2; n <= 1000; n += 1) expect(admit(sessions, n, routedCall(4, n, 1))).toBe("new");
    expect(admit(sessions, 1001, routedCall(4, 1, 1))).toBe("new");
    expect(rememberedBy(sessions).length).toBe(1000);
    admit(sessions, 1002, routedCall(4, 1001, 1001));
    expect(rememberedBy(sessions)).toEqual(["4/1001"]);
  });

  test("I3: a large step of pending takes no longer to apply than a small one", () => {
    const largest = Number.MAX_SAFE_INTEGER;
    const calls: readonly Call[] = [
      [4, 1, 1],
      [4, largest, largest],
      [4, 1, 1],
    ];
    expect(admissions(calls)).toEqual(["new", "new", "repeated"]);
  });

  test("C2: cannot tell whether a call took effect after it was dropped while pending", () => {
    const calls: readonly Call[] = [
      [4, 2, 1],
      [4, 3, 1],
      [4, 4, 1], // Drops 2.
      [4, 2, 1],
      [4, 1, 1],
      [4, 5, 1],
      [4, 4, 1],
    ];
    const results = ["new", "new", "new", "expired", "expired", "new", "repeated"] as const;
    expect(admissions(calls, 2)).toEqual([...results]);
  });

  test("C3: is dropped when as many other frontends have written since", () => {
    const sessions = new RetrySessions(10_000);
    for (let router = 0; router <= MAX_RETRY_SESSIONS; router += 1) {
      admit(sessions, router + 1, routedCall(router, 2, 2));
    }
    const remembered = [...sessions.frozenCopy().sessions].map(([routerId]) => Number(routerId));
    expect([remembered[0], remembered.at(-1)]).toEqual([1, MAX_RETRY_SESSIONS]);
    expect(admit(sessions, 9999, routedCall(0, 2, 2))).toBe("repeated");
  });

  test("C3: is not changed by a call that does not take effect", () => {
    const sessions = new RetrySessions(2);
    for (let n = 2; n <= 4; n += 1) admit(sessions, n, routedCall(5, n, 1));
    const { calls, sessions: before } = sessions.frozenCopy();
    const refused = [2, 1, 4].map((n) => admit(sessions, 9, routedCall(5, n, 1)));
    expect(refused).toEqual(["expired", "expired", "repeated"]);
    const after = sessions.frozenCopy();
    expect([[...after.calls], after.sessions]).toEqual([[...calls], before]);
  });
});

test("C3: a call can be dropped after its session", () => {
  const sessions = new RetrySessions(1);
  sessions.tryAddCallFromSnapshot({ routerId: 4, routerCall: 1, logIndex: 1, answer: null });
  admit(sessions, 2, routedCall(5, 1));
  expect([...sessions.frozenCopy().sessions]).toEqual([
    ["5", { lowestPendingCall: 1, highestEvictedCall: 0 }],
  ]);
});

function afterClients(capacity: number, ...first: readonly Call[]): RetrySessions {
  const sessions = new RetrySessions(capacity);
  const others = Array.from({ length: 2 * MAX_RETRY_SESSIONS }, (_, at): Call => [
    MIN_CLIENT_SESSION_ID + 1 + at,
    1,
    1,
  ]);
  for (const [at, call] of [...first, ...others].entries()) {
    sessions.evictClientSessionIfFull(routedCall(...call));
    sessions.remember(at + 1, routedCall(...call), { revision: at + 2, response: "" });
  }
  return sessions;
}

describe("among many clients", () => {
  test("C1: a late duplicate of an idle frontend or client is not applied", () => {
    const sessions = afterClients(
      10_000,
      [4, 1, 1],
      [4, 2, 2],
      [MIN_CLIENT_SESSION_ID, 1, 1],
      [MIN_CLIENT_SESSION_ID, 2, 2],
    );
    expect(sessions.checkForDuplicate(routedCall(4, 1, 1), true)).toBe("repeated");
    expect(
      [1, 2, 3].map((call) =>
        sessions.checkForDuplicate(routedCall(MIN_CLIENT_SESSION_ID, call, call), true),
      ),
    ).toEqual(["expired", "repeated", "new"]);
  });

  test("C1: a repeated call is not trusted if nothing from before it is remembered", () => {
    const sessions = afterClients(100, [MIN_CLIENT_SESSION_ID, 1, 1]);
    expect(sessions.mayHaveEvictedCall(routedCall(MIN_CLIENT_SESSION_ID, 1, 1), 1)).toBe(true);
    expect(sessions.mayHaveEvictedCall(routedCall(MIN_CLIENT_SESSION_ID, 2, 2), 2 * MAX_RETRY_SESSIONS)).toBe(
      false,
    );
  });
});
