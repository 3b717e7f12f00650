/** Drops what can have no further effect, so that fewer states differ. */
import { NO_REMEMBERED_FACTS, type RememberedFacts } from "../../../../src/server/lifecycle/model/facts.ts";
import { addressOf } from "../model/examples.ts";
import { isManual } from "./scenarios.ts";
import { memoized, shared } from "./sharing.ts";
import {
  EMPTY_DISK,
  type World,
  atEach,
  idsOf,
  idsWhere,
  machineOf,
  newMachine,
  withMachine,
} from "./world.ts";

/** A disk that returns is a fault. After the last one, it only matters whether any disk is lost. The first machine notes that. */
export function withoutLostDisks(world: World): World {
  const { left, machines } = world;
  return left.faults === 0 && machines.some(({ lostDisk }) => lostDisk?.files) ? withOneLoss(world) : world;
}

function withOneLoss(world: World): World {
  const ids = idsOf(world.machines);
  return atEach(world, ids, (next, id) =>
    withMachine(next, id, { lostDisk: id === ids[0] ? EMPTY_DISK : null }),
  );
}

export function withoutFurtherFaults(world: World): World {
  return withoutLostDisks({ ...world, left: { ...world.left, faults: 0 } });
}

/** No member sees a machine that never starts again. The rules only read whether it has files, and which orders have acted there. */
export function withoutStoppedMachines(world: World): World {
  const ids = idsWhere(world.machines, ({ process }) => process.kind === "down");
  const missesFiles = world.machines.some(
    ({ id, disk, lostDisk }) => lostDisk !== null || (ids.includes(id) && disk.files !== null),
  );
  const emptied = atEach(world, ids, (next, id) =>
    withMachine(next, id, {
      ...newMachine(id, "lost"),
      disk: { ...EMPTY_DISK, acted: machineOf(next, id).disk.acted },
    }),
  );
  return missesFiles ? withOneLoss(emptied) : emptied;
}

/** With an automatic intent, the wanted members are always asked and counted. */
export function relevantAddresses(
  { scenario, outside }: World,
  addresses: readonly string[],
): readonly string[] {
  const isFounder = (address: string): boolean => scenario.founders.some((id) => addressOf(id) === address);
  return outside.view === null ? addresses.filter((address) => !isFounder(address)).toSorted() : [];
}

/** A record overrules a recalled cluster, and a recalled view counts only while the platform fails. */
export function relevantRecall(world: World, recalled: RememberedFacts): RememberedFacts {
  const { scenario, outside, left } = world;
  if (isManual(scenario)) return recalled;
  const cluster = outside.view?.clusterRecord ? null : recalled.lastSeenCluster;
  const view = left.faults > 0 || outside.withoutApi.length > 0 ? recalled.platformState : null;
  return recalling(cluster?.clusterId, cluster && relevantAddresses(world, cluster.addresses), view);
}

const recalling = memoized(
  (
    clusterId: string | undefined,
    addresses: readonly string[] | null,
    view: RememberedFacts["platformState"],
  ): RememberedFacts =>
    shared({
      ...NO_REMEMBERED_FACTS,
      lastSeenCluster: clusterId && addresses ? { clusterId, addresses } : null,
      platformState: view,
    }),
);
