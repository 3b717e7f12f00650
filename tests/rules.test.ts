/** Keeps src/RULES.md and the READMEs of src/ consistent with the files that they name. */
import { expect, test } from "bun:test";
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";

const ROOT = join(import.meta.dir, "..");
const PAGES = [...new Bun.Glob("src/**/*.md").scanSync(ROOT)];

function read(page: string): string {
  return readFileSync(join(ROOT, page), "utf8");
}

test("each rule names what checks it, or says that nothing does", () => {
  const rules = read("src/RULES.md").match(/^- .*(?:\n {2}.*)*/gm) ?? [];
  const check = /^ {2}- (?:Checked by `(?:tests|src\/sim)\/|No test checks )/m;
  expect(rules).not.toBeEmpty();
  expect(rules.filter((rule) => !check.test(rule))).toEqual([]);
});

test.each(PAGES)("the paths in %s exist", (page) => {
  const paths = read(page).match(/(?<=`)(?:src|tests)\/[\w./-]*(?=`)/g) ?? [];
  expect(paths.filter((path) => !existsSync(join(ROOT, path)))).toEqual([]);
});
