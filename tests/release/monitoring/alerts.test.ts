import { $ } from "bun";
import { expect, test } from "bun:test";
import { join } from "node:path";
import { longTest } from "../../long-test.ts";
import { needsProgram } from "../../needs.ts";

const SOURCE = join(import.meta.dir, "../../../src");
const RULES = join(SOURCE, "release/chart/alerts.yaml");
const CASES = join(import.meta.dir, "alert-cases.yaml");
const FAULTS = join(import.meta.dir, "faults.test.ts");

interface Rule {
  readonly alert: string;
  readonly expr: string;
  readonly labels: object;
}

function rulesIn(text: string): readonly Rule[] {
  const { groups } = Bun.YAML.parse(text) as { groups: { rules: Rule[] }[] };
  return groups.flatMap((group) => group.rules);
}

const rules = rulesIn(await Bun.file(RULES).text());

test("every metric of the alert rules is declared, and every alert has a case", async () => {
  const paths = [...new Bun.Glob("{api,base,net,server}/**/*.ts").scanSync({ cwd: SOURCE, absolute: true })];
  const source = (await Promise.all(paths.map((path) => Bun.file(path).text()))).join("");
  const declared = new Set(
    Array.from(source.matchAll(/(?:gauge|counter|histogram)\(\s*"(\w+)"/g), ([, name]) => name),
  );
  const named = rules.flatMap(
    ({ expr }) =>
      expr
        .replaceAll(/\{.*?\}|".*?"|\b(ignoring|without|group_right) \(.*?\)|\w+\(|_(sum|count|bucket)\b/g, "")
        .match(/[a-z]+_\w+/g) ?? [],
  );
  expect(named).toContain("raftkv_repairs_total");
  expect(named.filter((name) => !declared.has(name))).toEqual([]);
  const cases = (await Bun.file(CASES).text()) + (await Bun.file(FAULTS).text());
  expect(rules.filter(({ alert }) => !cases.includes(`"${alert}"`))).toEqual([]);
});

longTest.each(["95f98a20", "08ae288b", "fe22a866", "9f757db6"])(
  "the alerts of release %s keep their names and labels, by which users route them",
  async (commit) => {
    const text = await $`git show ${commit}:src/release/chart/alerts.yaml`.cwd(SOURCE).text();
    for (const { alert, labels } of rulesIn(text))
      expect(rules).toContainEqual(expect.objectContaining({ alert, labels }));
  },
);

needsProgram("promtool").longTest.each([
  ["check", RULES],
  ["test", CASES],
])("promtool %s rules succeeds", (command, path) => {
  const { exitCode, stdout, stderr } = Bun.spawnSync(["promtool", command, "rules", path]);
  expect(exitCode, `${stdout.toString()}${stderr.toString()}`).toBe(0);
});
