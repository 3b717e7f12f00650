/** The base images need the internet, so only the release workflow runs try-images.ts with a real engine. */
import { $ } from "bun";
import { expect, test } from "bun:test";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { temporaryDirectory } from "../cli/temporary-directory.ts";

test.each([
  ["keeps", "value", 0],
  ["loses", "", 1],
])("the trial of images tells that a volume %s its key, and cleans up", async (_, value, code) => {
  await using directory = await temporaryDirectory();
  const docker = join(directory.path, "docker");
  const script = `#!/bin/sh\necho "$1" >>"$0.log"\ncase "$4" in put) echo OK ;; get) echo ${value} ;; esac\n`;
  await writeFile(docker, script, { mode: 0o755 });
  const { exitCode } = await $`${process.execPath} ${join(import.meta.dir, "try-images.ts")} ${docker} a b`
    .nothrow()
    .quiet();
  expect(exitCode).toBe(code);
  expect(await Bun.file(`${docker}.log`).text()).toMatch(/^((run\nexec\nrm\n){2}volume\n)+$/);
});
