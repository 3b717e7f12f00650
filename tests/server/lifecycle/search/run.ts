/** Searches the named scenarios, or all, and prints the result of each. tests/README.md has an example. */
import { parseArgs } from "node:util";
import { assert } from "../../../../src/base/assert.ts";
import { FAULT_KINDS, MACHINE_FAULT_KINDS, scenariosOf, withCarefulOperator } from "./scenarios.ts";
import { resultText, search } from "./search.ts";

const { values, positionals: names } = parseArgs({
  allowPositionals: true,
  options: {
    members: { type: "string", default: "3" },
    faults: { type: "string", default: "1" },
    kinds: { type: "string", default: FAULT_KINDS.join() },
    "at-rest": { type: "boolean", default: false },
    careful: { type: "boolean", default: false },
  },
});
const kinds = values.kinds.split(",");
const allKinds = [...FAULT_KINDS, ...MACHINE_FAULT_KINDS];
const faultKinds = allKinds.filter((kind) => kinds.includes(kind));
assert(faultKinds.length === kinds.length, `the kinds are among ${allKinds.join()}`);
assert(
  Number(values.members) >= 3 && Number(values.faults) >= 1,
  "there are three members and a fault at least",
);
const scenarios = scenariosOf(
  Number(values.members),
  Number(values.faults),
  values["at-rest"] ? "atRest" : "anyTime",
  faultKinds,
);
const all = values.careful ? withCarefulOperator(scenarios) : scenarios;
const chosen = all.filter(({ name }) => names.length === 0 || names.includes(name));
assert(chosen.length >= names.length, `the scenarios are among ${all.map(({ name }) => name).join()}`);
for (const scenario of chosen) {
  const result = search(scenario);
  process.stdout.write(`${resultText(scenario, result)}\n`);
  if (result.violation !== "") process.exitCode = 1;
}
