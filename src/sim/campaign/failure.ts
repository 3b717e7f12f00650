/** Builds the report of a violation: the violated property, the last events, a smaller failing run, and the replay command. */
import type { Violation } from "../checks/violation.ts";
import { settingsDifference, describeSettings } from "../settings-text.ts";
import { settingsFromSeed, type SimulationSettings } from "../settings.ts";
import { simulate } from "../simulation.ts";
import { minimiseFailingRun } from "./minimiser.ts";
import { recordRun, commandLineForReplay, type RecordedRun } from "./recorded-run.ts";

/** The most events that the search for a smaller failing run may simulate in total. They take about half a minute. */
const MINIMISER_EVENT_BUDGET = 6_000_000;

/** A run that violates a property. */
export interface FailedRun {
  readonly run: RecordedRun;
  readonly violation: Violation;
}

export interface MinimisedFailure extends FailedRun {
  /** How many simulations it took to find this smaller run. */
  readonly shrinkAttemptCount: number;
}

/** Returns null if the run violates no property. */
export function asFailedRun(run: RecordedRun): FailedRun | null {
  const { violation } = run.result;
  return violation === null ? null : { run, violation };
}

/** Searches for a smaller run with the same violation. Resolves to null if there is none, or if the search was aborted. */
export async function findSmallerRun(
  { run, violation }: FailedRun,
  signal: AbortSignal,
): Promise<MinimisedFailure | null> {
  const { seed, settings, events } = run.result;
  let searchedEvents = 0;
  const attempt = async (candidateSeed: number, candidate: SimulationSettings) => {
    // Yield to the event loop, so that signal handlers can run.
    await Bun.sleep(0);
    if (signal.aborted || searchedEvents > MINIMISER_EVENT_BUDGET) return null;
    const result = simulate({ seed: candidateSeed, settings: candidate });
    searchedEvents += result.events;
    return result.events <= events ? (result.violation?.property ?? null) : null;
  };
  const found = await minimiseFailingRun({ seed, settings, violatedProperty: violation.property }, attempt);
  if (signal.aborted || found.settings === settings) return null;
  const smaller = asFailedRun(recordRun(found.seed, found.settings));
  return smaller === null ? null : { ...smaller, shrinkAttemptCount: found.shrinkAttemptCount };
}

/** Returns a human-readable report of the failure. */
export function describeFailure(failure: FailedRun, smaller: MinimisedFailure | null): readonly string[] {
  const { result } = failure.run;
  if (smaller === null) return [...describeViolation(failure), "", ...describeLastEvents(failure)];
  const { settings, events } = smaller.run.result;
  return [
    ...describeViolation(failure),
    `  ${commandLineForReplay(result)}`,
    "",
    `A smaller run violates the same property after ${events} events instead of ${result.events} (found in ${smaller.shrinkAttemptCount} attempts):`,
    ...describeSettings(settings).map((line) => `  ${line}`),
    "",
    ...describeViolation(smaller),
    "",
    ...describeLastEvents(smaller),
  ];
}

function describeViolation({ run: { result }, violation }: FailedRun): readonly string[] {
  const seconds = (result.virtualUs / 1_000_000).toFixed(3);
  return [
    `seed ${result.seed} violates "${violation.property}" after ${seconds} s:`,
    ...violation.message.split("\n").map((line) => `  ${line}`),
  ];
}

function describeLastEvents({ run }: FailedRun): readonly string[] {
  return [
    "The last events, without heartbeats and other routine messages:",
    ...run.lastEvents.map((line) => `  ${line}`),
    "",
    "To see all events:",
    `  ${commandLineForReplay(run.result)}`,
  ];
}

export function failureJson({ run, violation }: FailedRun, smaller: MinimisedFailure | null): object {
  const { seed, settings, hash, events, virtualUs } = run.result;
  return {
    seed,
    settings: settingsDifference(settings, settingsFromSeed(seed)),
    property: violation.property,
    message: violation.message,
    hash,
    events,
    virtualUs,
    replay: commandLineForReplay(run.result),
    lastEvents: run.lastEvents,
    ...(smaller === null ? {} : { smaller: failureJson(smaller, null) }),
  };
}
