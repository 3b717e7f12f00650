import { expect, test } from "bun:test";
import { BLANK_EVENT } from "../../../src/api/journal/event-list.ts";
import { toStatusReplyEvents } from "../../../src/api/journal/journal-service.ts";

test("a status lists each silent member once and in order, also one of which no journal knows", () => {
  const recorded = { ...BLANK_EVENT, kind: "unreachable", member: 0, timeMs: 2000 };
  const silentSince = new Map([
    [0, 2100],
    [1, 1000],
  ]);
  expect(toStatusReplyEvents([recorded], silentSince)).toEqual([
    { kind: "unreachable", id: 1, timeMs: 1000, term: 0 },
    { kind: "unreachable", id: 0, timeMs: 2000, term: 0 },
  ]);
});
