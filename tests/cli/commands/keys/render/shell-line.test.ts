import { expect, test } from "bun:test";
import { isSingleCommand, usesPath } from "../../../../../src/cli/commands/keys/render/shell-line.ts";

test.each([
  ["nginx -t -c", false, true],
  ["nginx -t -c\n", false, true],
  ["nginx -t \\\n  -c", false, true],
  ["nginx -t -c 2>&1", false, true],
  ["grep -E 'a|b;#'", false, true],
  ['grep "a && b" a#b', false, true],
  ["awk '$1 > 0'", false, true],
  [String.raw`awk "\$1 > 0"`, false, true],
  ['nginx -t -c "$1"', true, true],
  ['check "it\'s" ${1} "it\'s"', true, true],
  ['cd /etc && nginx -t -c "$@"', true, false],
  ["nginx -t && echo ok", false, false],
  ["nginx -t || exit 1", false, false],
  ["nginx -t | tee log", false, false],
  ["nginx -t;", false, false],
  ["nginx -t &", false, false],
  ["nginx -t\necho ok", false, false],
  ["nginx -t # checks $1", false, false],
])("%j: uses the path %p, is a single command %p", (line, uses, isSingle) => {
  expect([usesPath(line), isSingleCommand(line)]).toEqual([uses, isSingle]);
});
