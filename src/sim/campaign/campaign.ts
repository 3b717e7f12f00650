/** `raftkv simulate --seeds N`: runs many seeds in worker processes, and explains the first violation. */
import { settingsFromSeed } from "../settings.ts";
import { describeFailure, asFailedRun, failureJson, findSmallerRun } from "./failure.ts";
import { recordRun } from "./recorded-run.ts";
import { multiSeedReportAsJson, describeMultiSeedRun, type SimulationReport } from "./report.ts";
import { MultiSeedRunTally, type SeedReport } from "./tally.ts";
import { runSeeds } from "./workers.ts";
import { pluralize } from "../../base/format.ts";

export interface MultiSeedRunOptions {
  readonly firstSeed: number;
  readonly seedCount: number;
  /** The number of worker processes. */
  readonly workerCount: number;
  /** Whether to run every seed twice. Both runs must be identical. */
  readonly runsEachSeedTwice: boolean;
}

/**
 * Runs the seeds and reports the results. If `signal` is aborted, the report covers the seeds finished so far. Rejects
 * with RaftKvError if a worker crashes.
 */
export async function simulateSeedsAndReport(
  options: MultiSeedRunOptions,
  signal: AbortSignal,
): Promise<SimulationReport> {
  const { firstSeed, seedCount, runsEachSeedTwice } = options;
  const tally = new MultiSeedRunTally();
  const progress = new MultiSeedRunProgress(seedCount);
  try {
    const onReport = (report: SeedReport): void => {
      tally.add(report);
      progress.add(report);
    };
    const jobs = Math.min(options.workerCount, seedCount);
    await runSeeds(seedRange(firstSeed, seedCount), {
      workerCount: jobs,
      runsEachSeedTwice,
      onReport,
      signal,
    });
    const summary = {
      tally,
      firstSeed,
      requestedSeedCount: seedCount,
      elapsedSeconds: progress.elapsedSeconds,
    };
    const [first] = tally.seedReportsWithViolations;
    if (first !== undefined) progress.print(`seed ${first.seed}: looking for a smaller run that also fails`);
    const explained = first === undefined ? null : await explainViolation(first, signal);
    const lines = [...describeMultiSeedRun(summary), ...(explained === null ? [] : ["", ...explained.lines])];
    const json = { ...multiSeedReportAsJson(summary), firstViolation: explained?.json ?? null };
    return { passed: tally.passed, text: lines.join("\n"), json };
  } finally {
    progress.end();
  }
}

function* seedRange(from: number, count: number): Generator<number> {
  for (let seed = from; seed < from + count; seed += 1) yield seed;
}

async function explainViolation(
  { seed, violation }: SeedReport,
  signal: AbortSignal,
): Promise<{ readonly lines: readonly string[]; readonly json: object }> {
  const failure = asFailedRun(recordRun(seed, settingsFromSeed(seed)));
  if (failure === null) {
    const line = `seed ${seed} violated "${violation?.property ?? ""}", but not in a second run. Something outside the simulation affects it.`;
    return { lines: [line], json: { seed, repeated: false } };
  }
  const smaller = await findSmallerRun(failure, signal);
  return { lines: describeFailure(failure, smaller), json: failureJson(failure, smaller) };
}

const TERMINAL_REFRESH_INTERVAL_MS = 200;
const PROGRESS_LOG_INTERVAL_MS = 10_000;
/** The progress output names at most this many violations, and counts the rest. */
const MAX_REPORTED_VIOLATIONS = 10;
const ERASE_LINE = "\r\u001B[K";

/** Shows the progress on stderr: one line that is updated on a terminal, otherwise a new line every 10 s. */
class MultiSeedRunProgress {
  readonly #totalSeedCount: number;
  readonly #isStderrTty = process.stderr.isTTY;
  readonly #startedAtMs = performance.now();
  readonly #refreshTimer: ReturnType<typeof setInterval>;
  #finishedSeedCount = 0;
  #violationCount = 0;

  /** `seeds` is the number of seeds in the campaign. */
  constructor(seeds: number) {
    this.#totalSeedCount = seeds;
    this.#refreshTimer = setInterval(
      () => this.#printProgress(),
      this.#isStderrTty ? TERMINAL_REFRESH_INTERVAL_MS : PROGRESS_LOG_INTERVAL_MS,
    );
  }

  get elapsedSeconds(): number {
    return (performance.now() - this.#startedAtMs) / 1000;
  }

  add({ seed, violation }: SeedReport): void {
    this.#finishedSeedCount += 1;
    if (violation === null) return;
    this.#violationCount += 1;
    if (this.#violationCount <= MAX_REPORTED_VIOLATIONS)
      this.print(`seed ${seed} violates ${violation.property}`);
  }

  /** Prints a line that the progress line does not overwrite. */
  print(line: string): void {
    process.stderr.write(`${this.#isStderrTty ? ERASE_LINE : ""}${line}\n`);
  }

  /** Erases the progress line. */
  end(): void {
    clearInterval(this.#refreshTimer);
    if (this.#isStderrTty) process.stderr.write(ERASE_LINE);
  }

  #printProgress(): void {
    const speed = (this.#finishedSeedCount / this.elapsedSeconds).toFixed(1);
    const violations = pluralize(this.#violationCount, "violation");
    const line = `${this.#finishedSeedCount} of ${this.#totalSeedCount} seeds, ${speed} per second, ${violations}`;
    process.stderr.write(this.#isStderrTty ? `${ERASE_LINE}${line}` : `${line}\n`);
  }
}
