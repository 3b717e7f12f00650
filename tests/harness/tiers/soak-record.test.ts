import { expect, test } from "bun:test";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";
import { SoakRecord } from "./soak-record.ts";

const PARTS = ["a", "b", "c"].map((name) => ({ name, command: "true", minutes: 1 }));
const due = (path: string, commit: string | null) =>
  new SoakRecord(path).due(PARTS, commit).map(({ name }) => name);

test("a soak continues where it stopped, and repeats what has not passed on its commit", async () => {
  await using directory = await temporaryDirectory();
  const path = `${directory.path}/soak.json`;
  expect(due(path, "one")).toEqual(["a", "b", "c"]);
  new SoakRecord(path).add("a", { commit: "one", endedMs: 1, hasPassed: true });
  new SoakRecord(path).add("b", { commit: "one", endedMs: 2, hasPassed: false });
  expect(due(path, "one")).toEqual(["c", "b"]);
  expect(due(path, "two")).toEqual(["c", "a", "b"]);
});

test("neither a pass with uncommitted changes nor one before a failure counts", async () => {
  await using directory = await temporaryDirectory();
  const path = `${directory.path}/soak.json`;
  const record = new SoakRecord(path);
  record.add("a", { commit: "one", endedMs: 1, hasPassed: true });
  record.add("a", { commit: "one", endedMs: 86_400_000, hasPassed: false });
  record.add("b", { commit: null, endedMs: 2, hasPassed: true });
  for (const commit of ["one", null]) expect(due(path, commit)).toEqual(["c", "b", "a"]);
  expect(record.table(PARTS)).toEqual([
    "a  passed on one (1970-01-01); FAILED on one (1970-01-02)",
    "b  passed on uncommitted changes (1970-01-01)",
    "c  never passed",
  ]);
});

test("two soaks side by side keep each other's results", async () => {
  await using directory = await temporaryDirectory();
  const path = `${directory.path}/soak.json`;
  const [one, other] = [new SoakRecord(path), new SoakRecord(path)];
  one.add("a", { commit: "one", endedMs: 1, hasPassed: true });
  other.add("b", { commit: "one", endedMs: 2, hasPassed: true });
  expect(due(path, "one")).toEqual(["c"]);
});
