/** Starts server processes. */
import { closeSync, fstatSync, openSync } from "node:fs";
import { totalmem } from "node:os";
import { cgroupCores, cgroupMemoryBytes } from "../../base/cgroup.ts";
import { describeError, RaftKvError } from "../../base/errors.ts";
import type { Logger } from "../../base/observability/logger.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { processName } from "./process-table.ts";

export interface LauncherOptions {
  /** Runs this program: see selfCommand. */
  readonly command: readonly string[];
  /** Absolute. Must exist. */
  readonly stateDirectory: string;
  readonly logger: Logger;
}

/**
 * Environment variables of a server process, unless they are set already. They are read at startup only.
 *
 * `gcMaxHeapSize`: how much is allocated between two collections. By default it follows the heap, in which the index counts.
 *
 * `smallHeapGrowthFactor` (`heapGrowthMaxIncrease` on machines with more than 16 GB) and `minEdenToOldGenerationRatio`: a full
 * collection is due when the heap has grown by a fifth. By default, most of the memory of a busy server is garbage. With the factor F,
 * the growth is (F - 1) / ratio - F. A small F would also begin one after every minor collection that has many survivors.
 *
 * `largeHeapSize`: a heap below (1 - ratio) times this size needs no full collection.
 *
 * `thresholdForFTLOptimizeAfterWarmUp`: only hot code gets the last compiler, which otherwise takes a fifth of a busy
 * server's CPU time in its first minute.
 *
 * `BUN_GC_TIMER_INTERVAL`: how often Bun starts a collection of its own, in milliseconds. With the default of 1000, that takes a quarter of
 * an idle member's CPU time.
 *
 * `MIMALLOC_PURGE_DELAY`: how many milliseconds freed memory is kept. A busy server needs it again, and a page fault costs more than
 * copying a value does.
 *
 * `MIMALLOC_PURGE_HOLES_MIN_INTERVAL`: how often the allocator returns the free parts of its pages to the system, in
 * milliseconds. With the default of 100, an idle server spends 0.18 % of a core on this instead of 0.05 %.
 */
export const SERVER_ENVIRONMENT: Readonly<Record<string, string>> = {
  BUN_JSC_gcMaxHeapSize: "20971520",
  BUN_JSC_smallHeapGrowthFactor: "11",
  BUN_JSC_heapGrowthMaxIncrease: "10",
  BUN_JSC_heapGrowthSteepnessFactor: "0.0001",
  BUN_JSC_minEdenToOldGenerationRatio: "0.893",
  BUN_JSC_largeHeapSize: "330000000",
  BUN_JSC_thresholdForFTLOptimizeAfterWarmUp: "400000",
  BUN_GC_TIMER_INTERVAL: "30000",
  MIMALLOC_PURGE_DELAY: "3000",
  MIMALLOC_PURGE_HOLES_MIN_INTERVAL: "3000",
};

/** Up to this CPU quota, the threads of the optimising compiler take the time that a server needs for its first election. */
const STARVED_CORES = 0.1;
/** That compiler then waits until a function has run 30 times as often as usual. */
const LATE_OPTIMISING: Readonly<Record<string, string>> = {
  BUN_JSC_thresholdForOptimizeAfterWarmUp: "30000",
  BUN_JSC_thresholdForOptimizeAfterLongWarmUp: "30000",
  BUN_JSC_thresholdForOptimizeSoon: "30000",
};

/**
 * With a whole core, both compilers begin early. The path of a call has hundreds of functions, and is four times as slow until they are
 * optimised. A function notices the end of the start's JIT policy (server/warm-up/) only at its next checkpoint.
 */
const EARLY_OPTIMISING: Readonly<Record<string, string>> = {
  BUN_JSC_thresholdForJITAfterWarmUp: "150",
  BUN_JSC_thresholdForOptimizeAfterWarmUp: "150",
  BUN_JSC_maximumExecutionCountsBetweenCheckpointsForBaseline: "60",
};

/** With less, the index may need the memory. */
const AMPLE_MEMORY_BYTES = 2 * 1024 ** 3;
/**
 * A full collection stops a member for about 50 ms. While the heap is small, the log in memory causes one every few seconds, and these decide
 * the 99th percentile. So a member with memory to spare has none below a heap of 128 MB, and fewer minor ones, of which no timer adds more.
 */
const RARE_COLLECTIONS: Readonly<Record<string, string>> = {
  BUN_JSC_largeHeapSize: "1200000000",
  BUN_JSC_gcMaxHeapSize: "41943040",
  BUN_JSC_percentCPUPerMBForEdenTimer: "0.00001",
};

const SCARCE_MEMORY_BYTES = 512 * 1024 ** 2;
/** With less memory than that, the garbage of many large answers would reach the limit before it is returned to the system. */
const EARLY_FREEING: Readonly<Record<string, string>> = {
  BUN_JSC_gcMaxHeapSize: "8388608",
  MIMALLOC_PURGE_DELAY: "10",
  MIMALLOC_PURGE_HOLES_MIN_INTERVAL: "100",
};

/** Returns the environment variables of a server with a CPU quota of so many cores, and so much memory. */
export function serverEnvironment(
  cores: number = cgroupCores(),
  memoryBytes: number = Math.min(totalmem(), cgroupMemoryBytes()),
): Readonly<Record<string, string>> {
  return {
    ...SERVER_ENVIRONMENT,
    ...(cores >= 1 && EARLY_OPTIMISING),
    ...(cores <= STARVED_CORES && LATE_OPTIMISING),
    ...(memoryBytes < SCARCE_MEMORY_BYTES && EARLY_FREEING),
    ...(memoryBytes >= AMPLE_MEMORY_BYTES && RARE_COLLECTIONS),
  };
}

/** How much of the end of a log to search for an error, and how much of the error to quote. */
const MAX_TAIL_BYTES = 16_384;
const MAX_QUOTE_CHARACTERS = 1200;

/** A server process that this process has started. */
export class LaunchedServer {
  readonly id: MemberId;
  readonly #child: Bun.Subprocess;
  readonly #logPath: string;
  /** The size of the log before the start. */
  readonly #logStartBytes: number;

  constructor(id: MemberId, child: Bun.Subprocess, logPath: string, logStartBytes: number) {
    this.id = id;
    this.#child = child;
    this.#logPath = logPath;
    this.#logStartBytes = logStartBytes;
  }

  get pid(): number {
    return this.#child.pid;
  }

  get hasEnded(): boolean {
    return this.#child.exitCode !== null || this.#child.signalCode !== null;
  }

  /** Rejects with RaftKvError "failedPrecondition" if the process has ended. The message quotes its last error. */
  async checkRunning(): Promise<void> {
    if (!this.hasEnded) return;
    const { exitCode, signalCode } = this.#child;
    const how = signalCode === null ? `ended with code ${exitCode}` : `was ended by ${signalCode}`;
    const reason = (await this.#lastError()) ?? `see ${this.#logPath}`;
    throw new RaftKvError("failedPrecondition", `server ${this.id} ${how}: ${reason}`);
  }

  /** Log entries are JSON. The error that ends a process is the last line that is not. */
  async #lastError(): Promise<string | null> {
    const log = Bun.file(this.#logPath);
    const start = Math.max(this.#logStartBytes, log.size - MAX_TAIL_BYTES);
    const text = await log
      .slice(start)
      .text()
      .catch(() => "");
    const error = text.split("\n").findLast((line) => line.trim() !== "" && !line.startsWith("{"));
    return error?.replace(/^raftkv: /, "").slice(0, MAX_QUOTE_CHARACTERS) ?? null;
  }
}

export function serverLogPath(stateDirectory: string, id: MemberId): string {
  return `${stateDirectory}/server_${id}.log`;
}

/**
 * Starts the process of server `id`. It does not serve yet when this returns. `creation` are the arguments that let a
 * server without files create them; empty: it continues with those that it has. Throws RaftKvError "io" if the process
 * cannot be started.
 */
export function launchServer(
  { command, stateDirectory, logger }: LauncherOptions,
  id: MemberId,
  creation: readonly string[],
): LaunchedServer {
  const name = processName(id);
  const identity = ["--mode", "server", "--id", String(id), "--state-dir", stateDirectory];
  const logPath = serverLogPath(stateDirectory, id);
  const { BUN_BE_BUN: _, ...environment } = process.env;
  let log: number | null = null;
  try {
    log = openSync(logPath, "a");
    const logStartBytes = fstatSync(log).size;
    const child = Bun.spawn([...command, ...identity, ...creation], {
      argv0: name,
      env: { ...serverEnvironment(), ...environment },
      // Ctrl-C in a terminal signals the frontend only, which then stops its servers in order.
      detached: true,
      stdin: "ignore",
      stdout: log,
      stderr: log,
    });
    child.unref();
    logger.info("server started", { id, pid: child.pid, creation });
    void logEnd(child, id, logger);
    return new LaunchedServer(id, child, logPath, logStartBytes);
  } catch (error) {
    const what = `cannot start ${name} with its log in ${logPath}: ${describeError(error)}`;
    throw new RaftKvError("io", what, { cause: error });
  } finally {
    if (log !== null) closeSync(log);
  }
}

async function logEnd(child: Bun.Subprocess, id: MemberId, logger: Logger): Promise<void> {
  await child.exited;
  const { pid, exitCode, signalCode: signal } = child;
  logger.info("server ended", { id, pid, exitCode, signal });
}
