import { expect, test } from "bun:test";
import { diffValues } from "../../../../src/cli/commands/keys/value-diff.ts";

test.each<readonly [string | null, string | null, readonly string[]]>([
  [null, "a\nb\n", ["+a", "+b"]],
  ["a", null, ["-a"]],
  ["a", "", ["-a", "+(empty)"]],
  ["80", "8080", ["-80", "+8080"]],
  ["80", "80\n", ["-80", "\\ No newline at end of file", "+80"]],
  ["1\n2\n3\n4\n5\n", "1\n2\n3\n4\n6\n", ["@@ line 2", " 2", " 3", " 4", "-5", "+6"]],
  ["text", "\xff\xfe", ["-(text, 4 bytes)", "+(binary, 2 bytes)"]],
])("the diff from %j to %j", (before, after, lines) => {
  expect(diffValues(before, after)).toEqual([...lines]);
});
