import { expect, test } from "bun:test";
import { join } from "node:path";
import { settingsInFile } from "../../../src/cli/etcd/config-file.ts";
import { temporaryDirectory } from "../temporary-directory.ts";

test.each([
  ["name: [", 1],
  ["# comment\n---\na: 1\n\tb: 2\n", 4],
  ["a: [1,\n  2]\nb: c: d\ne: 1\n", 3],
  ["a: 1\r\nb: 'open\r\nc: 2\r\n", 4],
  ["a:\n    b: 1\n  c: 2\nd: 3\n", 3],
  ['{\n  "a": 1,\n  "b": {\n    "c": ]\n  }\n}\n', 4],
  ['name: "a"# comment\n', 1],
  ["cipher-suites: [\nA,\nB\n]\n", 2],
])("the error in %j is in line %d", async (text, line) => {
  await using directory = await temporaryDirectory();
  const path = join(directory.path, "etcd.yaml");
  await Bun.write(path, text);
  expect(() => settingsInFile(path)).toThrow(new RegExp(`at line ${line}, column \\d+$`));
});
