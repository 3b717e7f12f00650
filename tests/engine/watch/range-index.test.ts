import { expect, test } from "bun:test";
import { intersection, isEmptyRange, type KeyRange } from "../../../src/engine/kv/key-range.ts";
import { RangeIndex } from "../../../src/engine/watch/range-index.ts";

const BOUNDS = ["", "a", "a\0", "ab", "b", "c", "d"];
const RANGES: readonly KeyRange[] = BOUNDS.flatMap((start, at) =>
  [...BOUNDS.slice(at + 1), null].map((end) => ({ start, end })),
);

test("the index finds exactly the ranges that overlap a range, in order", () => {
  const stored = RANGES.filter((_, at) => at % 3 !== 0);
  const index = new RangeIndex<KeyRange>();
  for (const range of stored) index.add(range, range);
  for (const range of RANGES) {
    const found: KeyRange[] = [];
    index.forEachOverlapping(range, (each) => found.push(each));
    expect(found).toEqual(stored.filter((each) => !isEmptyRange(intersection(each, range))));
  }
});
