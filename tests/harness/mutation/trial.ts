/** Runs tests or seeds in a process with limits: a mutant may loop, wait or allocate for ever. Needs Linux. */
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TestKind } from "./areas.ts";

const POLL_MS = 100;
/** A longer time between two polls means that this process was suspended. */
const MAX_POLL_MS = 2000;
/** 2 GiB in pages of 4 KiB. */
const MAX_PAGES = 2 ** 19;
/** The shortest timeouts of the product and of its tests. A test that fails sooner has not run into one. */
const MIN_TIMEOUT_MS = 500;
/** These save CPU time, as in the workers of `raftkv simulate`. Freed memory is not kept here, because MAX_PAGES would count it. */
const SEED_TUNING = { MIMALLOC_ALLOW_THP: "1", BUN_JSC_largeHeapSize: `${2 ** 26}` };
const TEST_TUNING = { BUN_JSC_thresholdForOptimizeAfterWarmUp: "10000", BUN_JSC_useFTLJIT: "0" };
const PRELOAD = ["--no-orphans", "--preload", "./tests/harness/mutation/loader.ts"];
/** A test that is killed would leave its tmpfs mounted. The same tests run on a disk in memory. */
const ALL_TESTS = "^(?!.*a small tmpfs)";
const TEST_FLAGS = ["--bail", "--pass-with-no-tests"];

export type JudgeKind = TestKind | "seeds";

interface Limits {
  /** CPU time in ticks of 10 ms, after which a single test or seed counts as an endless loop. */
  readonly maxTicks: number;
  /** A process that sleeps this long waits for a promise that never settles. One that waits for a core does not sleep. */
  readonly maxSleepMs: number;
}

const LIMITS: Readonly<Record<JudgeKind, Limits>> = {
  "quick tests": { maxTicks: 600, maxSleepMs: 5000 },
  "slow tests": { maxTicks: 18_000, maxSleepMs: 60_000 },
  seeds: { maxTicks: 3000, maxSleepMs: 5000 },
};

/** Test files, or seeds. */
export type Judges = readonly (string | number)[];

export interface Trial {
  /** The first test file or seed that failed, or the limit that was exceeded; null: all passed. */
  readonly failure: string | null;
  readonly cpuSeconds: number;
  /** What has failed, if a busy machine may be the cause. `tests` is a pattern of names. */
  readonly doubt?: { readonly judges: Judges; readonly tests: string };
}

/** As `trial`, but a failure that may be a timeout counts only if its test then passes without `variables`, and fails with them again. */
export async function confirmedTrial(kind: JudgeKind, judges: Judges, variables: object): Promise<Trial> {
  const first = await trial(kind, judges, variables);
  const { doubt } = first;
  if (doubt === undefined) return first;
  const control = await trial(kind, doubt.judges, {}, doubt.tests);
  const second = await trial(kind, doubt.judges, variables, doubt.tests);
  const cpuSeconds = first.cpuSeconds + control.cpuSeconds + second.cpuSeconds;
  if (control.failure === null && second.failure !== null) return { failure: first.failure, cpuSeconds };
  const rest = await confirmedTrial(
    kind,
    judges.filter((each) => !doubt.judges.includes(each)),
    variables,
  );
  return { failure: rest.failure, cpuSeconds: cpuSeconds + rest.cpuSeconds };
}

/**
 * `variables` are for loader.ts. The time limit counts CPU time, so that a busy machine gives the same verdicts. A trial that
 * fails after it was suspended is repeated, because a timeout may have passed meanwhile.
 */
export async function trial(
  kind: JudgeKind,
  judges: Judges,
  variables: object,
  tests: string = ALL_TESTS,
): Promise<Trial> {
  if (judges.length === 0) return { failure: null, cpuSeconds: 0 };
  const areSeeds = kind === "seeds";
  const { maxTicks, maxSleepMs } = LIMITS[kind];
  const args = areSeeds
    ? [...PRELOAD, "tests/harness/mutation/seeds.ts", ...judges.map(String)]
    : [
        "test",
        ...PRELOAD,
        ...TEST_FLAGS,
        `--test-name-pattern=${tests}`,
        ...judges.map((file) => `./${file}`),
      ];
  const directory = mkdtempSync(join(tmpdir(), "raftkv-mutant-"));
  const env = {
    TMPDIR: directory,
    TEST_TIMEOUT_MS: "3600000",
    PATH: Bun.env["PATH"],
    RAFTKV_COMPILER: Bun.env["RAFTKV_COMPILER"],
    ...(areSeeds ? SEED_TUNING : TEST_TUNING),
    ...(kind === "slow tests" && { RAFTKV_LONG_TESTS: "1" }),
    ...variables,
  };
  const child = Bun.spawn([process.execPath, ...args], { env, stdout: "ignore", stderr: "pipe" });
  let limit: string | null = null;
  let [sleptMs, ticks, ticksAtOutput, output] = [0, 0, 0, ""];
  let [polledMs, wasSuspended] = [Date.now(), false];
  const isLate = (): boolean => Date.now() - polledMs > MAX_POLL_MS;
  const watching = setInterval(() => {
    if (child.exitCode !== null || child.signalCode !== null) return;
    // See proc_pid_stat(5).
    const fields = readFileSync(`/proc/${child.pid}/stat`, "utf8").split(" ");
    wasSuspended ||= fields[2] === "T" || isLate();
    polledMs = Date.now();
    sleptMs = fields[2] === "S" ? sleptMs + POLL_MS : 0;
    if (sleptMs > maxSleepMs) limit = "hangs";
    ticks = Number(fields[13]) + Number(fields[14]);
    if (ticks - ticksAtOutput > maxTicks) limit = "time limit";
    if (Number(fields[23]) > MAX_PAGES) limit = "memory limit";
    if (limit !== null) child.kill("SIGKILL");
  }, POLL_MS);
  // Each test and each seed prints a line when it ends.
  for await (const chunk of child.stderr) {
    output += Buffer.from(chunk).toString();
    [sleptMs, ticksAtOutput] = [0, ticks];
  }
  const exitCode = await child.exited;
  clearInterval(watching);
  rmSync(directory, { recursive: true, force: true });
  if (child.signalCode === "SIGINT" || child.signalCode === "SIGTERM") throw new Error("interrupted");
  if (exitCode !== 0 && (wasSuspended || isLate())) return trial(kind, judges, variables, tests);
  const cpuSeconds = Number(child.resourceUsage()?.cpuTime.total) / 1e6;
  if (exitCode === 0) return { failure: null, cpuSeconds };
  const judge = output.match(/^\S+\.test\.ts(?=:$)|(?<=^\(fail\) )seed \d+: .*/gm)?.at(-1);
  const failed = { failure: limit ?? judge ?? "crashes", cpuSeconds };
  const [, name, ms] = /^\(fail\) (?:.* > )?(.*) \[([\d.]+)ms\]$/m.exec(output) ?? [];
  // A slow test waits for other processes, so any of its failures may come from a busy machine.
  if (kind !== "slow tests" && Number(ms ?? 0) < MIN_TIMEOUT_MS) return failed;
  const file = judges.find((each) => each === judge);
  const isNamed = file !== undefined && name !== undefined && name !== "(unnamed)";
  return { ...failed, doubt: isNamed ? { judges: [file], tests: RegExp.escape(name) } : { judges, tests } };
}
