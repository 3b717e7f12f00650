import { SCENARIO_OUTPUT_INDENT, runScenarioLines, type Scenario } from "../../src/sim/scenario/scenario.ts";

/** Returns the scenario's text with its current output. */
export function runScenario(scenario: Scenario): string {
  return Array.from(runScenarioLines(scenario))
    .flatMap(({ line, output }) =>
      [line].concat((output ?? []).map((shown) => `${SCENARIO_OUTPUT_INDENT}${shown}`)),
    )
    .join("\n");
}
