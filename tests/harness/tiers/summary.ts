/** Counts the results of a tier, and keeps them for the verdict of CI. */
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import type { TestResult } from "./reports.ts";

export const REPORTS = "dist/reports";

type Tier = "test" | "test-long";

export function saveResults(tier: Tier, results: readonly TestResult[]): void {
  mkdirSync(REPORTS, { recursive: true });
  writeFileSync(`${REPORTS}/${tier}.json`, JSON.stringify(results));
}

export function savedResults(tier: Tier): readonly TestResult[] {
  const path = `${REPORTS}/${tier}.json`;
  if (!existsSync(path)) return [{ name: `make ${tier} has ended without a result`, outcome: "failed" }];
  return JSON.parse(readFileSync(path, "utf8"));
}

/** Turns each skipped test into a failure, unless the results have a run of it, too. */
export function withoutSkips(results: readonly TestResult[]): readonly TestResult[] {
  const ran = new Set(results.flatMap(({ name, outcome }) => (outcome === "skipped" ? [] : name)));
  return results.flatMap((result): TestResult[] => {
    if (result.outcome !== "skipped") return [result];
    return ran.has(result.name)
      ? []
      : [{ name: `${result.name} (skipped: ${result.reason})`, outcome: "failed" }];
  });
}

/** Returns the reasons of the skipped tests, the failed tests, and the counts as the last line. */
export function summaryLines(results: readonly TestResult[]): readonly string[] {
  const passed = results.filter((result) => result.outcome === "passed");
  const failed = results.filter((result) => result.outcome === "failed");
  const skipped = results.filter((result) => result.outcome === "skipped");
  const byReason = Map.groupBy(skipped, ({ reason }) => reason);
  return [
    ...Array.from(byReason, ([reason, tests]) => `skipped ${tests.length}: ${reason}`),
    ...failed.map(failureLine),
    `${passed.length} passed, ${failed.length} failed, ${skipped.length} skipped`,
  ];
}

function failureLine({ name, message }: { readonly name: string; readonly message?: string }): string {
  return message ? `failed: ${name}: ${message}` : `failed: ${name}`;
}

/** Prints the summary, and sets the exit code to 1 if a test has failed. */
export function conclude(results: readonly TestResult[]): void {
  process.stdout.write(`${summaryLines(results).join("\n")}\n`);
  if (results.some(({ outcome }) => outcome === "failed")) process.exitCode = 1;
}
