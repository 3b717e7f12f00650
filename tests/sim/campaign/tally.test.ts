import { expect, test } from "bun:test";
import { describeMultiSeedRun } from "../../../src/sim/campaign/report.ts";
import { FAULT_PAIRS_TO_COVER } from "../../../src/sim/faults/fault-kinds.ts";
import { MultiSeedRunTally, type SeedReport } from "../../../src/sim/campaign/tally.ts";

function report(seed: number, changes: Partial<SeedReport> = {}): SeedReport {
  return {
    seed,
    hash: `hash-${seed}`,
    events: seed,
    virtualUs: 10,
    elections: 1,
    operations: { done: 2, unknown: 1, failed: 0 },
    faults: {},
    pairs: [],
    violation: null,
    replayHash: null,
    ...changes,
  };
}

function tallyOf(reports: readonly SeedReport[]): MultiSeedRunTally {
  const tally = new MultiSeedRunTally();
  for (const each of reports) tally.add(each);
  return tally;
}

test("sums, hash and failures do not depend on the order in which runs end", () => {
  const violation = { property: "Log Matching", message: "differ" } as const;
  const reports = [1, 2, 3, 4, 5].map((seed) => report(seed, seed % 2 === 0 ? { violation } : {}));
  const [tally, reversed] = [tallyOf(reports), tallyOf(reports.toReversed())];
  expect(reversed.combinedTraceHash).toBe(tally.combinedTraceHash);
  expect(reversed.totals).toEqual({ ...tally.totals });
  expect(reversed.seedReportsWithViolations.map(({ seed }) => seed)).toEqual([2, 4]);
  expect(tally.totals).toMatchObject({ events: 15, doneOperations: 10, unknownOutcomeOperations: 5 });
  expect(tally.passed).toBe(false);
  expect(tallyOf([...reports.slice(1), report(1, { hash: "another" })]).combinedTraceHash).not.toBe(
    tally.combinedTraceHash,
  );
});

function seedsWith(count: number, faults: SeedReport["faults"]): readonly SeedReport[] {
  return Array.from({ length: count }, (_, seed) => report(seed, { faults }));
}

test("a fault that no seed injected fails the campaign only when 500 seeds had it enabled", () => {
  const short = tallyOf(seedsWith(499, { kill: 0, pause: 1 }));
  expect(short).toMatchObject({
    neverInjectedFaults: ["kill"],
    faultsExpectedButNeverInjected: [],
    passed: true,
  });
  const long = tallyOf(seedsWith(500, { kill: 0, pause: 1 }));
  expect(long).toMatchObject({
    neverInjectedFaults: ["kill"],
    faultsExpectedButNeverInjected: ["kill"],
    passed: false,
  });
  expect(long.faults).toContainEqual({ kind: "pause", seeds: 500, injected: 500 });
});

test("the summary mentions a rare fault that did not happen, and still says that every property held", () => {
  const tally = tallyOf(seedsWith(60, { kill: 3, replacedRemoved: 0 }));
  const lines = describeMultiSeedRun({ tally, firstSeed: 0, requestedSeedCount: 60, elapsedSeconds: 7 });
  expect(lines[0]).toBe("seeds 0 to 59: every property held");
  expect(lines.join("\n")).toContain("No seed injected replacedRemoved. That is normal for so few seeds.");
  expect(lines.join("\n")).not.toContain("FAILED");
});

test("the summary lists the faults that happened together in the fewest seeds", () => {
  const others = FAULT_PAIRS_TO_COVER.filter((pair) => pair !== "stop + kill" && pair !== "kill + diskFull");
  const tally = tallyOf([
    report(1, { pairs: [...others, "stop + kill"] }),
    report(2, { pairs: others }),
    report(3, { pairs: others }),
  ]);
  expect(tally.seedCountsPerFaultPair.slice(0, 3)).toEqual([
    { pair: "kill + diskFull", seeds: 0 },
    { pair: "stop + kill", seeds: 1 },
    { pair: "partition + oneWayPartition", seeds: 3 },
  ]);
  const text = describeMultiSeedRun({ tally, firstSeed: 1, requestedSeedCount: 3, elapsedSeconds: 1 }).join(
    "\n",
  );
  expect(text).toContain("in the fewest seeds:\n     0  kill + diskFull\n     1  stop + kill\n");
});

test("a second run that differs from the first fails the campaign", () => {
  expect(tallyOf([report(1, { replayHash: "hash-1" })]).passed).toBe(true);
  const tally = tallyOf([report(1, { replayHash: "hash-1" }), report(2, { replayHash: "other" })]);
  expect(tally.passed).toBe(false);
  expect(tally.nondeterministicSeeds.map(({ seed }) => seed)).toEqual([2]);
});
