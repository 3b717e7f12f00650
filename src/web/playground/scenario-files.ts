/** A Bun macro that reads the scenario files at bundle time, and embeds them in the page. */
import { readdirSync, readFileSync } from "node:fs";
import { basename, join } from "node:path";

const SCENARIO_DIRECTORY = join(import.meta.dir, "../../../tests/scenarios");

/**
 * Returns the scenario files without their expected output (the indented lines). The page produces the output by
 * running each scenario.
 */
export function scenarioFiles(): { name: string; text: string }[] {
  return readdirSync(SCENARIO_DIRECTORY)
    .filter((file) => file.endsWith(".txt"))
    .toSorted()
    .map((file) => ({
      name: basename(file, ".txt"),
      text: readFileSync(join(SCENARIO_DIRECTORY, file), "utf8").replaceAll(/^ .*\n/gm, ""),
    }));
}
