import { expect, test } from "bun:test";
import * as fc from "fast-check";

test("a property test without a seed of its own tries the same inputs every time", () => {
  expect(fc.sample(fc.integer(), 20)).toEqual(fc.sample(fc.integer(), 20));
});
