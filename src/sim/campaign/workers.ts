/**
 * The worker processes that simulate many seeds in parallel. They run this same program:
 *
 *   raftkv simulate-worker [--replay]
 *   stdin    "17\n"         run seed 17 after those that were requested before
 *   stdout   "{…}\n"        the report of a seed, in the order of the requests
 *
 * A worker exits when its stdin closes, so killing the parent process also ends the workers.
 */
import { RaftKvError } from "../../base/errors.ts";
import { selfCommand } from "../../base/process/self-command.ts";
import type { SeedReport } from "./tally.ts";

/** The subcommand of a worker. `--help` does not list it. */
export const SIMULATE_WORKER_COMMAND = "simulate-worker";

/** Yields the lines of a stream as they arrive. Text after the last newline is dropped. */
export async function* readStreamLines(stream: ReadableStream<Uint8Array>): AsyncGenerator<string> {
  const decoder = new TextDecoder();
  let rest = "";
  for await (const chunk of stream) {
    const lines = (rest + decoder.decode(chunk, { stream: true })).split("\n");
    rest = lines.pop() ?? "";
    yield* lines;
  }
}

export interface WorkerPoolOptions {
  /** The command that starts a worker's executable. The default is this program. */
  readonly executableCommandLine?: readonly string[];
  /** The number of worker processes, at least 1. */
  readonly workerCount: number;
  /** Whether to run every seed twice. */
  readonly runsEachSeedTwice: boolean;
  /** Called once for each seed, in any order. */
  readonly onReport: (report: SeedReport) => void;
  /** Ends the workers. `onReport` is not called after that. */
  readonly signal: AbortSignal;
}

/** How many seeds are sent to a worker at a time, so that it never waits for its next seed. */
const MAX_INFLIGHT_SEEDS_PER_WORKER = 2;

/**
 * The default environment variables of a worker. Simulations allocate heavily, so workers use huge pages, keep freed
 * memory, and collect garbage less often. That saves 18 % of CPU time, but raises memory use from 230 to 400 MB.
 */
const WORKER_ENVIRONMENT = {
  MIMALLOC_ALLOW_THP: "1",
  MIMALLOC_PURGE_DELAY: "-1",
  BUN_JSC_largeHeapSize: String(64 * 1024 * 1024),
};

/** Runs the seeds in worker processes. Rejects with RaftKvError "internal" when a worker crashes. */
export async function runSeeds(seeds: Iterable<number>, options: WorkerPoolOptions): Promise<void> {
  const queue = seeds[Symbol.iterator]();
  const workers = Array.from({ length: options.workerCount }, () => new SeedWorker(queue, options));
  const kill = (): void => workers.forEach((worker) => worker.kill());
  options.signal.addEventListener("abort", kill, { once: true });
  try {
    if (!options.signal.aborted) await Promise.all(workers.map((worker) => worker.run()));
  } finally {
    options.signal.removeEventListener("abort", kill);
    kill();
    await Promise.all(workers.map((worker) => worker.exited));
  }
}

class SeedWorker {
  readonly #remainingSeeds: Iterator<number>;
  readonly #options: WorkerPoolOptions;
  readonly #process: Bun.Subprocess<"pipe", "pipe", "inherit">;
  /** The seeds that were sent to the worker and are not reported yet. */
  #seedsAwaitingReport: readonly number[] = [];

  constructor(queue: Iterator<number>, options: WorkerPoolOptions) {
    this.#remainingSeeds = queue;
    this.#options = options;
    const { BUN_BE_BUN: _, ...env } = process.env;
    const { executableCommandLine = selfCommand(), runsEachSeedTwice } = options;
    const command = [
      ...executableCommandLine,
      SIMULATE_WORKER_COMMAND,
      ...(runsEachSeedTwice ? ["--replay"] : []),
    ];
    const streams = { stdin: "pipe", stdout: "pipe", stderr: "inherit" } as const;
    // Detach the worker, so that Ctrl-C reaches only this process, which reports partial results and kills the workers.
    this.#process = Bun.spawn(command, {
      ...streams,
      env: { ...WORKER_ENVIRONMENT, ...env },
      detached: true,
    });
  }

  get exited(): Promise<number> {
    return this.#process.exited;
  }

  kill(): void {
    this.#process.kill("SIGKILL");
  }

  /** Resolves when there are no more seeds. */
  async run(): Promise<void> {
    const { signal, onReport } = this.#options;
    for (let i = 0; i < MAX_INFLIGHT_SEEDS_PER_WORKER; i += 1) this.#sendNextSeed();
    for await (const line of readStreamLines(this.#process.stdout)) {
      if (signal.aborted) return;
      const report: SeedReport = JSON.parse(line);
      this.#seedsAwaitingReport = this.#seedsAwaitingReport.filter((seed) => seed !== report.seed);
      onReport(report);
      this.#sendNextSeed();
    }
    const [seed] = this.#seedsAwaitingReport;
    if (seed === undefined || signal.aborted) return;
    await this.exited;
    const { exitCode, signalCode } = this.#process;
    const how = signalCode === null ? `ended with exit code ${exitCode}` : `was killed by ${signalCode}`;
    throw new RaftKvError(
      "internal",
      `the process that simulated seed ${seed} ${how}: try "raftkv simulate --seed ${seed}"`,
    );
  }

  #sendNextSeed(): void {
    const next = this.#remainingSeeds.next();
    if (next.done !== true) {
      this.#seedsAwaitingReport = [...this.#seedsAwaitingReport, next.value];
      void this.#writeToStdin(`${next.value}\n`);
    } else if (this.#seedsAwaitingReport.length === 0) {
      void this.#writeToStdin(null);
    }
  }

  /** Writes to the worker's stdin; null closes it. */
  async #writeToStdin(line: string | null): Promise<void> {
    const { stdin } = this.#process;
    try {
      if (line === null) {
        await stdin.end();
        return;
      }
      stdin.write(line);
      await stdin.flush();
    } catch {
      // The worker has exited. `run` handles that when the worker's stdout closes.
    }
  }
}
