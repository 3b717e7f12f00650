import { $ } from "bun";
import { expect } from "bun:test";
import { join } from "node:path";
import { temporaryDirectory } from "../cli/temporary-directory.ts";
import { longTest } from "../long-test.ts";
import { TSC } from "./try-tools.ts";

const ROOT = join(import.meta.dir, "../..");

longTest.each(["index", "testing"])("%s.d.cts can replace the declarations of release 0.8", async (name) => {
  await using project = await temporaryDirectory();
  const path = `src/release/generated/${name}.d.cts`;
  const released = await $`git show 9f757db6:${path}`.cwd(ROOT).text();
  const exported = Array.from(
    released.matchAll(/^export (?:type )?\{[^}]+\}/gm),
    ([list]) => `${list} from "./current.cjs";`,
  );
  expect(exported).not.toEqual([]);
  const check = [
    'import * as current from "./current.cjs";',
    'current satisfies typeof import("./released.cjs");',
    ...exported,
  ];
  const compilerOptions = { strict: true, noEmit: true, target: "es2022", module: "nodenext", types: [] };
  await Bun.write(`${project.path}/released.d.cts`, released);
  await Bun.write(`${project.path}/current.d.cts`, Bun.file(join(ROOT, path)));
  await Bun.write(`${project.path}/check.cts`, check.join("\n"));
  await Bun.write(`${project.path}/tsconfig.json`, JSON.stringify({ compilerOptions, files: ["check.cts"] }));
  const result = await $`node ${TSC} --skipDefaultLibCheck`.cwd(project.path).nothrow().quiet();
  expect([result.text(), result.exitCode]).toEqual(["", 0]);
});
