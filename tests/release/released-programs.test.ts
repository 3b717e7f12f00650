/** Compiles what release 0.8 has itself written against its client, with today's declarations in place of its own. */
import { $ } from "bun";
import { expect } from "bun:test";
import { symlinkSync } from "node:fs";
import { join } from "node:path";
import { temporaryDirectory } from "../cli/temporary-directory.ts";
import { longTest } from "../long-test.ts";
import { blocksIn, ROOT } from "../system/manual/pages.ts";
import { TSC } from "./try-tools.ts";

const INDEX = JSON.stringify(join(ROOT, "src/release/generated/index.cjs"));
const TESTING = JSON.stringify(join(ROOT, "src/release/generated/testing.cjs"));
const TSC_FLAGS = ["--strict", "--noEmit", "--skipLibCheck", "--module", "nodenext", "--target", "esnext"];
/** For examples that do not connect themselves. */
const PRELUDE = `declare const kv: import(${INDEX}).Client;\n`;
/** The order of overloads decides whether these compile. */
const INFERENCES = `${PRELUDE}
const flags = kv.json<{ state: "on" | "off" }>();
await flags.update("a", () => ({ state: "on" }));
await flags.update("a", async () => ({ state: "on" }));
await flags.update("a", (old) => ({ ...old, state: "on" }));
await flags.update(["a", "b"], () => [{ state: "on" }, { state: "off" }]);
await flags.update(["a", "b"], async ([a]) => [{ state: "on" }, a ?? { state: "off" }]);
await kv.json<"on" | "off">().update("a", () => "on");
await kv.json<[number, string]>().update("a", () => [1, ""]);
await new Promise<void>(async (resolve) => (await kv.mirror({ prefix: "" })).onChange(resolve));
"a" satisfies Parameters<typeof kv.update>[0];
(await kv.update.call(kv, "a", () => "")).value;
`;

/** No added method lets these compile: one lists all methods, and one passes the internal client of 0.8 as a `Client`. */
const TIED_TO_THE_SET_OF_METHODS = new Set([
  "tests/client/sdk/network/calls.ts",
  "tests/client/sdk/sessions/background.test.ts",
]);

function withCurrentImports(code: string): string {
  return code
    .replaceAll(/from "(raftkv|raftkv-client|[./]+src\/client\/sdk\/(index|types)\.ts)"/g, `from ${INDEX}`)
    .replaceAll(/from "(raftkv\/testing|[./]+src\/client\/sdk\/testing(\/index)?\.ts)"/g, `from ${TESTING}`);
}

longTest("the tests and examples of release 0.8 compile", async () => {
  await using project = await temporaryDirectory();
  const fileAt = (path: string): Bun.BunFile => Bun.file(join(project.path, path));
  await $`git archive 9f757db6 | tar -x -C ${project.path}`.cwd(ROOT);
  symlinkSync(join(ROOT, "node_modules"), join(project.path, "node_modules"));
  const programs = new Map([["inferences.mts", INFERENCES]]);
  for (const path of new Bun.Glob("tests/**/*.{ts,mts}").scanSync(project.path)) {
    const code = await fileAt(path).text();
    if (withCurrentImports(code) !== code && !TIED_TO_THE_SET_OF_METHODS.has(path)) programs.set(path, code);
  }
  for (const page of ["README.md", "docs/clients.md"]) {
    const text = await fileAt(page).text();
    for (const [at, code] of blocksIn(text, "ts").entries())
      programs.set(`${page}.${at}.mts`, code.includes("connect(") ? code : PRELUDE + code);
  }
  const files = [...programs.keys()];
  expect(files).toContainValues(["tests/client/sdk/client.test.ts", "docs/clients.md.0.mts"]);
  for (const [path, code] of programs) await fileAt(path).write(withCurrentImports(code));
  const compilerOptions = { noUnusedLocals: false };
  await fileAt("programs.json").write(
    JSON.stringify({ extends: "./tsconfig.json", compilerOptions, files, include: ["src/**/*.d.ts"] }),
  );
  // The tests use library functions that only Bun's checker knows. Users compile the examples with tsc.
  const examples = files.filter((path) => !path.startsWith("tests/"));
  for (const command of [
    [process.execPath, "check", "--project", "programs.json"],
    ["node", TSC, "--ignoreConfig", ...TSC_FLAGS, ...examples],
  ]) {
    const { exitCode, stdout, stderr } = await $`${command}`.cwd(project.path).nothrow().quiet();
    expect(exitCode, `${stdout}${stderr}`).toBe(0);
  }
});
