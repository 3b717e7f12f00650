/** The timing "atRest" (scenarios.ts), which gives up orders of events to afford more faults. */
import { NO_REMEMBERED_FACTS } from "../../../../src/server/lifecycle/model/facts.ts";
import { stepsOf } from "./members.ts";
import { LONG_MS } from "./observer.ts";
import { elections } from "./raft.ts";
import { isManual } from "./scenarios.ts";
import { type Process, type Transition, type World, atEach, idsOf, machineOf, withMachine } from "./world.ts";

const RESTARTING: Process = { kind: "waiting", answer: { kind: "silent" }, recalled: NO_REMEMBERED_FACTS };

/** Returns the next event of the running members, and its variants with a crash. */
export function firstPending(world: World): readonly Transition[] {
  for (const election of elections(world)) return [election];
  for (const { id, process } of world.machines) {
    const steps = process.kind === "down" ? [] : [...stepsOf(world, id, [LONG_MS])];
    if (steps.length > 0) return steps;
  }
  return [];
}

/** Lets a process that has ended without a fault start again in its turn. With a manual intent, it may have refused to run. */
export function withRestarts(before: World, after: World): World {
  const { scenario, left, machines } = after;
  if (scenario.timing !== "atRest" || isManual(scenario) || left.faults < before.left.faults) return after;
  const ended = machines.filter(
    ({ id, process }) => process.kind === "down" && machineOf(before, id).process.kind !== "down",
  );
  return atEach(after, idsOf(ended), (world, id) => withMachine(world, id, { process: RESTARTING }));
}
