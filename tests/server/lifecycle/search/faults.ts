/** The events that count against the bound on faults. members.ts has the crashes within a step. */
import type { FaultKind } from "./scenarios.ts";
import { firstFiles } from "./steps.ts";
import {
  DOWN,
  EMPTY_DISK,
  type Transition,
  type World,
  atEach,
  filesAt,
  idsOf,
  idsWhere,
  machineOf,
  newMachine,
  spend,
  stopped,
  subsetsOf,
  withCluster,
  withFiles,
  withMachine,
  withOutside,
  withView,
} from "./world.ts";

const FAULTS: Record<FaultKind, (world: World) => Iterable<Transition>> = {
  crash,
  lostDisk,
  oldDisk,
  partition,
  spare,
  lateMount,
  rollback,
  move,
  replacement,
  // operator.ts has this event, which counts against the bound on orders.
  writtenOrder: () => [],
};

export function* faults(world: World): Generator<Transition> {
  if (!isConnected(world)) yield healing(world);
  if (world.left.faults === 0) return;
  for (const kind of world.scenario.faultKinds) yield* FAULTS[kind](spend(world, "faults"));
}

export function healing(world: World): Transition {
  return ["the network heals", withOutside(world, { cutOff: [], withoutApi: [] })];
}

export function isConnected({ outside }: World): boolean {
  return outside.cutOff.length === 0 && outside.withoutApi.length === 0;
}

function* crash(world: World): Generator<Transition> {
  const running = idsOf(world.machines.filter(({ process }) => process.kind !== "down"));
  for (const id of running) yield [`m${id} crashes`, stopped(world, id)];
}

function* lostDisk(world: World): Generator<Transition> {
  for (const { id, disk } of world.machines)
    if (disk.files !== null)
      yield [
        `m${id} loses its disk`,
        withMachine(world, id, { disk: EMPTY_DISK, lostDisk: disk, process: DOWN }),
      ];
}

function* oldDisk(world: World): Generator<Transition> {
  for (const { id, lostDisk: disk } of world.machines)
    if (disk !== null)
      yield [
        `the old disk of m${id} returns`,
        withMachine(world, id, { disk, lostDisk: null, process: DOWN }),
      ];
}

function* partition(world: World): Generator<Transition> {
  if (!isConnected(world)) return;
  const ids = idsOf(world.machines);
  const hasApi = world.outside.view !== null;
  if (hasApi) yield ["the platform fails", withOutside(world, { withoutApi: ids })];
  // The last machine is never cut off, because swapping the sides changes nothing.
  for (const cutOff of subsetsOf(ids.slice(0, -1)).slice(1)) {
    const rest = ids.filter((id) => !cutOff.includes(id));
    const event = `a partition separates m${cutOff.join("+m")} from m${rest.join("+m")}`;
    yield [event, withOutside(world, { cutOff })];
    for (const withoutApi of hasApi ? [cutOff, rest] : [])
      yield [
        `${event}, and m${withoutApi.join("+m")} from the platform`,
        withOutside(world, { cutOff, withoutApi }),
      ];
  }
}

function* spare(world: World): Generator<Transition> {
  const { members } = world.scenario;
  if (world.machines.length > members.length) return;
  const id = Math.max(...members) + 1;
  const next = { ...world, machines: [...world.machines, newMachine(id, "added")] };
  yield [
    `the spare m${id} is installed`,
    world.outside.view === null ? next : withView(next, { desiredMemberCount: id + 1 }),
  ];
}

/** Machines boot without their volumes. At another boot of all machines, the volumes are back. */
function* lateMount(world: World): Generator<Transition> {
  const mounted = idsWhere(
    world.machines,
    ({ disk, lostDisk: lost }) => disk.files !== null && lost === null,
  );
  for (const ids of subsetsOf(mounted).slice(1))
    yield [
      `m${ids.join("+m")} boot without their volumes`,
      atEach(world, ids, (next, id) =>
        withMachine(next, id, { disk: EMPTY_DISK, lostDisk: machineOf(next, id).disk, process: DOWN }),
      ),
    ];
  if (world.machines.some(({ lostDisk: lost }) => lost !== null))
    yield [
      "all machines boot with their volumes",
      atEach(world, idsOf(world.machines), (next, id) => {
        const { disk, lostDisk: lost } = machineOf(next, id);
        return withMachine(next, id, { disk: lost ?? disk, lostDisk: null, process: DOWN });
      }),
    ];
}

/** All machines but one go back to copies from before the first write. No order can keep its promise after that. */
function* rollback(world: World): Generator<Transition> {
  const { machines, clusters, scenario } = world;
  if (clusters.length !== 1 || machines.some(({ flags, disk }) => flags.order !== "" || disk.files === null))
    return;
  const hasFormerAddresses = machines.some(({ disk }) => disk.files?.hasFormerAddresses);
  const copied = (next: World, id: number): World => {
    const files = { ...firstFiles(filesAt(next, id).mark, scenario.members, []), hasFormerAddresses };
    return withMachine(next, id, { disk: { ...EMPTY_DISK, files }, process: DOWN });
  };
  for (const spared of scenario.members) {
    const ids = scenario.members.filter((id) => id !== spared);
    yield [
      `m${ids.join("+m")} go back to older copies`,
      atEach(withCluster(world, "a", { isRolledBack: true }), ids, copied),
    ];
  }
}

/** The flags always have the present addresses, so a move changes the addresses in the files. */
function* move(world: World): Generator<Transition> {
  yield [
    "all machines move to another subnet",
    atEach(world, idsOf(world.machines), (next, id) =>
      stopped(
        machineOf(next, id).disk.files === null ? next : withFiles(next, id, { hasFormerAddresses: true }),
        id,
      ),
    ),
  ];
}

/** The new machine has neither the files nor the order of the old one. */
function* replacement(world: World): Generator<Transition> {
  for (const { id, disk } of world.machines)
    if (disk.files !== null)
      yield [
        `m${id} is replaced`,
        withMachine(world, id, { ...newMachine(id, "bootstrap"), lostDisk: disk }),
      ];
}
