import { expect, test } from "bun:test";
import type { RevisionTimeQuery } from "../../../../src/engine/kv/history/history-types.ts";
import { convertBetweenRevisionAndTime } from "../../../../src/engine/kv/history/revision-time.ts";
import { runAllSteps, WorkBudget } from "../../../../src/engine/kv/steps.ts";
import { Stamped } from "./stamped.ts";

const NOW_MS = 1_000_000;

function ask({ store }: Stamped, query: RevisionTimeQuery): string {
  return Object.values(runAllSteps(convertBetweenRevisionAndTime(store, query, NOW_MS))).join(" ");
}

/** Revisions 2 to 9 have no time. From 10 to 299, two revisions share each time: 10 and 11 have 100. */
function upgraded(): Stamped {
  const machine = new Stamped();
  for (let at = 2; at < 300; at++) machine.put("k", "", at < 10 ? 0 : 10 * (at - (at % 2)));
  return machine;
}

test("a time gives the last revision at or before it", () => {
  const machine = upgraded();
  for (let timeMs = 100; timeMs < 3100; timeMs += 7) {
    const revision = Math.min(299, 2 * Math.floor(timeMs / 20) + 1);
    expect(ask(machine, { timeMs })).toBe(`found ${revision} ${10 * (revision - 1)}`);
  }
});

test("unknown, compacted and future times and revisions are told apart", () => {
  const machine = upgraded();
  expect(ask(new Stamped(), { timeMs: 5 })).toBe("unknown 0 0");
  expect(ask(machine, { timeMs: 99 })).toBe("unknown 10 100");
  expect(ask(machine, { revision: 9 })).toBe("found 9 0");
  expect(ask(machine, { timeMs: NOW_MS + 1 })).toBe("future 299 2980");
  expect(ask(machine, { revision: 300 })).toBe("future 299 2980");
  machine.compact(200);
  expect(ask(machine, { timeMs: 1999 })).toBe("compacted 200 2000");
  expect(ask(machine, { timeMs: 2000 })).toBe("found 201 2000");
  expect(ask(machine, { revision: 199 })).toBe("compacted 200 2000");
  expect(ask(machine, { revision: 200 })).toBe("found 200 2000");
});

test("a search pauses only when its step has run out of time", () => {
  const { store } = upgraded();
  function pauses(msPerRead: number): number {
    let nowMs = 0;
    store.newWorkBudget = () => new WorkBudget(Infinity, () => (nowMs += msPerRead));
    return [...convertBetweenRevisionAndTime(store, { timeMs: 1000 }, NOW_MS)].length;
  }
  expect(pauses(0)).toBe(0);
  expect(pauses(100)).toBeGreaterThan(0);
});
