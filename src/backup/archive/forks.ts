/**
 * Detects an archive folder that mixes two diverged logs, for example after one archive was copied over another (K5 in
 * RULES.md).
 */
import { nullIfRaftKvError } from "../../base/errors.ts";
import { readLogObject, type ReadableObjectStore } from "./archive-objects.ts";
import type { ArchivedHistory, ListedObject } from "./catalogue.ts";
import { isLogObjectConsistentWithLineage, type DamageByObjectName } from "./log-reading.ts";

export function mixedHistoriesText(one: ListedObject, other: ListedObject): string {
  return `${one.name} and ${other.name} belong to different histories: move the objects of one to another archive`;
}

/**
 * Looks for a fork: an index from which one folder holds two different logs. It is unknown which log the user wants, so
 * all objects from the fork on are marked as damaged. Resolves to true if there is certainly no fork, and to false if
 * there is one or an object could not be read.
 *
 * Most objects need no download, because each name includes a lineage sample. For example, the object with entries 10
 * to 20 is downloaded only if another object ends between 10 and 20 and has a different sample in its name.
 */
export async function markObjectsPastForkAsDamaged(
  store: ReadableObjectStore,
  { objects }: ArchivedHistory,
  damaged: DamageByObjectName,
): Promise<boolean> {
  const traced = objects.filter((each) => each.kind !== "hash").filter(({ trace }) => trace !== undefined);
  let forkIndex = Infinity;
  let hasReadAll = true;
  for (const [at, log] of traced.entries()) {
    if (log.kind !== "log" || log.firstIndex >= forkIndex) continue;
    let first = at;
    while ((traced[first - 1]?.index ?? 0) >= log.firstIndex) first -= 1;
    const within = new Map(traced.slice(first, at).map((each) => [each.trace?.lastSampleChecksum, each]));
    within.delete(log.trace?.lastSampleChecksum);
    if (within.size === 0) continue;
    const entries = await readLogObject(store, log).catch(nullIfRaftKvError);
    hasReadAll &&= entries !== null;
    if (entries === null) continue;
    const other = within
      .values()
      .find(
        ({ index, trace }) =>
          !isLogObjectConsistentWithLineage(log, entries, index, trace?.runningLogChecksum),
      );
    if (other === undefined) continue;
    forkIndex = log.firstIndex;
    const why = mixedHistoriesText(log, other);
    for (const { name, index } of objects) if (index >= forkIndex) damaged.set(name, why);
  }
  return hasReadAll && forkIndex === Infinity;
}
