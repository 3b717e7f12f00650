/**
 * Unpacks release archives, and prints for each whether it was tested: `bun tests/release/try-archives.ts ARCHIVE...`.
 * Fails if an executable starts but does not work, if none starts, or if a link in the manual leads to no file.
 */
import { $ } from "bun";
import { deepEqual, ok } from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { basename, join } from "node:path";
import { temporaryDirectory } from "../cli/temporary-directory.ts";
import { tryCluster, tryEmulated } from "./try-executable.ts";

/** From Debian's packages qemu-user and libc6-arm64-cross. */
const EMULATOR = [Bun.which("qemu-aarch64") ?? "qemu-aarch64", "-L", "/usr/aarch64-linux-gnu"];

let tested = 0;
for (const archive of process.argv.slice(2)) {
  await using directory = await temporaryDirectory();
  await $`tar -xzf ${archive} -C ${directory.path}`;
  const folder = `${directory.path}/${basename(archive, ".tar.gz")}`;
  deepEqual(brokenLinks(folder), []);
  for (const name of ["alerts.yaml", "dashboard.json"])
    ok(existsSync(join(folder, name)), `${name} is missing`);
  const executable = `${folder}/raftkv`;
  let verdict = "UNTESTED: it does not run on the build machine";
  if (await starts([executable], directory.path)) {
    await tryCluster(executable, directory.path);
    tested += 1;
    verdict = "tested";
  } else if (await starts([...EMULATOR, executable], directory.path)) {
    await tryEmulated([...EMULATOR, executable], directory.path);
    verdict = "tested with one member under qemu-user; UNTESTED on real hardware";
  }
  process.stdout.write(`${basename(archive).padEnd(40)} ${verdict}\n`);
}
if (tested === 0) throw new Error("no executable of the release runs on this machine");

/** Starts only the runtime, so that a broken RaftKV does not count as another platform. */
async function starts(command: readonly string[], directory: string): Promise<boolean> {
  return (await $`env BUN_BE_BUN=1 ${command} --version`.cwd(directory).nothrow().quiet()).exitCode === 0;
}

function brokenLinks(folder: string): readonly string[] {
  return [...new Bun.Glob("**/*.md").scanSync(folder)].flatMap((page) =>
    Array.from(
      readFileSync(join(folder, page), "utf8").matchAll(/\]\((?!https?:)([^)#\s]+)/g),
      ([, target = ""]) => target,
    )
      .filter((target) => !existsSync(join(folder, page, "..", target)))
      .map((target) => `${page}: ${target}`),
  );
}
