/** `make test-long [ARGS="PART..."]`. Every part runs, also after a failure. A skipped test is a failure. */
import { mkdirSync, rmSync } from "node:fs";
import { LONG_LABEL } from "./labels.ts";
import { chooseParts, runPart } from "./part.ts";
import { LONG_PARTS, LONG_REPORT, LONG_TESTS } from "./parts.ts";
import { readReport, type TestResult } from "./reports.ts";
import { conclude, REPORTS, saveResults, withoutSkips } from "./summary.ts";

mkdirSync(REPORTS, { recursive: true });
rmSync(LONG_REPORT, { force: true });
const results: TestResult[] = [];
for (const part of chooseParts(LONG_PARTS, Bun.argv.slice(2))) {
  const hasPassed = await runPart(part);
  if (part === LONG_TESTS) results.push(...readReport(LONG_REPORT, hasPassed ? 0 : 1).filter(isOfThisTier));
  else results.push({ name: part.name, outcome: hasPassed ? "passed" : "failed" });
}
saveResults("test-long", results);
conclude(withoutSkips(results));

/** Bun reports the quick tests in the same files as skipped. */
function isOfThisTier({ name, outcome }: TestResult): boolean {
  return outcome !== "skipped" || name.includes(LONG_LABEL);
}
