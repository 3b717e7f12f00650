/** What the operator does. With an automatic intent, it follows what members print. With a manual one, it follows the manual. */
import { rankSurvivors } from "../../../../src/engine/storage/recovery/survivor-ranking.ts";
import { type RecoveryOrder, formatRecoveryOrder } from "../../../../src/server/lifecycle/model/order.ts";
import type { StartupStep } from "../../../../src/server/lifecycle/model/step.ts";
import { decisionOf, holderOf } from "./observer.ts";
import { addLearner, hasWritesOf, leaderIdOf, leadersOf, lists } from "./raft.ts";
import { isManual } from "./scenarios.ts";
import {
  DOWN,
  EMPTY_DISK,
  type Flags,
  type Transition,
  type World,
  atEach,
  clusterOf,
  filesAt,
  idsOf,
  subsetsOf,
  machineOf,
  reaches,
  spend,
  withCluster,
  withDisk,
  withMachine,
  withView,
} from "./world.ts";

export interface Command {
  readonly transition: Transition;
  /** The member whose data the command promises to keep. */
  readonly survivor?: number;
}

export function printedOrder(step: StartupStep): RecoveryOrder | null {
  const remedy = "advice" in step ? step.advice?.remedy : null;
  return remedy && "clusterId" in remedy ? remedy : null;
}

export function idNamed(name: string): number {
  return Number(name.slice(1));
}

/** Yields what a careless operator may do at any time: it gives an order late, or only to some members, or forces the wrong member. */
export function* interventions(world: World): Generator<Transition> {
  const { scenario, printed, left, outside } = world;
  for (const machine of world.machines) {
    const { id, flags, disk, process } = machine;
    if (isManual(scenario)) {
      yield* readmission(world, id);
      if (left.orders > 0 && disk.files?.log.length && leaderIdOf(machine) === null)
        yield forcing(spend(world, "orders"), id);
      continue;
    }
    const order =
      left.orders > 0 && process.kind !== "down" ? printedOrder(decisionOf(world, id).step) : null;
    if (scenario.timing === "atRest") {
      const groups = outside.view === null ? subsetsOf(idsOf(world.machines)).slice(1) : [[id]];
      if (order !== null) yield* orderings(reading(world, id, order), groups, order);
      continue;
    }
    if (order !== null && formatRecoveryOrder(order) !== printed)
      yield [
        `the operator reads ${formatRecoveryOrder(order)} at m${id}`,
        { ...reading(world, id, order), printed: formatRecoveryOrder(order) },
      ];
    if (printed !== (outside.view?.recoveryOrderText ?? flags.order)) yield ordering(world, [id], printed);
  }
}

/** Notes that the operator reads the order which member `id` prints. */
function reading(world: World, id: number, { lastValidTerm }: RecoveryOrder): World {
  const { process } = machineOf(world, id);
  const isNoted =
    world.scenario.intent === "automatic" && process.kind === "serving" && lastValidTerm !== null;
  return spend(
    isNoted ? withMachine(world, id, { process: { ...process, printedOrderTerm: lastValidTerm } }) : world,
    "orders",
  );
}

function* orderings(
  world: World,
  groups: readonly (readonly number[])[],
  order: RecoveryOrder,
): Generator<Transition> {
  const text = formatRecoveryOrder(order);
  const all = idsOf(world.machines);
  for (const ids of groups)
    yield ordering(ids.length === all.length ? withPromise(world, order) : world, ids, text);
  if (world.scenario.faultKinds.includes("writtenOrder"))
    yield [
      `the operator writes the order "${text}" down, and restarts nothing`,
      atEach(world, all, (next, id) =>
        withMachine(next, id, { flags: { ...machineOf(next, id).flags, written: text } }),
      ),
    ];
}

/** A survivor that has never met the members that went on without its writes takes them for members that are ahead. */
function withPromise(world: World, order: RecoveryOrder): World {
  if (order.kind !== "force") return world;
  const files = filesAt(world, idNamed(order.survivorName));
  const { clusterId, committed, isRolledBack } = clusterOf(world, files);
  const canKnow = files.condition === "forked" || hasWritesOf(committed, files.log);
  return isRolledBack && canKnow ? withCluster(world, clusterId, { promised: files.log }) : world;
}

/** Returns the commands that a careful operator finds at the members `ids`. It gives an order to all of them. */
export function commandsAt(world: World, ids: readonly number[]): readonly Command[] {
  if (!isManual(world.scenario)) return ids.flatMap((id) => printedCommand(world, id, ids) ?? []);
  if (leadersOf(world).length > 0)
    return ids.flatMap((id) => readmission(world, id)).map((transition) => ({ transition }));
  const flagged = ids.filter(
    (id) => machineOf(world, id).disk.lastForce === "refused" && machineOf(world, id).flags.force,
  );
  if (flagged.length > 0)
    return [
      {
        transition: [
          "the operator removes the refused flag",
          atEach(world, flagged, (next, id) => restart(next, id, { force: false })),
        ],
      },
    ];
  const holders = ids
    .flatMap((id) => machineOf(world, id).disk.files ?? [])
    .map((files) => holderOf(files, null));
  const blank = holders.flatMap(({ id, isBlank }) => (isBlank && id !== null ? id : []));
  const survivor = rankSurvivors(holders.filter(({ isBlank }) => !isBlank))[0]?.id ?? null;
  if (survivor !== null) return [{ transition: forcing(atEach(world, blank, emptied), survivor), survivor }];
  const anew = atEach(atEach(world, blank, emptied), world.scenario.founders, (next, id) =>
    restart(next, id, { creation: "bootstrap" }),
  );
  return [{ transition: ["the operator bootstraps from a backup", anew] }];
}

function printedCommand(world: World, id: number, ids: readonly number[]): Command | null {
  const { step } = decisionOf(world, id);
  const order = printedOrder(step);
  if (order !== null)
    return {
      transition: ordering(world, ids, formatRecoveryOrder(order)),
      ...(order.kind === "force" && { survivor: idNamed(order.survivorName) }),
    };
  const advice = "advice" in step ? step.advice : null;
  const meetsOtherCluster =
    advice?.remedy?.kind === "chooseCluster" || (step.kind === "wait" && step.waitReason === "otherCluster");
  if (step.kind === "refuse" || (meetsOtherCluster && machineOf(world, id).disk.files !== null))
    return { transition: [`the operator saves and empties the disk of m${id}`, emptied(world, id)] };
  if (!advice?.remedy) return null;
  const isGiven = ids.every(
    (each) =>
      (world.outside.view?.recoveryOrderText ?? machineOf(world, each).flags.order) ===
      advice.recoveryOrderText,
  );
  if (!isGiven) return { transition: ordering(world, ids, advice.recoveryOrderText) };
  return advice.remedy.kind === "removeOrder" ? { transition: ordering(world, ids, "") } : null;
}

function ordering(world: World, ids: readonly number[], order: string): Transition {
  if (world.outside.view !== null)
    return [`the operator gives the order "${order}"`, withView(world, { recoveryOrderText: order })];
  return [
    `the operator restarts m${ids.join("+m")} with the order "${order}"`,
    atEach(world, ids, (next, id) => restart(next, id, { order })),
  ];
}

function forcing(world: World, id: number): Transition {
  return [
    `the operator forces m${id}`,
    restart(withDisk(world, id, { lastForce: "none", acted: [] }), id, { force: true }),
  ];
}

/** Gives a member that cannot run the flags with which it enters a cluster that has a leader. */
function readmission(world: World, id: number): readonly Transition[] {
  const { disk, flags } = machineOf(world, id);
  const leader = leadersOf(world).find((each) => reaches(world, id, each));
  if (leader === undefined) return [];
  if (flags.force && disk.lastForce === "refused")
    return [[`the operator removes the refused flag of m${id}`, restart(world, id, { force: false })]];
  if (disk.files !== null && disk.files.condition !== "forked") return [];
  const files = filesAt(world, leader);
  const creation = files.voters.includes(id) ? "lost" : "added";
  const entersAlone = flags.creation === creation || world.scenario.intent === "rejoinsIfListed";
  if (lists(files, id) && disk.files === null && entersAlone) return [];
  const next = restart(emptied(world, id), id, { creation });
  return [
    [
      `the operator starts m${id} empty, as ${creation}`,
      lists(files, id) ? next : addLearner(next, leader, id),
    ],
  ];
}

function emptied(world: World, id: number): World {
  return withMachine(world, id, { disk: EMPTY_DISK, process: DOWN });
}

function restart(world: World, id: number, change: Partial<Flags>): World {
  const { order, force, creation } = machineOf(world, id).flags;
  return withMachine(world, id, { flags: { order, force, creation, ...change }, process: DOWN });
}
