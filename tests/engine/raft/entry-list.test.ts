import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { EntryList } from "../../../src/engine/raft/entry-list.ts";
import type { Entry, Payload } from "../../../src/engine/raft/entry.ts";
import { command } from "../../../src/sim/scenario/text-command.ts";

function entryOf(index: number, term: number): Entry {
  const payload: Payload = index % 700 === 0 ? { kind: "noop" } : command(`${index}`, 1 + (index % 90));
  return { index, term, payload };
}

test("a list of thousands of entries has what was added and not removed", () => {
  const place = fc.double({ min: 0, max: 1, noNaN: true });
  const step = fc.record({ add: fc.integer({ min: 1, max: 4000 }), from: place, before: place });
  const check = fc.property(fc.array(step, { minLength: 1, maxLength: 4 }), (steps) => {
    const list = new EntryList();
    let expected: Entry[] = [];
    let next = 1;
    for (const [term, { add, from, before }] of steps.entries()) {
      for (let count = 0; count < add; count++, next++) {
        list.push(entryOf(next, term));
        expected.push(entryOf(next, term));
      }
      const start = next - expected.length;
      next = Math.max(start + 1, next - Math.floor((from * expected.length) / 2));
      list.removeFrom(next);
      const first = start + Math.floor((before * (next - start)) / 2);
      list.removeBefore(first);
      expected = expected.slice(first - start, next - start);
      expect(expected.map(({ index }) => list.get(index))).toEqual(expected);
    }
  });
  fc.assert(check, { numRuns: 20 });
});

test("a removed entry is gone, even if the last ones are packed", () => {
  const list = new EntryList();
  for (let index = 1; index <= 5000; index++) list.push(entryOf(index, 1));
  list.removeFrom(1500);
  list.push(entryOf(1500, 2));
  expect(list.get(1499)).toEqual(entryOf(1499, 1));
  expect(list.get(1500)).toEqual(entryOf(1500, 2));
  expect(() => list.get(1501)).toThrow("the entry is in the list");
});

test("I3: old entries that were removed are not kept in memory", () => {
  const list = new EntryList();
  for (let index = 1; index <= 10_000; index++) list.push(entryOf(index, 1));
  list.removeBefore(9000);
  expect(() => list.get(1)).toThrow();
});

test.each([256, 257, 258, 512, 513, 514])(
  "entries can be removed before and from index %d, near the end of a pack",
  (index) => {
    const [head, tail] = [new EntryList(), new EntryList()];
    for (let at = 1; at <= 768; at++) for (const list of [head, tail]) list.push(entryOf(at, 1));
    head.removeFrom(index);
    head.push(entryOf(index, 2));
    tail.removeBefore(index);
    expect([head.get(index - 1), head.get(index), tail.get(index)]).toEqual([
      entryOf(index - 1, 1),
      entryOf(index, 2),
      entryOf(index, 1),
    ]);
    if (index > 256) expect(() => tail.get(256)).toThrow();
    if (index > 512) expect(() => tail.get(index - 1)).toThrow();
  },
);

test.each([
  [10, 256],
  [1024, 64],
])("I3: of 512 entries with %d bytes, the first %d are packed", (bytes, packed) => {
  const payload = { kind: "command", command: Buffer.alloc(bytes) } as const;
  const entries = Array.from({ length: 512 }, (_, at) => ({ index: at + 1, term: 1, payload }));
  const list = new EntryList();
  for (const entry of entries) list.push(entry);
  expect(entries.findIndex((entry) => list.get(entry.index) === entry)).toBe(packed);
});
