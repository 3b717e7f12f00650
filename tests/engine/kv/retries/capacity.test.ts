import { expect, test } from "bun:test";
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import { MIN_CLIENT_SESSION_ID, MAX_RETRY_SESSIONS } from "../../../../src/engine/kv/log-rules.ts";
import { FifoMap } from "../../../../src/engine/kv/retries/fifo-map.ts";
import {
  isRequestFingerprint,
  RetryWindow,
  legacyTextFingerprint,
} from "../../../../src/engine/kv/retries/retry-window.ts";
import { RetrySessions } from "../../../../src/engine/kv/retries/sessions.ts";
import { putMany } from "../command-arbitrary.ts";

const call = (routerId: number, routerCall: number, pending = 1) => ({ routerId, routerCall, pending });
const idsOf = (sessions: RetrySessions): number[] =>
  Array.from(sessions.frozenCopy().sessions, ([id]) => Number(id));

test("C3: a client loses its session only when a new one finds no room, and its earlier calls then expire", () => {
  const sessions = new RetrySessions(5000);
  const client = MIN_CLIENT_SESSION_ID;
  sessions.remember(1, call(1, 5), null);
  sessions.remember(2, call(client, 5), null);
  for (let id = 2; id < MAX_RETRY_SESSIONS; id++) {
    sessions.evictClientSessionIfFull(call(id, 1));
    sessions.remember(id + 1, call(id, 1), null);
  }
  sessions.evictClientSessionIfFull(call(2, 2));
  expect([idsOf(sessions).slice(0, 2), sessions.checkForDuplicate(call(client, 4), true)]).toEqual([
    [1, client],
    "new",
  ]);
  sessions.evictClientSessionIfFull(call(9999, 1));
  expect(idsOf(sessions).slice(0, 2)).toEqual([1, 2]);
  expect([4, 5, 6].map((number) => sessions.checkForDuplicate(call(client, number), true))).toEqual([
    "expired",
    "repeated",
    "new",
  ]);
  expect(sessions.checkForDuplicate(call(client, 4), false)).toBe("new");
});

test("C1: from half of the capacity on, a call may be forgotten unless an earlier answer is remembered", () => {
  const sessions = new RetrySessions(4);
  sessions.remember(1, call(1, 1), null);
  expect(sessions.mayHaveEvictedCall(call(2, 1), 7)).toBe(false);
  sessions.remember(2, call(1, 2), null);
  expect([call(2, 1), call(1, 1)].map((each) => sessions.mayHaveEvictedCall(each, 7))).toEqual([true, false]);
  sessions.remember(3, call(1, 3), { revision: 7, response: "" });
  expect([7, 8].map((since) => sessions.mayHaveEvictedCall(call(2, 1), since))).toEqual([true, false]);
});

test("C3: a snapshot cannot have a call or a name twice, or too many", () => {
  const sessions = new RetrySessions(2);
  expect(
    [1, 1, 2, 3].map((number) =>
      sessions.tryAddCallFromSnapshot({ ...call(1, number), logIndex: number, answer: null }),
    ),
  ).toEqual([true, false, true, false]);
  const map = new FifoMap<number>(2);
  map.delete("absent");
  expect([..."aabc"].map((name) => map.tryAdd(name, 1))).toEqual([true, false, true, false]);
});

const put = (value: string): Command => ({
  kind: "put",
  key: "k",
  value,
  request: { clientId: 1, requestId: 2 },
  routed: null,
});

test.each(["bytes", "text"])(
  "C1: a request is recognised by a fingerprint of %s, and asking remembers nothing",
  (kind) => {
    const window = new RetryWindow(4);
    if (kind === "bytes") window.detectDuplicateOrRememberWrite(1, put("a"));
    else
      window.tryAddRequestFromSnapshot("1/2", {
        fingerprint: legacyTextFingerprint(["k", "a"]),
        logIndex: 1,
      });
    expect(
      [put("b"), { ...put("a"), request: null }, put("a")].map((each) => window.isDuplicateRequest(each)),
    ).toEqual([false, false, true]);
    expect([put("a"), put("b")].map((each) => window.detectDuplicateOrRememberWrite(2, each))).toEqual([
      true,
      false,
    ]);
    expect([legacyTextFingerprint([]), "short", 7].map(isRequestFingerprint)).toEqual([true, false, false]);
  },
);

test("D1: the fingerprints of a put, a batch and converted writes never change", () => {
  const { request } = put("a");
  const converted = { kind: "baseWrites", fingerprint: "given", request } as Command;
  const fingerprints = [put("a"), { ...putMany([["k", "a"]]), request }, converted].map((write) => {
    const window = new RetryWindow(1);
    window.detectDuplicateOrRememberWrite(1, write);
    return [...window.frozenCopy().lastWriteByRequestId][0]?.[1].fingerprint;
  });
  expect(fingerprints).toEqual([
    ...['["k","a"]', '[["k","a"]]'].map((text) => Bun.SHA256.hash(text, "base64url")),
    "given",
  ]);
});
