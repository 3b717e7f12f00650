/**
 * Runs every scenario as a test. With UPDATE_SCENARIOS=1 it writes the new output into the files instead.
 *
 * To add one, write NAME.txt in this folder without the output, but with two comment lines at the top: the name of the
 * test, and the rules that it covers. Then let the test write the output, and read it before you commit it:
 *
 *   UPDATE_SCENARIOS=1 bun test tests/scenarios -t NAME
 *
 * The top of `src/sim/scenario/scenario.ts` has an example, and explains all commands. The playground replays each
 * scenario at `/playground#NAME`.
 */
import { expect, test } from "bun:test";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { parseScenario } from "../../src/sim/scenario/scenario.ts";
import { runScenario } from "./run-scenario.ts";

const mayUpdate = process.env["UPDATE_SCENARIOS"] === "1";

const files = readdirSync(import.meta.dir)
  .filter((file) => file.endsWith(".txt"))
  .toSorted();

for (const file of files) {
  const path = join(import.meta.dir, file);
  const scenario = parseScenario(readFileSync(path, "utf8"));
  test(`${scenario.coveredRulesAndSections}: ${scenario.title} (${file})`, () => {
    const actual = runScenario(scenario);
    if (mayUpdate) writeFileSync(path, actual);
    else expect(actual).toBe(scenario.text);
  });
}
