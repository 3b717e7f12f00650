import { expect, test } from "bun:test";
import { fastTestsOf } from "./coverage.ts";

test("the core is judged by its fast tests and by the scenarios", () => {
  const files = fastTestsOf("src/engine/raft/log.ts");
  expect(files).toContain("tests/engine/raft/log.test.ts");
  expect(files).toContain("tests/scenarios/scenarios.test.ts");
  expect(files).not.toContain("tests/engine/raft/schedule.test.ts");
});

test("every file of the engine has judges, and a file without any is an error", () => {
  const sources = [...new Bun.Glob("src/engine/**/*.ts").scanSync()];
  for (const [source = ""] of Map.groupBy(sources, (path) => path.split("/")[2]).values())
    expect(fastTestsOf(source)).not.toBeEmpty();
  expect(() => fastTestsOf("src/engine/untested/a.ts")).toThrow("no test judges");
});
