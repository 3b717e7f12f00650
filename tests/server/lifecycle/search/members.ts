/** Lets the members take their steps, and checks each against the rules. */
import type { StartupStep } from "../../../../src/server/lifecycle/model/step.ts";
import { settled } from "./raft.ts";
import { stepText } from "../model/examples.ts";
import { type Decision, LONG_MS, WAITS_MS, decisionOf } from "./observer.ts";
import { checkDecision } from "./rules.ts";
import { takeStep } from "./steps.ts";
import { type Transition, type World, machineOf, spend, stopped } from "./world.ts";

/** After these steps, the member takes its next one at once. Any event between the two costs a fault, as a crash. */
const CONTINUED: ReadonlySet<StartupStep["kind"]> = new Set(["giveUp", "putAway", "apply", "join", "rejoin"]);

/** Yields all that member `id` can do next. A member that is down starts. */
export function* stepsOf(
  world: World,
  id: number,
  waitsMs: readonly number[] = WAITS_MS,
): Generator<Transition> {
  const mayCrash = world.left.faults > 0 && world.scenario.faultKinds.includes("crash");
  let longer: Decision | null = null;
  for (const waitedMs of waitsMs) {
    const decision = nextDecision(world, id, waitedMs);
    const hasSameEffect =
      decision.step.kind === longer?.step.kind && machineOf(world, id).disk.files !== null;
    if (hasSameEffect) continue;
    longer = decision;
    const [next, ...interrupted] = takeStep(world, id, decision);
    if (isUnchanged(world, next)) continue;
    const event = `m${id}${waitedMs === LONG_MS ? "" : ` after ${waitedMs} ms`}: ${stepText(decision.step)}`;
    const goesOn = CONTINUED.has(decision.step.kind) && machineOf(next, id).process.kind === "down";
    const further = goesOn ? [...stepsOf(settled(next), id, [LONG_MS])] : [];
    if (further.length === 0) yield [event, next];
    else interrupted.push(next);
    for (const [later, after] of further) yield [`${event}; ${later}`, after];
    if (mayCrash)
      for (const each of interrupted) yield [`${event}, and crashes`, spend(stopped(each, id), "faults")];
  }
}

/** A force that has been announced is not decided again. */
function nextDecision(world: World, id: number, waitedMs: number): Decision {
  const decision = decisionOf(world, id, waitedMs);
  if (machineOf(world, id).process.kind === "forcing")
    return { ...decision, step: { kind: "force", isCopy: false } };
  checkDecision(world, id, decision);
  return decision;
}

function isUnchanged(world: World, next: World): boolean {
  return (
    world === next ||
    (world.outside === next.outside && world.machines.every((machine, at) => machine === next.machines[at]))
  );
}
