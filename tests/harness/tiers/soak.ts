/**
 * Runs the tests that are too long for CI, one after the other, also when one fails.
 *
 *   make soak                          the parts that have not passed on this commit
 *   make soak ARGS="torture chaos"     these parts, also if they have passed
 *   make soak ARGS=--status            only print which part last passed on which commit
 */
import { parseArgs } from "node:util";
import { cleanCommit } from "../mutation/run-directory.ts";
import { chooseParts, runPart } from "./part.ts";
import { SOAK_PARTS } from "./parts.ts";
import { SoakRecord } from "./soak-record.ts";

const { values, positionals: names } = parseArgs({
  options: { status: { type: "boolean" } },
  allowPositionals: true,
});
const record = new SoakRecord("dist/soak.json");
// The executable was built from this commit.
const commit = cleanCommit(".");
const parts = names.length > 0 ? chooseParts(SOAK_PARTS, names) : record.due(SOAK_PARTS, commit);
const minutes = parts.reduce((sum, part) => sum + part.minutes, 0);
process.stdout.write(
  `${parts.length} of ${SOAK_PARTS.length} parts are to run, for about ${minutes} minutes\n`,
);

for (const part of values.status ? [] : parts) {
  const hasPassed = await runPart(part);
  record.add(part.name, {
    commit: cleanCommit(".") === commit ? commit : null,
    endedMs: Date.now(),
    hasPassed,
  });
  if (!hasPassed) process.exitCode = 1;
}
process.stdout.write(`\n${record.table(SOAK_PARTS).join("\n")}\n`);
