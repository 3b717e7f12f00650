/**
 * Runs the steps of scale/ for etcd and RaftKV in alternating bursts, and prints the results as Markdown. It needs Go and Linux.
 *
 *   make scale ARGS="[-keys 250000] [-value 4096] [-only fill,update | -all] [-tls] [-runs 3] [-program etcd|raftkv] [-json]"
 *
 * With -runs, each run has new clusters, and each figure is the median.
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
import { mkdir, mkdtemp, rm, symlink } from "node:fs/promises";
import { availableParallelism, cpus, tmpdir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import { EXECUTABLE, realEtcd, TOOLS } from "../harness/programs.ts";
import { goalLine, scaleTable, type GoalResult, type StepResult } from "./scale-table.ts";

const PROGRAMS = ["raftkv", "etcd"] as const;
const MACHINE = { CPU: cpus()[0]?.model ?? "unknown", Cores: availableParallelism() };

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
const results: StepResult[] = [];
const goals: GoalResult[] = [];
let isComplete = true;
for (let run = 0; run < runs && isComplete; run++) isComplete = await measure();
if (!isJson) {
  process.stdout.write(`\nCPU: ${MACHINE.CPU}. Cores: ${MACHINE.Cores}.\n\n`);
  if (results.length > 0) process.stdout.write(`${scaleTable(programs, results)}\n`);
  for (const goal of goals) process.stdout.write(goalLine(goal));
}
if (!isComplete) fail("the steps did not finish");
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

/** Starts scale/ with links named etcd to `executables` as its last arguments. `exited` resolves when its files are removed. */
async function startScale(
  parameters: readonly string[],
  executables: readonly string[],
): Promise<{ readonly output: ReadableStream<Uint8Array>; readonly exited: Promise<number> }> {
  const directory = await mkdtemp(join(tmpdir(), "raftkv-scale-"));
  const memory = await mkdtemp("/dev/shm/raftkv-scale-");
  const links: string[] = [];
  for (const [at, executable] of executables.entries()) {
    const link = join(directory, String(at), "etcd");
    await mkdir(dirname(link));
    await symlink(executable, link);
    links.push(link);
  }
  const child = Bun.spawn([scale, "-memory", memory, ...parameters, ...links], {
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
  const { output, exited } = await startScale(flags, [await etcdServer(), resolve(EXECUTABLE)]);
  for await (const chunk of output) process.stdout.write(chunk);
  return exited;
}

/** Adds one run to `results` and `goals`, and resolves to whether all its steps have finished. */
async function measure(): Promise<boolean> {
  const executables: string[] = [];
  for (const program of programs)
    executables.push(program === "etcd" ? await etcdServer() : resolve(EXECUTABLE));
  const tools = programs.includes("raftkv")
    ? ["-tools", await etcdTools(), "-bun", process.execPath, "-scripts", import.meta.dir]
    : [];
  const { output, exited } = await startScale([...tools, ...flags], executables);
  for await (const line of createInterface({ input: Readable.from(output) })) {
    const result = JSON.parse(line) as StepResult | GoalResult;
    if ("goal" in result) goals.push(result);
    else results.push(result);
    const program = "goal" in result ? "raftkv" : programs[result.Program];
    if (isJson) process.stdout.write(`${JSON.stringify({ ...result, Program: program, ...MACHINE })}\n`);
    else if ("goal" in result) process.stderr.write(`${program} ${result.what}: ${result.measured}\n`);
    else process.stderr.write(`${program} ${result.Step}: ${result.Seconds.toFixed(1)} s ${result.Note}\n`);
  }
  return (await exited) === 0;
}

function fail(message: string): never {
  process.stderr.write(`${message}\n`);
  process.exit(1);
}
