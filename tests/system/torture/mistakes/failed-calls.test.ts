import { expect, test } from "bun:test";
import { explanationOf, type FailedCall, type FaultWindow } from "./failed-calls.ts";

const WINDOW: FaultWindow = { reason: "at m1", members: [1], permits: ["unavailable"], fromMs: 10, toMs: 20 };
const CALL: FailedCall = { member: 1, path: "kv/put", error: '{"code":14}', fromMs: 5, toMs: 15 };

test("a fault explains a call that was in flight when it began", () => {
  expect(explanationOf(CALL, [WINDOW])).toBe("unavailable at m1");
});

test.each<[string, Partial<FailedCall>]>([
  ["at another member", { member: 2 }],
  ["before it", { toMs: 9 }],
  ["after it", { fromMs: 21, toMs: 22 }],
  ["with an error that it does not permit", { error: '{"code":15}' }],
  ["with an unknown error", { error: '{"code":13}' }],
])("a fault explains no call %s", (_, change) => {
  expect(explanationOf({ ...CALL, ...change }, [WINDOW])).toBeNull();
});
