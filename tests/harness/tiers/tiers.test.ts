import { expect, test } from "bun:test";
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { TESTS as TORTURE_TESTS } from "../../system/torture/all-tests.ts";
import { LONG_PARTS } from "./parts.ts";
import { unreached, withRecipes } from "./reach.ts";
import { NAMED_PARTS, SOAK_PARTS } from "./soak-parts.ts";

const ROOT = join(import.meta.dir, "../../..");
const read = (path: string) => readFileSync(join(ROOT, path), "utf8");
const filesOf = (pattern: string) => [...new Bun.Glob(pattern).scanSync(ROOT)].toSorted();

/** `bun test` and pytest find these. CI checks that each test in them has run in one of its two tiers. */
const TEST_FILE = /\.test\.ts$|^tests\/python\/(test_\w+|conftest)\.py$/;
/** These write the fixtures of a release, once. */
const RECORDER = /\/record(-\w+)?\.(ts|sh)$/;

const PATHS = filesOf("tests/**/*.{ts,tsx,js,cjs,mjs,py,go,sh}").filter((path) => !path.endsWith(".d.ts"));
const SOURCES = new Map(PATHS.map((path) => [path, read(path)]));
/** Benchmarks belong to no tier. Their README has the command of each. */
const BENCHMARKS =
  /^## Published numbers$.*?^## /ms
    .exec(read("tests/bench/README.md"))?.[0]
    .match(/(?<=`)(make|bun) [^`]*/g) ?? [];
const COMMANDS = [
  read(".ci/run"),
  read("bunfig.toml"),
  "make soak",
  ...BENCHMARKS,
  ...[...LONG_PARTS, ...SOAK_PARTS, ...NAMED_PARTS].map(({ command }) => command),
]
  .map((command) => withRecipes(command, read("Makefile")))
  .join("\n");

test("every test file and driver belongs to a tier", () => {
  const roots = PATHS.filter((path) => TEST_FILE.test(path) || RECORDER.test(path));
  expect(unreached(SOURCES, [COMMANDS, ...roots].join("\n")), "add a part to parts.ts").toEqual([]);
  expect(filesOf("{src,proto,docs}/**/*.{test,spec}.*"), "bun test looks only in tests/").toEqual([]);
});

test("a driver that only a comment or another target names belongs to no tier", () => {
  const sources = new Map([
    ["t/first.ts", '/** See "lonely.ts". */\nspawn(`${dir}/child.py`);\nbuild("./weigh");'],
    ["t/child.py", "import sibling"],
    ...["t/sibling.py", "t/weigh/main.go", "t/lonely.ts", "t/unbuilt/main.go"].map(
      (path) => [path, ""] as const,
    ),
  ]);
  const commands = withRecipes("make one", "one:\n\tbun t/first.ts\n\ntwo:\n\tbun t/lonely.ts\n");
  expect(unreached(sources, commands)).toEqual(["t/lonely.ts", "t/unbuilt/main.go"]);
});

test("each torture test is a part of the soak", () => {
  const names = SOAK_PARTS.flatMap(({ name }) => /^torture\/(.*)/.exec(name)?.[1] ?? []);
  expect(names).toEqual(Object.keys(TORTURE_TESTS));
});

test("the soak is planned for at most 90 minutes", () => {
  expect(SOAK_PARTS.reduce((sum, { minutes }) => sum + minutes, 0)).toBeLessThanOrEqual(90);
});

test("the files that the tiers name exist", () => {
  const named = COMMANDS.match(/tests\/[\w./-]+/g) ?? [];
  expect(named).toContain("tests/system/chaos/chaos.ts");
  expect(named.filter((path) => !existsSync(join(ROOT, path)))).toEqual([]);
});

test("tests are skipped only through needs, which gives the reason", () => {
  const skipping = /\b(test|it|describe)\.(skip|skipIf|if|todo|todoIf|only)\b/;
  expect(PATHS.filter((path) => skipping.test(read(path)))).toEqual(["tests/needs.ts"]);
});
