import { expect, test } from "bun:test";
import { join } from "node:path";
import { needsProgram } from "../needs.ts";

const SOURCE = join(import.meta.dir, "../../src");
const RULES = join(SOURCE, "release/chart/alerts.yaml");
const CASES = join(import.meta.dir, "alert-cases.yaml");

const { groups } = Bun.YAML.parse(await Bun.file(RULES).text()) as {
  groups: { rules: { alert: string; expr: string }[] }[];
};
const rules = groups.flatMap((group) => group.rules);

test("every metric of the alert rules is declared, and every alert has a case", async () => {
  const paths = [...new Bun.Glob("{api,base,net}/**/*.ts").scanSync({ cwd: SOURCE, absolute: true })];
  const source = (await Promise.all(paths.map((path) => Bun.file(path).text()))).join("");
  const declared = new Set(Array.from(source.matchAll(/(?:gauge|counter)\(\s*"(\w+)"/g), ([, name]) => name));
  const named = rules.flatMap(({ expr }) => expr.replaceAll(/\{.*?\}|\w+\(/g, "").match(/[a-z]+_\w+/g) ?? []);
  expect(named).toContain("raftkv_repairs_total");
  expect(named.filter((name) => !declared.has(name))).toEqual([]);
  const cases = await Bun.file(CASES).text();
  expect(rules.filter(({ alert }) => !cases.includes(`"${alert}"`))).toEqual([]);
});

needsProgram("promtool").longTest.each([
  ["check", RULES],
  ["test", CASES],
])("promtool %s rules succeeds", (command, path) => {
  const { exitCode, stdout, stderr } = Bun.spawnSync(["promtool", command, "rules", path]);
  expect(exitCode, `${stdout.toString()}${stderr.toString()}`).toBe(0);
});
