/**
 * Runs the steps of scale/ for etcd and then for RaftKV, and prints both results with their ratios. It needs Go and Linux.
 *
 *   make scale ARGS="[-keys 250000] [-value 4096] [-only fill,update | -all] [-tls] [-runs 3] [-program etcd|raftkv] [-json]"
 *
 * With -runs, the programs take turns, and each figure is the median.
 *
 * RaftKV then runs the steps that have a bound, and the exit code is 1 if it misses one, except with -report-only:
 *
 *   -only lost,stamps,agent-cpu   [-load 5s]; stamps needs -earlier EXECUTABLE, such as dist/raftkv-c2b57a4, which make builds
 *   -only restore,agent-memory    [-keys 250000] [-later 100000]
 *   -only quiet                   [-quiet 15s]
 *   -only accounting,limited,du   [-load 5s]
 *   -only top,accounting-memory
 *   -only frontend                [-load 5s]
 *   -only follow-lag              [-load 5s]
 *   -only follow-small
 *   -only follow-large            [-keys 250000]
 *   -only follow-cost             [-keys 250000] [-load 5s]
 *   -only small-memory            [-steady 45s]; needs root
 *   -only endurance               [-endure 1h]
 *
 * `make sweep` passes -sweep, which runs scale/sweep.go instead of the steps.
 *
 * ETCD_TOOLS=DIR names etcd, etcdctl and etcdutl. The members keep their files in TMPDIR. tests/bench/README.md describes the steps.
 */
import { $ } from "bun";
import { mkdtemp, rm, symlink } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import { EXECUTABLE, realEtcd, TOOLS } from "../harness/programs.ts";
import {
  goalLine,
  scaleTable,
  type GoalResult,
  type ProgramResults,
  type StepResult,
} from "./scale-table.ts";

const PROGRAMS = ["etcd", "raftkv"] as const;
type Program = (typeof PROGRAMS)[number];

const flags = process.argv.slice(2).flatMap((flag) => {
  const spelled = flag.replace(/^--/, "-");
  return spelled.startsWith("-program=") ? spelled.split("=") : [spelled];
});
const isJson = takeFlag("-json", 0) !== null;
const chosen = takeFlag("-program", 1);
const runs = Number(takeFlag("-runs", 1)?.[0] ?? 1);
if (!Number.isInteger(runs) || runs < 1) fail("-runs must be a whole number of at least 1");
const programs = PROGRAMS.filter((program) => chosen === null || chosen[0] === program);
if (programs.length === 0) fail("-program must be etcd or raftkv");
if (Bun.which("go") === null) fail("make scale needs Go: https://go.dev/dl/");

const scale = await build("scale", "scale");
if (flags.includes("-sweep")) process.exit(await sweep());
const results: ProgramResults[] = [];
const goals: GoalResult[] = [];
for (let run = 0; run < runs; run++)
  for (const program of programs) results.unshift({ program, steps: await measure(program) });
if (!isJson) {
  if (results.some(({ steps }) => steps.length > 0)) process.stdout.write(`\n${scaleTable(results)}\n`);
  for (const goal of goals) process.stdout.write(goalLine(goal));
}
if (!flags.includes("-report-only") && goals.some(({ isMet }) => !isMet)) process.exitCode = 1;

/** Removes a flag that scale/ does not know, and returns its values. */
function takeFlag(name: string, values: number): readonly string[] | null {
  const at = flags.indexOf(name);
  return at < 0 ? null : flags.splice(at, 1 + values).slice(1);
}

async function build(name: string, folder: string): Promise<string> {
  const path = join(TOOLS, name);
  await $`go build -C ${join(import.meta.dir, folder)} -o ${path} .`;
  return path;
}

/** Returns the directory of etcd, etcdctl and etcdutl. */
async function etcdTools(): Promise<string> {
  const given = process.env["ETCD_TOOLS"];
  if (given !== undefined) return resolve(given);
  await realEtcd();
  await $`go install -C ${join(import.meta.dir, "../conformance/go")} tool ./etcdctl`.env({
    ...process.env,
    GOBIN: TOOLS,
  });
  return TOOLS;
}

async function etcdServer(): Promise<string> {
  const given = process.env["ETCD_TOOLS"];
  return given === undefined ? realEtcd() : resolve(given, "etcd");
}

/** Starts scale/ with a link named etcd to `executable` as its last argument. `exited` resolves when its files are removed. */
async function startScale(
  parameters: readonly string[],
  executable: string,
): Promise<{ readonly output: ReadableStream<Uint8Array>; readonly exited: Promise<number> }> {
  const directory = await mkdtemp(join(tmpdir(), "raftkv-scale-"));
  const memory = await mkdtemp("/dev/shm/raftkv-scale-");
  const link = join(directory, "etcd");
  await symlink(executable, link);
  const child = Bun.spawn([scale, "-memory", memory, ...parameters, link], {
    env: { ...process.env, TMPDIR: directory },
    stderr: "inherit",
  });
  // An interrupted run would leave gigabytes behind.
  const stop = (): void => child.kill();
  process.on("SIGINT", stop).on("SIGTERM", stop);
  const exited = child.exited.finally(async () => {
    for (const path of [directory, memory]) await rm(path, { recursive: true, force: true, maxRetries: 5 });
    process.off("SIGINT", stop).off("SIGTERM", stop);
  });
  return { output: child.stdout, exited };
}

async function sweep(): Promise<number> {
  const { output, exited } = await startScale([...flags, await etcdServer()], resolve(EXECUTABLE));
  for await (const chunk of output) process.stdout.write(chunk);
  return exited;
}

async function measure(program: Program): Promise<readonly StepResult[]> {
  const executable = program === "etcd" ? await etcdServer() : resolve(EXECUTABLE);
  const tools =
    program === "etcd"
      ? []
      : ["-tools", await etcdTools(), "-bun", process.execPath, "-scripts", import.meta.dir];
  const { output, exited } = await startScale([...tools, ...flags], executable);
  const steps: StepResult[] = [];
  for await (const line of createInterface({ input: Readable.from(output) })) {
    const result = JSON.parse(line) as StepResult | GoalResult;
    if ("goal" in result) goals.push(result);
    else steps.push(result);
    if (isJson) process.stdout.write(`${JSON.stringify({ Program: program, ...result })}\n`);
    else if ("goal" in result) process.stderr.write(`${program} ${result.what}: ${result.measured}\n`);
    else process.stderr.write(`${program} ${result.Step}: ${result.Seconds.toFixed(1)} s ${result.Note}\n`);
  }
  const code = await exited;
  if (code === 0) return steps;
  if (steps.length > 0 && !isJson) process.stdout.write(scaleTable([{ program, steps }, ...results]));
  return fail(`the steps for ${program} did not finish`);
}

function fail(message: string): never {
  process.stderr.write(`${message}\n`);
  process.exit(1);
}
