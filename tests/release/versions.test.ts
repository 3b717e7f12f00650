import { expect, test } from "bun:test";
import { version } from "../../package.json";
import { readPage, ROOT } from "../system/manual/pages.ts";

test("the chart and the manifest have the version of package.json", () => {
  expect(Bun.YAML.parse(readPage("src/release/chart/Chart.yaml"))).toMatchObject({
    version,
    appVersion: version,
  });
  const tags = readPage("src/release/kubernetes.yaml").match(/(?<=image: raftkv:)\S+/g);
  expect(new Set(tags)).toEqual(new Set([version]));
});

test("the manual names the archives, packages and images of this version", () => {
  const pages = ["README.md", "src/release/README.md", ...new Bun.Glob("docs/*.md").scanSync(ROOT)];
  const named = pages.flatMap(
    (page) => readPage(page).match(/(?<=\braftkv(?:-client|-etcd)?[-:]|TAG=v)\d+\.\d+\.\d+/g) ?? [],
  );
  expect(new Set(named)).toEqual(new Set([version]));
});
