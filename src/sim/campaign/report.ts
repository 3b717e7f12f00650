/** Formats the results of a campaign (a simulation of many seeds) as text and as JSON. */
import type { MultiSeedRunTally } from "./tally.ts";
import { formatCount } from "../../base/format.ts";

/** The result of `raftkv simulate`, in both output formats. */
export interface SimulationReport {
  readonly passed: boolean;
  readonly text: string;
  readonly json: object;
}

export interface MultiSeedRunSummary {
  readonly tally: MultiSeedRunTally;
  readonly firstSeed: number;
  /** How many seeds were asked for. */
  readonly requestedSeedCount: number;
  /** The duration of the campaign, by the wall clock. */
  readonly elapsedSeconds: number;
}

/** The report lists at most this many failing seeds, and counts the rest. */
const MAX_LISTED_SEEDS = 20;
const MAX_LISTED_FAULT_PAIRS = 8;

export function describeMultiSeedRun(summary: MultiSeedRunSummary): readonly string[] {
  const { tally } = summary;
  return [
    describeVerdict(summary),
    "",
    ...describeTotals(summary),
    "",
    `${"FAULT".padEnd(NAME_COLUMN_WIDTH)}${"SEEDS".padStart(10)}${"HAPPENED".padStart(12)}`,
    ...tally.faults.map(
      ({ kind, seeds, injected }) =>
        `${kind.padEnd(NAME_COLUMN_WIDTH)}${formatCount(seeds).padStart(10)}${formatCount(injected).padStart(12)}`,
    ),
    "",
    "These faults happened together in the fewest seeds:",
    ...tally.seedCountsPerFaultPair
      .slice(0, MAX_LISTED_FAULT_PAIRS)
      .map(({ pair, seeds }) => `${formatCount(seeds).padStart(6)}  ${pair}`),
    ...describeMissingFaults(tally),
    ...describeFailures(tally),
  ];
}

const NAME_COLUMN_WIDTH = 18;

function describeVerdict({ tally, firstSeed, requestedSeedCount }: MultiSeedRunSummary): string {
  const range = `seeds ${firstSeed} to ${firstSeed + requestedSeedCount - 1}`;
  const done = tally.seedCount === requestedSeedCount ? range : `interrupted: ${tally.seedCount} of ${range}`;
  return `${done}: ${tally.passed ? "every property held" : "FAILED"}`;
}

function describeTotals({ tally, elapsedSeconds }: MultiSeedRunSummary): readonly string[] {
  const {
    events,
    virtualUs,
    elections,
    doneOperations,
    unknownOutcomeOperations,
    failedOperations,
    replayed,
  } = tally.totals;
  const speed = `${elapsedSeconds.toFixed(1)} s, ${(tally.seedCount / Math.max(elapsedSeconds, 0.001)).toFixed(1)} per second`;
  const repeated = replayed - tally.nondeterministicSeeds.length;
  const rows = [
    ["seeds", `${formatCount(tally.seedCount)} in ${speed}`],
    ["events", formatCount(events)],
    ["simulated time", `${(virtualUs / 3_600_000_000).toFixed(2)} hours`],
    ["elections", formatCount(elections)],
    [
      "operations",
      `${formatCount(doneOperations)} done, ${formatCount(unknownOutcomeOperations)} unknown, ${formatCount(failedOperations)} failed`,
    ],
    ["violations", formatCount(tally.seedReportsWithViolations.length)],
    ...(replayed === 0
      ? []
      : [["second runs", `${formatCount(repeated)} of ${formatCount(replayed)} identical`]]),
    ["hash", tally.combinedTraceHash],
  ];
  return rows.map(([name = "", value = ""]) => `${name.padEnd(NAME_COLUMN_WIDTH)}${value}`);
}

function describeMissingFaults({
  neverInjectedFaults,
  faultsExpectedButNeverInjected,
  seedReportsWithViolations,
}: MultiSeedRunTally): readonly string[] {
  const rare = neverInjectedFaults.filter((kind) => !faultsExpectedButNeverInjected.includes(kind));
  // Mention uninjected faults only if all seeds passed. A violation ends its run early, before many faults could
  // happen.
  const mention = rare.length > 0 && seedReportsWithViolations.length === 0;
  return [
    ...(mention ? ["", `No seed injected ${rare.join(", ")}. That is normal for so few seeds.`] : []),
    ...faultsExpectedButNeverInjected.flatMap((kind) => [
      "",
      `FAILED: ${kind} was enabled in many seeds and never happened`,
    ]),
  ];
}

function describeFailures({
  seedReportsWithViolations,
  nondeterministicSeeds,
}: MultiSeedRunTally): readonly string[] {
  return [
    ...formatList(
      "FAILED: the second run of these seeds differed from the first",
      nondeterministicSeeds.map(({ seed, hash, replayHash }) => `seed ${seed}: ${hash}, then ${replayHash}`),
    ),
    ...formatList(
      "FAILED: these seeds violated a property",
      seedReportsWithViolations.map(({ seed, violation }) => `seed ${seed}: ${violation?.property ?? ""}`),
    ),
  ];
}

function formatList(heading: string, lines: readonly string[]): readonly string[] {
  if (lines.length === 0) return [];
  const more = lines.length > MAX_LISTED_SEEDS ? [`  and ${lines.length - MAX_LISTED_SEEDS} more`] : [];
  return ["", heading, ...lines.slice(0, MAX_LISTED_SEEDS).map((line) => `  ${line}`), ...more];
}

/**
 * Returns the report for JSON output. All fields except `seconds` and `seedsPerSecond` are deterministic for the same
 * seeds and build.
 */
export function multiSeedReportAsJson({
  tally,
  firstSeed,
  requestedSeedCount,
  elapsedSeconds,
}: MultiSeedRunSummary): object {
  const {
    totals,
    combinedTraceHash,
    faults,
    seedCountsPerFaultPair,
    neverInjectedFaults,
    faultsExpectedButNeverInjected,
    seedReportsWithViolations,
    nondeterministicSeeds,
    passed,
  } = tally;
  const { doneOperations, unknownOutcomeOperations, failedOperations, ...others } = totals;
  return {
    passed,
    from: firstSeed,
    seeds: tally.seedCount,
    interrupted: tally.seedCount < requestedSeedCount,
    ...others,
    operations: { done: doneOperations, unknown: unknownOutcomeOperations, failed: failedOperations },
    faults,
    pairs: seedCountsPerFaultPair,
    neverInjected: neverInjectedFaults,
    missingFaults: faultsExpectedButNeverInjected,
    violations: seedReportsWithViolations.map(({ seed, violation }) => ({
      seed,
      property: violation?.property,
      message: violation?.message,
    })),
    unrepeatable: nondeterministicSeeds.map(({ seed }) => seed),
    hash: combinedTraceHash,
    seconds: elapsedSeconds,
    seedsPerSecond: tally.seedCount / elapsedSeconds,
  };
}
