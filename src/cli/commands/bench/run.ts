import { createHistogram, type RecordableHistogram } from "node:perf_hooks";
import { RaftKvError } from "../../../base/errors.ts";
import { encodeWrite } from "../../../engine/kv/commands/write-codec.ts";
import type { BenchReply, BenchTarget } from "./target.ts";
import { BenchWorkload, type BenchmarkOperation, type WorkloadOptions } from "./workload.ts";

export interface BenchOptions extends WorkloadOptions {
  /** The number of concurrent clients, each with one call in flight. */
  readonly clients: number;
  /**
   * The target number of calls per second. Call k is scheduled k / rate seconds after the start. Its latency counts
   * from that time, even if all clients were busy.
   *
   * If null, each client sends its next call when the previous one ends. A slow cluster then gets fewer calls, so the
   * latencies omit queueing time (coordinated omission).
   */
  readonly ratePerSecond: number | null;
  /** How long the load runs before the measurement starts, so that the servers' JIT compilers can warm up. */
  readonly warmUpMs: number;
  readonly durationMs: number;
}

export interface BenchResult {
  /** The duration of the measurement, which an interruption shortens. */
  readonly seconds: number;
  /** The number of calls that succeeded during the measurement. */
  readonly answered: number;
  /** Latencies, in microseconds, of the successful calls that were scheduled to start during the measurement. */
  readonly putLatenciesUs: RecordableHistogram;
  readonly getLatenciesUs: RecordableHistogram;
  /** The failures among the calls that were scheduled to start during the measurement, by error code. */
  readonly errors: ReadonlyMap<string, ErrorCount>;
  /** The number of elections during the benchmark, measured by the growth of the term; null if no server answers at the end. */
  readonly elections: number | null;
  /** CPU time of this process, as a share of one core. */
  readonly cpuShare: number;
}

export interface ErrorCount {
  readonly count: number;
  /** The message of the first error with this code. */
  readonly example: string;
}

/** Without a target rate, a client pauses this long after a failure, so that it does not send failing calls in a tight loop. */
const PAUSE_AFTER_FAILURE_MS = 10;

const MAX_KEYS_PER_PRELOAD_BATCH = 1000;
const MAX_BYTES_PER_PRELOAD_BATCH = 512 * 1024;

/**
 * Puts load on the cluster, and measures throughput and latency. `onProgress` periodically receives a status line. If
 * `signal` aborts, the run ends early and resolves to the results so far. Rejects with RaftKvError if the cluster is
 * unreachable at the start.
 */
export async function runBench(
  target: BenchTarget,
  options: BenchOptions,
  signal: AbortSignal,
  onProgress: (text: string) => void,
): Promise<BenchResult> {
  const term = await target.fetchHighestTerm();
  const workload = new BenchWorkload(options);
  if (options.reads > 0) await preloadKeys(target, options, workload, signal, onProgress);
  const load = new LoadGenerator(target, options, workload);
  const reporting = setInterval(() => onProgress(load.progressText), 200);
  const cpuBefore = process.cpuUsage();
  const startMs = performance.now();
  await load.run(signal);
  clearInterval(reporting);
  const { user, system } = process.cpuUsage(cpuBefore);
  const cpuShare = (user + system) / 1000 / (performance.now() - startMs);
  const lastTerm = await target.fetchHighestTerm().catch(() => null);
  return { ...load.result(), cpuShare, elections: lastTerm === null ? null : lastTerm - term };
}

/** Writes every key once, so that no get looks for a missing one. */
async function preloadKeys(
  target: BenchTarget,
  { keys, valueBytes }: BenchOptions,
  workload: BenchWorkload,
  signal: AbortSignal,
  onProgress: (text: string) => void,
): Promise<void> {
  const length = Math.max(
    1,
    Math.min(MAX_KEYS_PER_PRELOAD_BATCH, Math.floor(MAX_BYTES_PER_PRELOAD_BATCH / (valueBytes + 1))),
  );
  for (let first = 0; first < keys && !signal.aborted; first += length) {
    const count = Math.min(length, keys - first);
    const writes = Array.from({ length: count }, (_, at) =>
      encodeWrite({ key: workload.keyAt(first + at), value: workload.randomValue() }),
    );
    const { code, error } = await target.putMany(writes);
    if (code !== "OK") throw new RaftKvError("unavailable", `cannot write the keys to be read: ${error}`);
    onProgress(`${first + count} of ${keys} keys written`);
  }
}

class LoadGenerator {
  readonly #target: BenchTarget;
  readonly #options: BenchOptions;
  readonly #workload: BenchWorkload;
  readonly #startMs = performance.now();
  readonly #measurementStartsAtMs: number;
  #measurementEndsAtMs: number;
  #sentCallCount = 0;
  #succeededCallCount = 0;
  readonly #latencies = { put: createHistogram(), get: createHistogram() };
  readonly #errorCountsByCode = new Map<string, ErrorCount>();

  constructor(target: BenchTarget, options: BenchOptions, workload: BenchWorkload) {
    this.#target = target;
    this.#options = options;
    this.#workload = workload;
    this.#measurementStartsAtMs = this.#startMs + options.warmUpMs;
    this.#measurementEndsAtMs = this.#measurementStartsAtMs + options.durationMs;
  }

  get progressText(): string {
    const seconds = ((performance.now() - this.#measurementStartsAtMs) / 1000).toFixed(0);
    return performance.now() < this.#measurementStartsAtMs
      ? "warming up"
      : `${seconds} s, ${this.#succeededCallCount} calls answered`;
  }

  /** Resolves when every call has ended, or at once when the signal is aborted. */
  async run(signal: AbortSignal): Promise<void> {
    const interrupted = Promise.withResolvers<void>();
    signal.addEventListener("abort", () => interrupted.resolve());
    if (signal.aborted) interrupted.resolve();
    const clients = Array.from({ length: this.#options.clients }, () => this.#runClient());
    await Promise.race([Promise.all(clients), interrupted.promise]);
    this.#measurementEndsAtMs = Math.min(this.#measurementEndsAtMs, performance.now());
  }

  result(): Omit<BenchResult, "cpuShare" | "elections"> {
    const seconds = Math.max(0, this.#measurementEndsAtMs - this.#measurementStartsAtMs) / 1000;
    return {
      seconds,
      answered: this.#succeededCallCount,
      putLatenciesUs: this.#latencies.put,
      getLatenciesUs: this.#latencies.get,
      errors: this.#errorCountsByCode,
    };
  }

  async #runClient(): Promise<void> {
    const { ratePerSecond } = this.#options;
    for (;;) {
      const nowMs = performance.now();
      const dueMs =
        ratePerSecond === null ? nowMs : this.#startMs + (this.#sentCallCount / ratePerSecond) * 1000;
      if (dueMs >= this.#measurementEndsAtMs) return;
      const isMeasured = dueMs >= this.#measurementStartsAtMs;
      this.#sentCallCount += 1;
      // Timers have a resolution of 1 ms. Round the delay down, so that the call is sent slightly early rather than
      // late.
      if (dueMs - nowMs > 1) await Bun.sleep(Math.floor(dueMs - nowMs));
      const operation = this.#workload.nextOperation();
      const fromMs = Math.min(dueMs, performance.now());
      const result = await this.#target.call(operation);
      this.#recordReply(operation, result, fromMs, isMeasured);
      if (result.code !== "OK" && ratePerSecond === null) await Bun.sleep(PAUSE_AFTER_FAILURE_MS);
    }
  }

  #recordReply(
    { kind }: BenchmarkOperation,
    { code, error }: BenchReply,
    fromMs: number,
    isMeasured: boolean,
  ): void {
    const nowMs = performance.now();
    const counts = nowMs >= this.#measurementStartsAtMs && nowMs < this.#measurementEndsAtMs;
    if (code === "OK" && counts) this.#succeededCallCount += 1;
    if (!isMeasured) return;
    if (code === "OK") {
      const us = Math.max(1, Math.round((nowMs - fromMs) * 1000));
      this.#latencies[kind].record(us);
      return;
    }
    const known = this.#errorCountsByCode.get(code);
    this.#errorCountsByCode.set(code, { count: (known?.count ?? 0) + 1, example: known?.example ?? error });
  }
}
