/**
 * Unpacks release archives, and prints for each whether it was tested: `bun tests/release/try-archives.ts [--seeds N] ARCHIVE...`.
 * Fails if an executable starts but does not work, if none starts, if a link in the manual leads to no file, or if an SBOM
 * is invalid. An executable that was compiled ahead of time must also simulate N seeds exactly as the jit build does.
 */
import { $ } from "bun";
import { deepEqual, equal, ok } from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { availableParallelism } from "node:os";
import { basename, join } from "node:path";
import { parseArgs } from "node:util";
import { z } from "zod";
import { temporaryDirectory } from "../cli/temporary-directory.ts";
import { builtWith } from "../harness/programs.ts";
import { compareTraces } from "../system/compiler/compare-traces.ts";
import { checkSbom } from "./check-sbom.ts";
import { tryCertificates, tryCluster, tryEmulated } from "./try-executable.ts";

/** From Debian's packages qemu-user and libc6-arm64-cross. */
const EMULATOR = [Bun.which("qemu-aarch64") ?? "qemu-aarch64", "-L", "/usr/aarch64-linux-gnu"];

const { values, positionals: archives } = parseArgs({
  allowPositionals: true,
  options: { seeds: { type: "string", default: "32" } },
});
/** Fixed seeds, so that a release does not depend on luck. Any 32 in a row have all kinds of runs. */
const seeds = Array.from(
  { length: z.coerce.number().int().positive().parse(values.seeds) },
  (_, at) => 1 + at,
);

let tested = 0;
printProgress("Testing takes several minutes. Ctrl-C ends it, and leaves what is built untested.");
for (const archive of archives) {
  printProgress(`${basename(archive)}: checking the manual's links and the SBOM`);
  await using directory = await temporaryDirectory();
  await $`tar -xzf ${archive} -C ${directory.path}`;
  const folder = `${directory.path}/${basename(archive, ".tar.gz")}`;
  deepEqual(brokenLinks(folder), []);
  for (const name of ["alerts.yaml", "dashboard.json"])
    ok(existsSync(join(folder, name)), `${name} is missing`);
  const executable = `${folder}/raftkv`;
  const sbom = readFileSync(`${folder}/sbom.cdx.json`, "utf8");
  await checkSbom(sbom, await Bun.file(executable).bytes());
  equal(readFileSync(archive.replace(/\.tar\.gz$/, ".cdx.json"), "utf8"), sbom);
  let verdict = "UNTESTED: it does not run on the build machine";
  if (await starts([executable], directory.path)) {
    printProgress("running a cluster, killing a member, and running a command under a lock");
    await tryCluster(executable, directory.path);
    await tryCertificates(executable, directory.path);
    tested += 1;
    verdict = `tested; ${await tryCompiler(executable)}`;
  } else if (await starts([...EMULATOR, executable], directory.path)) {
    printProgress("running a member under qemu-user");
    await tryEmulated([...EMULATOR, executable], directory.path);
    verdict = "tested with one member under qemu-user; UNTESTED on real hardware";
  }
  process.stdout.write(`${basename(archive).padEnd(40)} ${verdict}\n`);
}
if (tested === 0) throw new Error("no executable of the release runs on this machine");

/** Resolves to a sentence for the report. Bun's ahead-of-time compiler is experimental, and differs for each platform. */
async function tryCompiler(executable: string): Promise<string> {
  const { compiler } = await $`${executable} version --json`.json();
  if (compiler === "jit") return "compiler jit";
  printProgress(
    `simulating ${seeds.length} seeds with this executable and with a jit build, to compare them`,
  );
  const builds = [
    { name: compiler, executable },
    { name: "jit", executable: builtWith("jit") },
  ] as const;
  const { summary, passed } = await compareTraces(builds, {
    seeds,
    jobs: availableParallelism(),
    print: printProgress,
  });
  ok(passed, `${summary}: see the seeds above`);
  return `${summary} (seeds 1 to ${seeds.length})`;
}

/** Prints to stderr, because the Makefile saves stdout as the report. */
function printProgress(line: string): void {
  process.stderr.write(`${line}\n`);
}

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
