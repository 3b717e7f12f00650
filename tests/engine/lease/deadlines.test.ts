import { expect, test } from "bun:test";
import { requireDefined } from "../../../src/base/assert.ts";
import { Random } from "../../../src/base/random.ts";
import { DeadlineHeap, type DeadlineHeapItem } from "../../../src/engine/lease/deadlines.ts";

test("the earliest deadline is first after any additions, moves and removals", () => {
  const random = new Random(1);
  const deadlines = new DeadlineHeap<DeadlineHeapItem>();
  const items = Array.from({ length: 20 }, () => ({ dueAtMs: 0, heapIndex: -1 }));
  const present = new Set<DeadlineHeapItem>();
  for (let step = 0; step < 2000; step++) {
    const item = requireDefined(items[random.int(0, items.length - 1)], "an item");
    if (random.int(0, 2) === 0) {
      deadlines.delete(item);
      present.delete(item);
    } else {
      item.dueAtMs = random.int(0, 100);
      deadlines.addOrUpdate(item);
      present.add(item);
    }
    const earliestMs = Math.min(...Array.from(present, ({ dueAtMs }) => dueAtMs));
    expect(deadlines.earliest?.dueAtMs ?? Infinity).toBe(earliestMs);
  }
});
