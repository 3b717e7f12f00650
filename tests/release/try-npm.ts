/** Installs both packages with npm and Bun outside the checkout, and tries them: `make npm`. The git URL installs the last commit. */
import { $ } from "bun";
import { deepEqual, match, ok } from "node:assert/strict";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { startCluster } from "../../src/sdk/testing/index.ts";
import { temporaryDirectory } from "../cli/temporary-directory.ts";
import { install, installClient } from "./packages.ts";
import { tryCluster } from "./try-executable.ts";
import { tryImports } from "./try-import.ts";
import { installTools, tryTools } from "./try-tools.ts";

const ROOT = join(import.meta.dir, "../..");
const MAX_CLIENT_MB = 20;

await using temporary = await temporaryDirectory();
process.env["XDG_CACHE_HOME"] = `${temporary.path}/cache`;
const [{ filename }] = await $`npm pack --json --pack-destination ${temporary.path}`.cwd(ROOT).json();
const tarball = `${temporary.path}/${filename}`;
const url = `git+file://${ROOT}#${(await $`git rev-parse HEAD`.cwd(ROOT).text()).trim()}`;

const WAYS = [
  { what: "a git URL, with install scripts", flags: ["--global", "--allow-scripts=bun", url], bin: "bin" },
  {
    what: "a tarball, without install scripts",
    flags: ["--global", "--ignore-scripts", tarball],
    bin: "bin",
  },
  { what: "a tarball, into a project", flags: ["--ignore-scripts", tarball], bin: "node_modules/.bin" },
];

for (const [at, { what, flags, bin }] of WAYS.entries()) {
  const prefix = `${temporary.path}/prefix ${at}`;
  await $`mkdir ${prefix}`;
  await $`npm install --prefix ${prefix} --no-audit --no-fund --loglevel=error ${flags}`.cwd(prefix).quiet();
  const executable = `${prefix}/${bin}/raftkv`;
  // A new user has no Bun.
  const { stdout: version, stderr } = await $`env PATH=/usr/bin:/bin ${executable} version`.quiet();
  match(stderr.toString(), /^raftkv: compiling the executable/);
  match(version.toString(), /compiler jit/);
  await tryCluster(executable, prefix);
  process.stdout.write(`tested from ${what}: ${version}`);
}

const compiledAhead = $`env PATH=/usr/bin:/bin RAFTKV_COMPILER=aot ${`${temporary.path}/prefix 0/bin/raftkv`} version`;
match(await compiledAhead.text(), /compiler aot/);

for (const installer of ["npm", "bun"] as const) {
  for (const [what, source] of Object.entries({ "a tarball": tarball, "a git URL": url })) {
    const project = `${temporary.path}/${installer} with ${what}`;
    await install(project, [source], installer);
    await tryImports(project);
    process.stdout.write(`tested the imports from ${what}, installed by ${installer}\n`);
  }
  const project = `${temporary.path}/${installer} with the client`;
  await installClient(project, installer);
  const megabytes = (Number.parseInt(await $`du -sk node_modules`.cwd(project).text()) * 1024) / 1e6;
  process.stdout.write(`raftkv-client takes ${megabytes.toFixed(1)} MB, installed by ${installer}\n`);
  ok(megabytes <= MAX_CLIENT_MB, `the limit is ${MAX_CLIENT_MB} MB`);
  deepEqual(
    readdirSync(`${project}/node_modules`).filter((name) => name === "bun" || name === "@oven"),
    [],
  );
}

const tools = await installTools(`${temporary.path}/tools`);
const client = `${temporary.path}/npm with the client`;
await using cluster = await startCluster({ executable: `${temporary.path}/prefix 0/bin/raftkv` });
for (const installed of [
  { name: "raftkv", project: `${temporary.path}/npm with a tarball`, tarball, endpoints: null },
  {
    name: "raftkv-client",
    project: client,
    tarball: `${client}/raftkv-client.tgz`,
    endpoints: cluster.endpoints,
  },
] as const) {
  await tryTools(installed, tools);
  process.stdout.write(`tested ${installed.name} with publint, Are The Types Wrong, Jest, tsc and esbuild\n`);
}
