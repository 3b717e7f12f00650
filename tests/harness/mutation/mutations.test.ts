import { expect, test } from "bun:test";
import { mutationsOf } from "./mutations.ts";

const SOURCE = `function f() {
  // 0.3 µs
  assert(a > 0, "a");
  if (a < b) return;
  write();
  sync();
}`;

test("conditions, boundaries, statements and their order are mutated, but not assertions", () => {
  expect(mutationsOf("f.ts", SOURCE).map(({ start, end, text }) => [SOURCE.slice(start, end), text])).toEqual(
    [
      ["if (a < b) return;", ";"],
      ["write();", ";"],
      ["write();\n  sync();", "sync(); write();"],
      ["sync();", ";"],
      ["a < b", "!(a < b)"],
      ["a < b", "(a <= b)"],
    ],
  );
});

function idsOf(source: string): string[] {
  return mutationsOf("f.ts", source).map(({ id }) => id);
}

test("a mutation keeps its id when other lines change, and equal lines get different ids", () => {
  expect(idsOf(`const c = 1;\n${SOURCE}`)).toEqual(idsOf(SOURCE));
  expect(new Set(idsOf(`${SOURCE}\n${SOURCE}`)).size).toBe(12);
});
