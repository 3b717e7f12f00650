import { expect, test } from "bun:test";
import { SortedMap } from "../../../src/engine/kv/sorted-map.ts";

const COUNT = 3000;
const keyOf = (number: number): string => String(number).padStart(4, "0");
const ALL = Array.from({ length: COUNT }, (_, number) => keyOf(number));
const ORDERS = {
  ascending: ALL,
  descending: ALL.toReversed(),
  scattered: ALL.map((_, number) => keyOf((number * 1103) % COUNT)),
};

test.each(Object.entries(ORDERS))(
  "a sorted map keeps keys that are set and deleted in %s order",
  (_, keys) => {
    const [map, expected] = [new SortedMap<number>(), new Map<string, number>()];
    const steps = [
      ["set", 0, 3000],
      ["delete", 700, 2100],
      ["set", 600, 1500],
      ["delete", 0, 1000],
      ["delete", 0, 3000],
      ["set", 0, 2000],
    ] as const;
    for (const [step, [change, from, to]] of steps.entries()) {
      for (const key of keys.filter((each) => each >= keyOf(from) && each < keyOf(to))) {
        for (const each of [map, expected]) each[change](key, step);
      }
      const sorted = [...expected.keys()].toSorted();
      expect(keys.map((key) => map.get(key))).toEqual(keys.map((key) => expected.get(key)));
      expect([...map.keys("", null)]).toEqual(sorted);
      expect([...map.keys("0256", "2500")]).toEqual(sorted.filter((key) => key >= "0256" && key < "2500"));
    }
  },
);

test("a range yields each key that stays once, while blocks are divided and removed", () => {
  const map = new SortedMap<number>();
  for (const key of ALL) map.set(key, 0);
  const staying = new Set([...ALL.slice(0, 200), ...ALL.slice(1500)]);
  const found: string[] = [];
  for (const key of map.keys("", null)) {
    if (!staying.has(key)) continue;
    found.push(key);
    for (const suffix of "abc") map.set(key + suffix, 0);
    if (key === "0100") for (const gone of ALL.slice(200, 1500)) map.delete(gone);
  }
  expect(found).toEqual([...staying]);
});

test("deleting a missing key changes nothing", () => {
  const map = new SortedMap<number>();
  map.set("b", 1);
  map.delete("a");
  expect([...map.keys("", null)]).toEqual(["b"]);
});
