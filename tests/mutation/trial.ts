/** Runs tests or seeds in a process with limits: a mutant may loop, wait or allocate for ever. Needs Linux. */
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

const POLL_MS = 100;
/** A process that sleeps this long waits for a promise that never settles. One that waits for a core does not sleep. */
const MAX_SLEEP_MS = 5000;
/** A longer time between two polls means that this process was suspended. */
const MAX_POLL_MS = 2000;
/** 2 GiB in pages of 4 KiB. */
const MAX_PAGES = 2 ** 19;
/** CPU time in ticks of 10 ms, after which a single test or seed counts as an endless loop. */
const MAX_TEST_TICKS = 400;
const MAX_SEED_TICKS = 1500;
/** These save CPU time, as in the workers of `raftkv simulate` and in `make test`. */
const SEED_TUNING = {
  MIMALLOC_ALLOW_THP: "1",
  MIMALLOC_PURGE_DELAY: "-1",
  BUN_JSC_largeHeapSize: `${2 ** 26}`,
};
const TEST_TUNING = { BUN_JSC_thresholdForOptimizeAfterWarmUp: "10000", BUN_JSC_useFTLJIT: "0" };
const PRELOAD = ["--no-orphans", "--preload", "./tests/mutation/loader.ts"];
/** A test that is killed would leave its tmpfs mounted. The same tests run on a disk in memory. */
const TEST_FLAGS = ["--bail", "--timeout=3600000", "--test-name-pattern=^(?!.*a small tmpfs)"];

/** Test files, or seeds. */
export type Judges = readonly (string | number)[];

export interface Trial {
  /** The first test file or seed that failed, or the limit that was exceeded; null: all passed. */
  readonly failure: string | null;
  readonly cpuSeconds: number;
}

/**
 * `variables` are for loader.ts. The time limit counts CPU time, so that a busy machine gives the same verdicts. A trial that
 * fails after it was suspended is repeated, because a timeout may have passed meanwhile.
 */
export async function trial(judges: Judges, variables: object): Promise<Trial> {
  if (judges.length === 0) return { failure: null, cpuSeconds: 0 };
  const areSeeds = typeof judges[0] === "number";
  const args = areSeeds
    ? [...PRELOAD, "tests/mutation/seeds.ts", ...judges.map(String)]
    : ["test", ...PRELOAD, ...TEST_FLAGS, ...judges.map((file) => `./${file}`)];
  const directory = mkdtempSync(join(tmpdir(), "raftkv-mutant-"));
  const env = {
    TMPDIR: directory,
    PATH: Bun.env["PATH"],
    ...(areSeeds ? SEED_TUNING : TEST_TUNING),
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
    if (sleptMs > MAX_SLEEP_MS) limit = "hangs";
    ticks = Number(fields[13]) + Number(fields[14]);
    if (ticks - ticksAtOutput > (areSeeds ? MAX_SEED_TICKS : MAX_TEST_TICKS)) limit = "time limit";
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
  if (exitCode !== 0 && (wasSuspended || isLate())) return trial(judges, variables);
  if (/this test timed out/.test(output)) limit = "test timeout";
  const judge = output.match(/^tests\/\S+\.test\.ts(?=:$)|(?<=^\(fail\) )seed \d+: .*/gm)?.at(-1);
  return {
    failure: exitCode === 0 ? null : (limit ?? judge ?? "crashes"),
    cpuSeconds: Number(child.resourceUsage()?.cpuTime.total) / 1e6,
  };
}
