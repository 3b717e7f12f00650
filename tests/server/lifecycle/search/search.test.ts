import { expect, setDefaultTimeout, test } from "bun:test";
import { longTest } from "../../../long-test.ts";
import {
  type FaultKind,
  MACHINE_FAULT_KINDS,
  type Scenario,
  scenarioOf,
  scenariosOf,
  withCarefulOperator,
} from "./scenarios.ts";
import { boundsText, resultText, search } from "./search.ts";

/** The largest search needs minutes of CPU time, which a busy machine stretches. */
setDefaultTimeout(2_400_000);

function titled(scenarios: readonly Scenario[]): [string, Scenario][] {
  return scenarios.map((scenario) => [boundsText(scenario), scenario]);
}

function automatic(
  faults: number,
  timing: Scenario["timing"],
  ...faultKinds: readonly FaultKind[]
): Scenario {
  return { ...scenarioOf("automatic", 3, { faults, orders: 1 }), timing, faultKinds };
}

const QUICK = scenariosOf(3, 1, "atRest", ["lostDisk"]).filter(({ bounds }) => bounds.faults > 0);
const LONG = [
  ...withCarefulOperator(scenariosOf(3, 3, "anyTime")),
  ...scenariosOf(3, 1, "anyTime").filter(({ bounds }) => bounds.orders > 0),
  ...scenariosOf(3, 2, "atRest").filter(({ bounds }) => bounds.orders > 0),
  // The variants, with two faults of some kinds.
  ...scenariosOf(3, 3, "atRest", ["lostDisk", "oldDisk"]).filter(
    ({ bounds }) => bounds.faults === 2 && bounds.orders === 1,
  ),
  ...scenariosOf(3, 3, "atRest", ["crash", "partition"]).filter(({ bounds }) => bounds.orders === 2),
  automatic(2, "atRest", ...MACHINE_FAULT_KINDS, "crash", "oldDisk"),
  automatic(3, "atRest", "lateMount", "crash"),
  automatic(3, "atRest", "writtenOrder", "partition", "crash"),
  automatic(1, "anyTime", ...MACHINE_FAULT_KINDS),
  ...withCarefulOperator([automatic(2, "anyTime", ...MACHINE_FAULT_KINDS, "crash")]),
];

test.each(titled(QUICK))("the rules of a start hold for %s", (_, scenario) => {
  const { states, violation } = search(scenario);
  expect(violation).toBe("");
  expect(states).toBeGreaterThan(1);
});

longTest.each(titled(LONG))("the rules of a start hold for %s", (_, scenario) => {
  const result = search(scenario);
  process.stdout.write(`${resultText(scenario, result)}\n`);
  expect(result.violation).toBe("");
});
