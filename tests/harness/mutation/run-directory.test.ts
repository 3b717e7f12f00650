import { $ } from "bun";
import { expect } from "bun:test";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";
import { prepareRun, RUN_DIRECTORY } from "./run-directory.ts";
import { needsProgram } from "../../needs.ts";

needsProgram("git").test("verdicts are kept only for the same commit with a clean tree", async () => {
  await using directory = await temporaryDirectory();
  const run = (command: string) => $`sh -ec ${command}`.cwd(directory.path).quiet();
  const commit =
    "git add -A; git -c user.name=t -c user.email=t@example.com -c commit.gpgsign=false commit -m t";
  async function isKeptAfter(command: string): Promise<boolean> {
    const verdicts = `${directory.path}/${RUN_DIRECTORY}/verdicts`;
    await Bun.write(verdicts, "found");
    await run(command);
    prepareRun(directory.path);
    return Bun.file(verdicts).exists();
  }
  expect(await isKeptAfter("true")).toBe(false);
  expect(await isKeptAfter(`git init; echo dist >.gitignore; touch a.test.ts b.test.ts; ${commit}`)).toBe(
    false,
  );
  expect(await isKeptAfter("true")).toBe(true);
  expect(await isKeptAfter("rm a.test.ts")).toBe(false);
  expect(await isKeptAfter("true")).toBe(false);
  expect(await isKeptAfter("git checkout a.test.ts")).toBe(false);
  expect(await isKeptAfter(`rm b.test.ts; ${commit}`)).toBe(false);
});
