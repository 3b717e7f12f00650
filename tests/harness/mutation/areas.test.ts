import { expect, test } from "bun:test";
import { AREA_NAMES, areaOf, sourcesOf, testFilesOf } from "./areas.ts";

test("the core is judged by its quick tests and the scenarios, before its slow tests", () => {
  const files = testFilesOf("src/engine/raft/log.ts", "quick tests");
  expect(files).toContain("tests/engine/raft/log.test.ts");
  expect(files).toContain("tests/scenarios/scenarios.test.ts");
  expect(files).not.toContain("tests/engine/raft/schedule.test.ts");
  expect(testFilesOf("src/engine/raft/log.ts", "slow tests")).toContain("tests/engine/raft/schedule.test.ts");
});

test("the long tests of a quick file judge with the slow tests", () => {
  for (const kind of ["quick tests", "slow tests"] as const)
    expect(testFilesOf("src/standby/ancestry-check.ts", kind)).toContain(
      "tests/standby/ancestry-check.test.ts",
    );
});

test.each([...AREA_NAMES])("each folder of the area %s has judges", (name) => {
  expect(sourcesOf(name)).not.toBeEmpty();
  for (const [source = ""] of Map.groupBy(sourcesOf(name), (path) => path.split("/")[2]).values())
    expect(testFilesOf(source, "quick tests")).not.toBeEmpty();
});

test("a file belongs to one area", () => {
  expect(areaOf("src/engine/storage/log/end-mark.ts")).toBe("rebuild");
  expect(sourcesOf("engine")).not.toContain("src/engine/storage/log/end-mark.ts");
});

test("an unknown area, and a file without judges, are errors", () => {
  expect(() => sourcesOf("stat")).toThrow("choose from start, rebuild");
  expect(() => testFilesOf("src/engine/untested/a.ts", "quick tests")).toThrow("no test judges");
});
