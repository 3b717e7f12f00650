/** The events that count against the bound on faults. members.ts has the crashes within a step. */
import type { FaultKind } from "./scenarios.ts";
import {
  DOWN,
  EMPTY_DISK,
  type Transition,
  type World,
  idsOf,
  newMachine,
  spend,
  stopped,
  subsetsOf,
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
