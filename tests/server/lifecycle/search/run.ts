/**
 * Searches the named scenarios, or all, and prints the result of each.
 *
 * The search visits all states of a small cluster within given bounds. Its members run the real `decide` and the pure
 * functions around it. It checks the seven rules of `src/server/lifecycle/model/decide.ts` for each intent, and prints
 * a violation with the fewest faults. `old-decisions.test.ts` shows that it finds wrong decisions.
 *
 *   bun tests/server/lifecycle/search/run.ts --members 3 --faults 2 --at-rest platform
 *
 * A fault is a crash, also within a step, a lost disk, an old disk that returns, a partition, or the arrival of a spare
 * member. Members with `--auto-join` also get two or three of the `--kinds` `lateMount`, `rollback` (of a majority),
 * `move`, `replacement` and `writtenOrder`. For rule 7, each waiting state is continued without faults, with each
 * command that is printed. With `--careful`, these are the only orders. Otherwise the operator is careless: it also
 * gives one order between the faults, to any of the members, or forces any member. `splits.ts` lists the splits that no
 * member can prevent. When their sides meet, one must stop or report the other.
 *
 * Each fault multiplies the states by up to 50. With `--at-rest`, running members take turns, and faults and orders
 * come only when no step is left.
 *
 * The tiers search these bounds:
 *
 *   tier                    members  careful, any order  careless, any order                 careless, at rest
 *   make test-long          3        3 faults            1 fault                             2 faults
 *   make soak ARGS=search   3                            2 faults, manual or on a platform   3 faults
 *   make soak ARGS=search   5        3 faults                                                1 fault; 3 lost disks
 *
 * Variants have one fault fewer: a first start, a second order, and members that are not the founders. At rest, `make
 * test-long` gives them one fault of any kind, or two of some kinds.
 *
 * What the search abstracts:
 *
 * - Raft is "a majority commits". The best log with the lowest id wins, replication takes no time, and every absent
 *   member misses a write.
 * - The driver is rewritten in `observer.ts` and `steps.ts`. A survey and its step are one event, except in a force and
 *   a bootstrap. So are the steps with which a member enters a cluster, unless it crashes. The simulator tests the real
 *   driver.
 * - Time has three values, and a member may see any of them at each step.
 * - Rules 3 and 4 are checked in part: no cluster overwrites committed entries, and none begins without them unless it
 *   is ordered or in `splits.ts`. The files that are set aside, and the reports of `raftkv check`, have tests of their
 *   own.
 * - Left out are damaged files, removals, copies of an installation, clusters of one that yield to a claim, and members
 *   of earlier releases. The tables in `server/lifecycle/model/` have rows for these.
 */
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
