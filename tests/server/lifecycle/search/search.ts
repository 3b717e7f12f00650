/** Visits all states of a scenario, those with fewer faults first. So no state is visited again with more faults left. */
import { requireDefined } from "../../../../src/base/assert.ts";
import { firstPending, withRestarts } from "./at-rest.ts";
import { faults } from "./faults.ts";
import { stepsOf } from "./members.ts";
import { interventions } from "./operator.ts";
import { elections, settled } from "./raft.ts";
import { withoutLostDisks } from "./reductions.ts";
import { RecoveryCheck } from "./recovery.ts";
import { Violation, checkTransition } from "./rules.ts";
import type { Scenario } from "./scenarios.ts";
import { createCluster } from "./steps.ts";
import { TupleMap, forgetShared, shared } from "./sharing.ts";
import { type Bounds, type Transition, type World, atEach, keyOf, newMachine, withMachine } from "./world.ts";

export interface Result {
  readonly states: number;
  /** The broken rule, and the events that lead there, one in each line; "": all rules hold. */
  readonly violation: string;
}

interface Trace {
  readonly event: string;
  readonly before: Trace | null;
}

type Reached = readonly [World, Trace | null];

export function search(scenario: Scenario): Result {
  const visited = new TupleMap<Bounds[]>();
  const recovery = new RecoveryCheck();
  let states = 0;
  let trace: Trace | null = null;
  let level: Reached[] = [[firstWorld(scenario), null]];
  const afterFault: Reached[] = [];
  try {
    while (level.length > 0) {
      const nextLevel: Reached[] = [];
      for (const [world, before] of level) {
        states++;
        trace = before;
        for (const [event, unsettled] of checkedEvents(world, recovery)) {
          trace = { event, before };
          const next = settled(withoutLostDisks(withRestarts(world, unsettled)));
          checkTransition(world, next);
          if (next.left.faults < world.left.faults) afterFault.push([next, trace]);
          else if (visit(visited, next)) nextLevel.push([next, trace]);
        }
      }
      level =
        nextLevel.length > 0 ? nextLevel : afterFault.splice(0).filter(([world]) => visit(visited, world));
    }
    return { states, violation: "" };
  } catch (error) {
    if (!(error instanceof Violation))
      throw new Error(`failed after: ${eventsIn(trace).join("; ")}`, { cause: error });
    return {
      states,
      violation: [error.message, ...eventsIn(trace), ...error.events].join("\n  "),
    };
  } finally {
    forgetShared();
  }
}

export function boundsText({ name, members, bounds, faultKinds, timing }: Scenario): string {
  return `${name}: ${members.length} members, faults <= ${bounds.faults} (${faultKinds.join()}), orders <= ${bounds.orders}, ${timing}`;
}

export function resultText(scenario: Scenario, { states, violation }: Result): string {
  return `${boundsText(scenario)}: ${states} states, ${violation || "no violation"}`;
}

/** Returns the events that can come next. Throws Violation if a decision or the recovery from this state breaks a rule. */
function checkedEvents(world: World, recovery: RecoveryCheck): readonly Transition[] {
  const pending = world.scenario.timing === "atRest" ? firstPending(world) : [];
  if (pending.length > 0) return pending;
  const events: Transition[] = [];
  for (const { id } of world.machines) events.push(...stepsOf(world, id));
  events.push(...elections(world), ...interventions(world), ...faults(world));
  recovery.check(world);
  return events;
}

/** Returns false if the state has been visited with at least as much left of each bound, which allows all the same events. */
function visit(visited: TupleMap<Bounds[]>, world: World): boolean {
  const key = keyOf(world, world.printed);
  const earlier = visited.get(key) ?? visited.add(key, []);
  const { left } = world;
  if (earlier.some((each) => each.faults >= left.faults && each.orders >= left.orders)) return false;
  earlier.push(left);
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
      ? shared({
          desiredMemberCount: members.length,
          clusterRecord: record,
          recoveryOrderText: "",
          upgradeCommand: "",
        })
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
  return requireDefined(election, "a new cluster elects a leader")[1];
}
