/** Drops what can have no further effect, so that fewer states differ. */
import { type Facts, NOTHING_RECALLED, type Recalled } from "../../../../src/server/lifecycle/model/facts.ts";
import { addressOf } from "../model/examples.ts";
import { EMPTY_DISK, type World, atEach, idsOf, shared, withMachine } from "./world.ts";

/** A disk that returns is a fault. After the last one, only the fact of the loss matters. */
export function withoutLostDisks(world: World): World {
  if (world.left.faults > 0) return world;
  const ids = idsOf(world.machines.filter(({ lostDisk }) => lostDisk?.files));
  return atEach(world, ids, (next, id) => withMachine(next, id, { lostDisk: shared(EMPTY_DISK) }));
}

/** With an automatic intent, the wanted members are always asked and counted. */
export function relevantAddresses(
  { scenario, outside }: World,
  addresses: readonly string[],
): readonly string[] {
  const founders = new Set(scenario.founders.map(addressOf));
  return outside.view === null ? addresses.filter((address) => !founders.has(address)).toSorted() : [];
}

/** A record overrules a recalled cluster, and a recalled view counts only while the platform fails. */
export function relevantRecall(world: World, { intent, recalled }: Facts): Recalled {
  if (intent.kind === "manual") return recalled;
  const { outside, left } = world;
  const cluster = outside.view?.record ? null : recalled.cluster;
  return {
    ...NOTHING_RECALLED,
    cluster: cluster && { ...cluster, addresses: relevantAddresses(world, cluster.addresses) },
    view: left.faults > 0 || outside.withoutApi.length > 0 ? recalled.view : null,
  };
}
