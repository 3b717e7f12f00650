/** Installs both packages with npm and Bun outside the checkout, and tries them: `make npm`. The git URL installs the last commit. */
import { $ } from "bun";
import { deepEqual, match, ok } from "node:assert/strict";
import { existsSync, readdirSync, readFileSync, statfsSync } from "node:fs";
import { freemem } from "node:os";
import { join } from "node:path";
import { startCluster } from "../../src/client/sdk/testing/index.ts";
import { temporaryDirectory } from "../cli/temporary-directory.ts";
import { install, installClient, type Installer } from "./packages.ts";
import { tryCluster } from "./try-executable.ts";
import { tryImports } from "./try-import.ts";
import { installTools, tryTools, type Installed } from "./try-tools.ts";

const ROOT = join(import.meta.dir, "../..");
const MEMORY = "/dev/shm";
/** About twice what all installations take. */
const NEEDED_BYTES = 6e9;
const MAX_CLIENT_MB = 20;

await using temporary = await temporaryDirectory(fitsInMemory() ? MEMORY : undefined);
process.env["XDG_CACHE_HOME"] = `${temporary.path}/cache`;
// The packages are tried with their default, whichever compiler builds this checkout.
process.env["RAFTKV_COMPILER"] = "";
const [{ filename }] = await $`npm pack --json --pack-destination ${temporary.path}`.cwd(ROOT).json();
const tarball = `${temporary.path}/${filename}`;
const url = `git+file://${ROOT}#${(await $`git rev-parse HEAD`.cwd(ROOT).text()).trim()}`;

const tools = await installTools(`${temporary.path}/tools`);

// One sequence for each of two cores. Both end before their directory is removed.
const results = await Promise.allSettled([tryGlobalCommandsAndClient(), tryProjects()]);
for (const result of results) if (result.status === "rejected") throw result.reason;

async function tryGlobalCommandsAndClient(): Promise<void> {
  const executable = await tryGlobally("a git URL, with install scripts", ["--allow-scripts=bun", url]);
  await tryGlobally("a tarball, without install scripts", ["--ignore-scripts", tarball]);
  match(await $`env PATH=/usr/bin:/bin RAFTKV_COMPILER=aot ${executable} version`.text(), /compiler aot/);
  report("tested RAFTKV_COMPILER=aot");

  await tryClient("bun");
  const project = await tryClient("npm");
  await using cluster = await startCluster({ executable });
  const { endpoints } = cluster;
  await tryInTools({ name: "raftkv-client", project, tarball: `${project}/raftkv-client.tgz`, endpoints });
}

async function tryProjects(): Promise<void> {
  const project = await tryProject("npm", "a tarball", tarball);
  await tryCommand("a tarball, in a project", `${project}/node_modules/.bin/raftkv`);
  await tryInTools({ name: "raftkv", project, tarball, endpoints: null });
  await tryProject("npm", "a git URL", url);
  await tryProject("bun", "a tarball", tarball);
  await tryProject("bun", "a git URL", url);
}

/** Resolves to the installed command. */
async function tryGlobally(what: string, flags: readonly string[]): Promise<string> {
  const prefix = `${temporary.path}/prefix for ${what}`;
  await $`mkdir ${prefix}`;
  await $`npm install --global --prefix ${prefix} --no-audit --no-fund --loglevel=error ${flags}`
    .cwd(prefix)
    .quiet();
  report(`installed ${what}`);
  const executable = `${prefix}/bin/raftkv`;
  await tryCommand(what, executable);
  return executable;
}

async function tryCommand(what: string, executable: string): Promise<void> {
  // A new user has no Bun.
  const { stdout: version, stderr } = await $`env PATH=/usr/bin:/bin ${executable} version`.quiet();
  match(stderr.toString(), /^raftkv: compiling the executable/);
  match(version.toString(), /compiler jit/);
  const directory = `${temporary.path}/cluster from ${what}`;
  await $`mkdir ${directory}`;
  await tryCluster(executable, directory);
  report(`tested the command from ${what}: ${version.toString().trim()}`);
}

/** Resolves to the directory of the project. */
async function tryProject(installer: Installer, what: string, source: string): Promise<string> {
  const project = `${temporary.path}/${installer} with ${what}`;
  await install(project, [source], installer);
  report(`installed ${what} into a project, with ${installer}`);
  await tryImports(project);
  report(`tested the imports from ${what}, installed by ${installer}`);
  return project;
}

/** Resolves to the directory of the project. */
async function tryClient(installer: Installer): Promise<string> {
  const project = `${temporary.path}/${installer} with the client`;
  await installClient(project, installer);
  const megabytes = (Number.parseInt(await $`du -sk node_modules`.cwd(project).text()) * 1024) / 1e6;
  report(`raftkv-client takes ${megabytes.toFixed(1)} MB, installed by ${installer}`);
  ok(megabytes <= MAX_CLIENT_MB, `the limit is ${MAX_CLIENT_MB} MB`);
  deepEqual(
    readdirSync(`${project}/node_modules`).filter((name) => name === "bun" || name === "@oven"),
    [],
  );
  return project;
}

async function tryInTools(installed: Installed): Promise<void> {
  await tryTools(installed, tools);
  report(`tested ${installed.name} with publint, Are The Types Wrong, Jest, tsc and esbuild`);
}

/** On a disk that discards freed blocks, deleting the installed files takes longer than all these tests. */
function fitsInMemory(): boolean {
  if (!existsSync(MEMORY) || /\/dev\/shm .*noexec/.test(readFileSync("/proc/mounts", "utf8"))) return false;
  const { bavail, bsize } = statfsSync(MEMORY);
  return Math.min(bavail * bsize, freemem(), process.constrainedMemory() || Infinity) >= NEEDED_BYTES;
}

function report(text: string): void {
  process.stdout.write(`${process.uptime().toFixed(0).padStart(4)} s  ${text}\n`);
}
