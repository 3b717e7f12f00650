import { expect, test } from "bun:test";
import { createCallLogger } from "../../../src/api/load/call-log.ts";
import type { FinishedCall } from "../../../src/api/load/finished-calls.ts";
import { trackSendCompletion } from "../../../src/api/load/long-answers.ts";
import {
  formatConsoleLogLine,
  formatJsonLogLine,
  type LogFields,
} from "../../../src/base/observability/log-line.ts";
import type { ServerCall } from "../../../src/net/grpc/server/server-call.ts";
import { CallRecord } from "../../../src/net/grpc/server/call-record.ts";

const RANGE = "/etcdserverpb.KV/Range";

/** Ends a call at the time 10,000 ms. Returns the lines, and a function that sends the rest of its answer 500 ms later. */
function ended(path: string, elapsedMs: number, parts: object = {}, isDebug = false) {
  const lines: (readonly [string, LogFields | undefined])[] = [];
  const add = (message: string, fields?: LogFields): void => void lines.push([message, fields]);
  let nowMs = 10_000;
  const call = {
    isUnary: true,
    record: Object.assign(new CallRecord(), parts),
    ...parts,
  } as unknown as ServerCall;
  if ("isDelayed" in parts) call.record.rateLimitedPeriod = { beganMs: 1010, endedMs: null };
  const answer = "isLong" in parts ? trackSendCompletion(call, { byteLength: 1, chunks: [] }) : null;
  const finished: FinishedCall = {
    kind: "call",
    methodPath: path,
    call,
    status: 0,
    hasFailed: false,
    elapsedMs,
    bytesIn: 20,
    bytesOut: 9000,
    client: () => ({ address: "::1", port: 5, user: "batch" }),
    keyOperations: () => [{ kind: "read", key: "/a/", rangeEnd: "\xff", bytesInRequest: 9 }],
  };
  createCallLogger(
    { debug: add, warn: add },
    { callMs: 300, applyMs: 100 },
    { nowMs: () => nowMs },
    isDebug,
  )(finished);
  const send = (): void => {
    nowMs += 500;
    answer?.release?.();
  };
  return { lines, send };
}

test("a slow call is logged with its client, range, sizes and times", () => {
  const who = { client: "[::1]:5", user: "batch", method: RANGE, key: "/a/", rangeEnd: { base64: "/w==" } };
  const times = { tookMs: 400, queueMs: 10, raftMs: 340, storeMs: 50 };
  expect(ended(RANGE, 400, { raftWaitBeganAtMs: 9610, raftWaitEndedAtMs: 9950 }).lines).toEqual([
    ["slow call", { ...who, status: "OK", bytesIn: 20, bytesOut: 9000, ...times }],
  ]);
});

test.each<[string, string, number, object, boolean]>([
  ["", RANGE, 299, { raftWaitBeganAtMs: 9800, raftWaitEndedAtMs: 9999 }, false],
  ["slow call", RANGE, 150, { raftWaitBeganAtMs: 9860, raftWaitEndedAtMs: 9870 }, false],
  ["", RANGE, 9000, { isDelayed: true }, false],
  ["", "/v3lockpb.Lock/Lock", 9000, {}, false],
  ["", "/etcdserverpb.Watch/Watch", 9000, { isUnary: false }, false],
  ["slow call", `${RANGE}Stream`, 9000, { isUnary: false }, false],
  ["call", RANGE, 1, {}, true],
  ["call", "/v3lockpb.Lock/Lock", 9000, {}, true],
])("%j is logged for %s after %d ms", (expected, path, elapsedMs, parts, isDebug) => {
  expect(
    ended(path, elapsedMs, parts, isDebug)
      .lines.map(([message]) => message)
      .join(),
  ).toBe(expected);
});

test("the time to send a long answer counts", () => {
  const { lines, send } = ended(RANGE, 5, { isLong: true });
  expect(lines).toEqual([]);
  send();
  expect(lines).toMatchObject([["slow call", { tookMs: 505, sendMs: 500 }]]);
});

test.each([formatJsonLogLine, formatConsoleLogLine])(
  "a key cannot control the terminal that shows the log",
  (format) => {
    const fields = { key: "a\n\u001B\u009B\u202E" };
    const line = format({ timeMs: 0, level: "warn", logger: "server", message: "slow call", fields });
    expect(line).toContain(String.raw`"a\n\u001b\u009b\u202e"`);
  },
);
