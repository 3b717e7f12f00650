/** `make test-long [ARGS="PART..."]`. Every part runs, also after a failure. A skipped test is a failure. */
import { appendFileSync, mkdirSync, rmSync } from "node:fs";
import { LONG_LABEL } from "./labels.ts";
import { chooseParts, runPart, type Part } from "./part.ts";
import { LONG_PARTS, LONG_REPORT, LONG_TESTS, SIMULATIONS } from "./parts.ts";
import { readReport, type TestResult } from "./reports.ts";
import { conclude, REPORTS, saveResults, withoutSkips } from "./summary.ts";

/** `.ci/run` prints this file. */
const TIMES = `${REPORTS}/long-times.txt`;

mkdirSync(REPORTS, { recursive: true });
rmSync(TIMES, { force: true });
const results: TestResult[] = [];
const parts = chooseParts(LONG_PARTS, Bun.argv.slice(2));
await Promise.all([
  runInTurn(parts.filter((part) => !SIMULATIONS.includes(part))),
  runInTurn(parts.filter((part) => SIMULATIONS.includes(part))),
]);
saveResults("test-long", results);
conclude(withoutSkips(results));

async function runInTurn(lane: readonly Part[]): Promise<void> {
  for (const part of lane) {
    const hasReport = LONG_TESTS.includes(part);
    if (hasReport) rmSync(LONG_REPORT, { force: true });
    const fromMs = performance.now();
    const hasPassed = await runPart(part);
    appendFileSync(TIMES, timeRow(Math.round((performance.now() - fromMs) / 1000), part.name));
    if (hasReport) results.push(...readReport(LONG_REPORT, hasPassed ? 0 : 1).filter(isOfThisTier));
    else results.push({ name: part.name, outcome: hasPassed ? "passed" : "failed" });
  }
}

function timeRow(seconds: number, name: string): string {
  const minutes = String(Math.floor(seconds / 60));
  return `${minutes.padStart(3)}:${String(seconds % 60).padStart(2, "0")}  ${name}\n`;
}

/** Bun reports the quick tests in the same files as skipped. */
function isOfThisTier({ name, outcome }: TestResult): boolean {
  return outcome !== "skipped" || name.includes(LONG_LABEL);
}
