/** Finds a folder that has the objects of two histories, as after an archive was copied over another one (rule K5). */
import { nullIfExpected } from "../../base/errors.ts";
import { readLogObject, type ReadableStore } from "./archive-objects.ts";
import type { HistoryCatalogue, ListedObject } from "./catalogue.ts";
import { logContinuesState, type DamagedObjects } from "./log-reading.ts";

export function mixedHistoriesText(one: ListedObject, other: ListedObject): string {
  return `${one.name} and ${other.name} belong to different histories: move the objects of one to another archive`;
}

/**
 * Finds where two histories diverge within one folder, and marks all objects from there on as damaged, because it is
 * unknown which history is wanted. Resolves to true if the folder certainly has no such fork. Only log objects that
 * overlap an object with another lineage sample need to be read.
 */
export async function markForksDamaged(
  store: ReadableStore,
  { objects }: HistoryCatalogue,
  damaged: DamagedObjects,
): Promise<boolean> {
  const traced = objects.filter((each) => each.kind !== "hash").filter(({ trace }) => trace !== undefined);
  let forkIndex = Infinity;
  let hasReadAll = true;
  for (const [at, log] of traced.entries()) {
    if (log.kind !== "log" || log.firstIndex >= forkIndex) continue;
    let first = at;
    while ((traced[first - 1]?.index ?? 0) >= log.firstIndex) first -= 1;
    const within = new Map(traced.slice(first, at).map((each) => [each.trace?.waypoint, each]));
    within.delete(log.trace?.waypoint);
    if (within.size === 0) continue;
    const entries = await readLogObject(store, log).catch(nullIfExpected);
    hasReadAll &&= entries !== null;
    if (entries === null) continue;
    const other = within
      .values()
      .find(({ index, trace }) => !logContinuesState(log, entries, index, trace?.checksum));
    if (other === undefined) continue;
    forkIndex = log.firstIndex;
    const why = mixedHistoriesText(log, other);
    for (const { name, index } of objects) if (index >= forkIndex) damaged.set(name, why);
  }
  return hasReadAll && forkIndex === Infinity;
}
