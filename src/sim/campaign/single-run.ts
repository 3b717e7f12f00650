/** `raftkv simulate --seed N`: runs one seed and reports on it in detail. */
import { describeSettings } from "../settings-text.ts";
import type { SimulationSettings } from "../settings.ts";
import { simulate } from "../simulation.ts";
import { describeFailure, asFailedRun, failureJson, findSmallerRun } from "./failure.ts";
import { recordRun, type RecordedRun } from "./recorded-run.ts";
import type { SimulationReport } from "./report.ts";
import { seedReport } from "./tally.ts";

export interface SingleRunOptions {
  readonly seed: number;
  readonly settings: SimulationSettings;
  /** Whether to report every event. */
  readonly trace: boolean;
  /** Whether to run the seed twice. Both runs must be identical. */
  readonly runsSeedTwice: boolean;
  /** Whether to look for a smaller run if this one fails. */
  readonly minimise: boolean;
}

export async function runSingleSeed(
  { seed, settings, trace, runsSeedTwice, minimise }: SingleRunOptions,
  signal: AbortSignal,
): Promise<SimulationReport> {
  const run = recordRun(seed, settings, trace);
  const { result } = run;
  const second = runsSeedTwice ? simulate({ seed, settings }) : null;
  const failure = asFailedRun(run);
  const smaller = failure !== null && minimise ? await findSmallerRun(failure, signal) : null;
  const verdict = failure === null ? ["Every property held."] : describeFailure(failure, smaller);
  const lines = [
    ...run.trace,
    ...(run.trace.length === 0 ? [] : [""]),
    ...describeRun(run),
    "",
    ...verdict,
    ...(second === null ? [] : ["", describeSecondRun(result.hash, second.hash)]),
  ];
  const json = {
    ...seedReport(result, second),
    settings,
    violation: failure === null ? null : failureJson(failure, smaller),
    ...(trace ? { trace: run.trace } : {}),
  };
  const isRepeatable = second === null || second.hash === result.hash;
  return { passed: failure === null && isRepeatable, text: lines.join("\n"), json };
}

function describeSecondRun(hash: string, secondHash: string): string {
  if (secondHash === hash) return "A second run was identical.";
  return `A SECOND RUN DIFFERED: its hash is ${secondHash}. Something outside the simulation affects it.`;
}

function describeRun({ result, phases }: RecordedRun): readonly string[] {
  const { seed, settings, events, virtualUs, elections, operations, enabledFaultKinds, faultCounter, hash } =
    result;
  const { done, unknown, failed } = operations;
  const injected = enabledFaultKinds.map((kind) => `${kind} ${faultCounter.countOf(kind)}`).join(", ");
  return [
    `seed ${seed}`,
    ...describeSettings(settings).map((line) => `  ${line}`),
    "",
    "phases",
    ...phases.map(
      ({ startedAtUs, description }) => `  from ${formatMicrosecondsAsSeconds(startedAtUs)}  ${description}`,
    ),
    `  end  ${formatMicrosecondsAsSeconds(virtualUs)}`,
    "",
    `${events} events, ${elections} elections; operations: ${done} done, ${unknown} unknown, ${failed} failed`,
    `faults: ${injected === "" ? "none" : injected}`,
    `hash: ${hash}`,
  ];
}

function formatMicrosecondsAsSeconds(us: number): string {
  return `${(us / 1_000_000).toFixed(3).padStart(7)} s`;
}
