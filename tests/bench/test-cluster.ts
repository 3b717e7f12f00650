/**
 * Measures how long `startCluster` takes: `bun tests/bench/test-cluster.ts [--report-only]`. Without the flag, it fails if a median
 * is over its limit.
 */
import { startCluster } from "../../src/client/sdk/testing/index.ts";
import { EXECUTABLE } from "../harness/programs.ts";

const RUNS = 7;
const CASES = [
  { members: 1, limitMs: 1000 },
  { members: 3, limitMs: 3000 },
];

for (const { members, limitMs } of CASES) {
  const times: number[] = [];
  for (let run = 0; run < RUNS; run += 1) {
    const startMs = performance.now();
    await using _ = await startCluster({ members, executable: EXECUTABLE });
    times.push(Math.round(performance.now() - startMs));
  }
  const median = times.toSorted((a, b) => a - b)[Math.floor(RUNS / 2)] ?? Infinity;
  process.stdout.write(
    `cluster of ${members}: median ${median} ms, slowest ${Math.max(...times)} ms, limit ${limitMs} ms\n`,
  );
  if (median > limitMs && !process.argv.includes("--report-only")) process.exitCode = 1;
}
