import { expect, test } from "bun:test";
import { CallMap } from "../../../../src/engine/kv/retries/call-map.ts";

const [A, B] = [2 ** 47 + 1, 2 ** 47 + 2];

test("routers that take turns keep their own calls, also after one has had none", () => {
  const map = new CallMap<string>();
  map.set(A, 1, "a1");
  map.set(B, 1, "b1");
  map.delete(A, 1);
  map.set(A, 2, "a2");
  map.delete(B, 1);
  map.delete(B, 2);
  expect([map.get(A, 1), map.get(B, 1), map.get(A, 2), map.get(7, 2)]).toEqual([
    undefined,
    undefined,
    "a2",
    undefined,
  ]);
  map.set(B, 2, "b2");
  map.set(7, 2, "c2");
  expect(map.values()).toEqual(["a2", "b2", "c2"]);
});
