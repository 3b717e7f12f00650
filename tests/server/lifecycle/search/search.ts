/** Visits all states of a scenario, breadth first, so the first violation has a shortest trace. */
import { defined } from "../../../../src/base/assert.ts";
import { firstPending, withRestarts } from "./at-rest.ts";
import { faults } from "./faults.ts";
import { stepsOf } from "./members.ts";
import { forgetDecisions } from "./observer.ts";
import { interventions } from "./operator.ts";
import { elections, settled } from "./raft.ts";
import { withoutLostDisks } from "./reductions.ts";
import { RecoveryCheck } from "./recovery.ts";
import { Violation, checkTransition } from "./rules.ts";
import type { Scenario } from "./scenarios.ts";
import { createCluster } from "./steps.ts";
import {
  type Bounds,
  type Transition,
  type World,
  atEach,
  forgetShared,
  keyOf,
  newMachine,
  shared,
  withMachine,
} from "./world.ts";

export interface Result {
  readonly states: number;
  /** The broken rule, and the events that lead there, one in each line; "": all rules hold. */
  readonly violation: string;
}

interface Trace {
  readonly event: string;
  readonly before: Trace | null;
}

export function search(scenario: Scenario): Result {
  const visited = new Map<string, Bounds[]>();
  const recovery = new RecoveryCheck();
  let level: (readonly [World, Trace | null])[] = [[firstWorld(scenario), null]];
  let trace: Trace | null = null;
  try {
    while (level.length > 0) {
      const nextLevel: typeof level = [];
      for (const [world, before] of level) {
        trace = before;
        const events = [...eventsOf(world)];
        recovery.check(world);
        for (const [event, unsettled] of events) {
          trace = { event, before };
          const next = settled(withoutLostDisks(withRestarts(world, unsettled)));
          checkTransition(world, next);
          if (visit(visited, next)) nextLevel.push([next, trace]);
        }
      }
      level = nextLevel;
    }
    return { states: visited.size, violation: "" };
  } catch (error) {
    if (!(error instanceof Violation))
      throw new Error(`failed after: ${eventsIn(trace).join("; ")}`, { cause: error });
    return {
      states: visited.size,
      violation: [error.message, ...eventsIn(trace), ...error.events].join("\n  "),
    };
  } finally {
    forgetDecisions();
    forgetShared();
  }
}

export function boundsText({ name, members, bounds, faultKinds, timing }: Scenario): string {
  return `${name}: ${members.length} members, faults <= ${bounds.faults} (${faultKinds.join()}), orders <= ${bounds.orders}, ${timing}`;
}

export function resultText(scenario: Scenario, { states, violation }: Result): string {
  return `${boundsText(scenario)}: ${states} states, ${violation || "no violation"}`;
}

function* eventsOf(world: World): Generator<Transition> {
  const pending = world.scenario.timing === "atRest" ? firstPending(world) : [];
  if (pending.length > 0) return yield* pending;
  for (const { id } of world.machines) yield* stepsOf(world, id);
  yield* elections(world);
  yield* interventions(world);
  yield* faults(world);
}

/** Returns false if the state has been visited with at least as much left of each bound, which allows all the same events. */
function visit(visited: Map<string, Bounds[]>, world: World): boolean {
  const key = `${keyOf(world)} ${world.printed}`;
  const earlier = visited.get(key) ?? [];
  const { left } = world;
  if (earlier.some((each) => each.faults >= left.faults && each.orders >= left.orders)) return false;
  visited.set(key, [...earlier, left]);
  return true;
}

function eventsIn(trace: Trace | null): readonly string[] {
  return trace === null ? [] : [...eventsIn(trace.before), trace.event];
}

function firstWorld(scenario: Scenario): World {
  const { members, intent, isNew, bounds } = scenario;
  const record = isNew ? null : { clusterId: "a", replaced: [], version: "" };
  const view =
    intent === "platform"
      ? shared({ wantedSize: members.length, record, order: "", upgradeCommand: "" })
      : null;
  const machines = members.map((id) => newMachine(id, "bootstrap"));
  const empty: World = {
    scenario,
    machines,
    outside: shared({ cutOff: [], withoutApi: [], view }),
    clusters: shared([]),
    printed: "",
    left: bounds,
  };
  if (isNew) return empty;
  const started = atEach(createCluster(empty, members, members), members, (world, id) =>
    withMachine(world, id, { process: { kind: "serving", leaderId: null } }),
  );
  const [election] = elections(started);
  return defined(election, "a new cluster elects a leader")[1];
}
