/** Finds a folder that has the objects of two histories, as after an archive was copied over another one (rule K5). */
import { nullIfExpected } from "../../base/errors.ts";
import { readLogObject, type ReadableStore } from "./archive-objects.ts";
import type { HistoryCatalogue, ListedObject } from "./catalogue.ts";
import { logContinuesState, type DamagedObjects } from "./log-reading.ts";

export function mixedHistoriesText(one: ListedObject, other: ListedObject): string {
  return `${one.name} and ${other.name} belong to different histories: move the objects of one to another archive`;
}

/**
 * Marks all objects from the first fork on as damaged, because the intended history is unknown. Reads only log objects
 * that overlap the end of an object with a different lineage sample. Resolves to true if all of those were readable and
 * no fork was found.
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
