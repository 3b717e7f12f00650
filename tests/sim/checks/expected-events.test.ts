import { expect, test } from "bun:test";
import { prefixKeyRange } from "../../../src/engine/kv/key-range.ts";
import { WatchEventChecker, type ReceivedWatchEvent } from "../../../src/sim/checks/expected-events.ts";
import { StoreModel } from "../../../src/sim/model/store-model.ts";

const LAST_REVISION = 5;

/** Puts a1, b1, then a2 and a3 together, and a1 again. */
function someChanges(): {
  readonly expected: WatchEventChecker;
  readonly all: readonly ReceivedWatchEvent[];
} {
  const model = new StoreModel();
  for (const [i, keys] of [["a1"], ["b1"], ["a2", "a3"], ["a1"]].entries()) {
    const writes = keys.map((key) => ({ key, value: "v" }));
    model.apply(i + 1, { kind: "putMany", writes, request: null, routed: null });
  }
  const filter = { range: prefixKeyRange("a"), wantsPuts: true, wantsDeletions: true, wantsFormer: true };
  const changes = model.history.changes.filter(({ key }) => key !== "b1");
  const all = changes.map((pair) => ({ isDeletion: false, keyValue: pair, prevKv: pair.previousVersion }));
  return { expected: new WatchEventChecker(model, filter, 1), all };
}

const PARTS: Readonly<Record<string, readonly (readonly number[])[]>> = {
  "W1: a change twice": [[0], [0]],
  "W1: a change too late": [[1, 2], [0]],
  "W1: not every change": [[0], [3]],
  "W2: a part of a revision": [
    [0, 1],
    [2, 3],
  ],
};

for (const [name, parts] of Object.entries(PARTS)) {
  test(`${name} is a violation`, () => {
    const { expected, all } = someChanges();
    expect(() => {
      for (const part of parts)
        expected.checkEvents(
          part.flatMap((at) => all[at] ?? []),
          LAST_REVISION,
        );
    }).toThrow("a watch");
  });
}

test("a watch that gets every change is complete", () => {
  const { expected, all } = someChanges();
  expected.checkEvents(all.slice(0, 3), LAST_REVISION);
  expect(expected.hasReceivedAllEvents).toBe(false);
  expected.checkEvents(all.slice(3), LAST_REVISION);
  expect(expected.hasReceivedAllEvents).toBe(true);
});

test("an event without the version that it has replaced is a violation", () => {
  const { expected, all } = someChanges();
  const events = all.map(({ isDeletion, keyValue }) => ({ isDeletion, keyValue: keyValue, prevKv: null }));
  expect(() => expected.checkEvents(events, LAST_REVISION)).toThrow("has replaced nothing instead of a1@2");
});
