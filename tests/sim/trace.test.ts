import { expect, test } from "bun:test";
import { SimTrace, type TraceEvent } from "../../src/sim/trace.ts";

const EVENT: TraceEvent = { atUs: 5, subject: "server 1", what: "starts" };

function hashOf(...events: readonly TraceEvent[]): string {
  const trace = new SimTrace(null);
  for (const { atUs, ...event } of events) trace.add(atUs, event);
  return trace.hash;
}

test("the hash depends on the time, the subject, the text and the order of all events", () => {
  const other: TraceEvent = { ...EVENT, what: "is killed" };
  expect(hashOf(EVENT, other)).toBe(hashOf(EVENT, other));
  const hashes = [
    hashOf(),
    hashOf(EVENT),
    hashOf(other),
    hashOf({ ...EVENT, atUs: 6 }),
    hashOf({ ...EVENT, subject: "server 2" }),
    hashOf(EVENT, other),
    hashOf(other, EVENT),
    hashOf(EVENT, EVENT),
  ];
  expect(new Set(hashes).size).toBe(hashes.length);
});
