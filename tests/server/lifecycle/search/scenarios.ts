/** The installations that are searched. */
import { decide } from "../../../../src/server/lifecycle/model/decide.ts";
import type { Bounds } from "./world.ts";

export const FAULT_KINDS = ["crash", "lostDisk", "oldDisk", "partition", "spare"] as const;
/** What happens to whole machines with --auto-join and no platform. Only scenarios that name these kinds have them. */
export const MACHINE_FAULT_KINDS = ["lateMount", "rollback", "move", "replacement", "writtenOrder"] as const;
export type FaultKind = (typeof FAULT_KINDS | typeof MACHINE_FAULT_KINDS)[number];

export interface Scenario {
  readonly name: string;
  readonly intent: "manual" | "rejoinsIfListed" | "automatic" | "platform";
  readonly members: readonly number[];
  /** The members that the flags name. */
  readonly founders: readonly number[];
  /** Whether the search begins with empty disks. Otherwise it begins with a cluster that serves. */
  readonly isNew: boolean;
  /**
   *   anyTime   all events interleave
   *   atRest    running members take their steps in turn. Faults, starts and the operator come in any order when no step is left
   */
  readonly timing: "anyTime" | "atRest";
  readonly bounds: Bounds;
  readonly faultKinds: readonly FaultKind[];
  readonly decide: typeof decide;
}

/** Returns a healthy cluster of the members from m0 on, all of which are founders. */
export function scenarioOf(intent: Scenario["intent"], size: number, bounds: Bounds): Scenario {
  const members = Array.from({ length: size }, (_, id) => id);
  return {
    name: intent,
    intent,
    members,
    founders: members,
    isNew: false,
    timing: "anyTime",
    bounds,
    faultKinds: FAULT_KINDS,
    decide,
  };
}

/** Returns each intent with `faults` faults, and its variants with one fewer. */
export function scenariosOf(
  size: number,
  faults: number,
  timing: Scenario["timing"],
  faultKinds: readonly FaultKind[] = FAULT_KINDS,
): readonly Scenario[] {
  const full = { faults, orders: 1 };
  const fewer = { ...full, faults: faults - 1 };
  const automatic = scenarioOf("automatic", size, fewer);
  const platform = scenarioOf("platform", size, fewer);
  return [
    scenarioOf("manual", size, { ...full, orders: 0 }),
    scenarioOf("rejoinsIfListed", size, { ...full, orders: 0 }),
    { ...scenarioOf("manual", size, full), name: "force" },
    scenarioOf("automatic", size, full),
    scenarioOf("platform", size, full),
    { ...scenarioOf("rejoinsIfListed", size, { ...fewer, orders: 2 }), name: "force/twice" },
    { ...automatic, name: "automatic/new", isNew: true },
    { ...automatic, name: "automatic/grown", founders: automatic.members.slice(0, -2) },
    { ...automatic, name: "automatic/moved", members: automatic.members.map((id) => id + 5) },
    { ...automatic, name: "automatic/twice", bounds: { ...fewer, orders: 2 } },
    { ...platform, name: "platform/new", isNew: true },
    { ...platform, name: "platform/twice", bounds: { ...fewer, orders: 2 } },
  ]
    .filter(({ bounds, isNew }) => bounds.faults > 0 || isNew)
    .map((scenario) => Object.assign(scenario, { timing, faultKinds }));
}

/** Leaves only the orders of rule 7 (recovery.ts), which no fault follows. Drops the scenarios that differ only in their orders. */
export function withCarefulOperator(scenarios: readonly Scenario[]): readonly Scenario[] {
  return scenarios
    .filter((scenario) => scenario.bounds.orders === (isManual(scenario) ? 0 : 1))
    .map(withoutOrders);
}

function withoutOrders(scenario: Scenario): Scenario {
  return { ...scenario, bounds: { ...scenario.bounds, orders: 0 } };
}

export function isManual({ intent }: Scenario): boolean {
  return intent === "manual" || intent === "rejoinsIfListed";
}
