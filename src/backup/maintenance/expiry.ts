/**
 * Decides which archive objects have expired. The "anchor" is the newest base snapshot from before the retention
 * period. Every state in the period can be restored from the anchor and later objects, so earlier objects expire.
 * Nothing expires without an intact anchor, so the last state of an idle cluster always stays.
 *
 * Example: with --keep 7d and bases that are 12, 8 and 4 days old, the 8-day base is the anchor. The 12-day base and
 * the log up to the anchor expire.
 */
import type {
  ArchiveObject,
  BaseSnapshotObject,
  ArchivedHistory,
  ListedObject,
} from "../archive/catalogue.ts";
import type { ObjectIntegrityChecker } from "./object-checks.ts";

/**
 * Returns whether an object is older than the retention period. Its age is measured by three clocks: the agent's, the
 * storage's and the cluster's. It must be old enough by each of them.
 */
type ObjectExpiryPredicate = (object: ArchiveObject) => boolean;

/**
 * Resolves to the expired objects in the agent's folder (`own`) and in the other given folders. The objects needed to
 * restore a cluster's latest state never expire, because a cluster without recent writes may still be in use.
 */
export async function expiredObjects(
  own: ArchivedHistory,
  others: readonly ArchivedHistory[],
  isOld: ObjectExpiryPredicate,
  checks: ObjectIntegrityChecker,
): Promise<readonly ArchiveObject[]> {
  const expired = [await expiredObjectsInHistory(own, isOld, checks)];
  // If another cluster uses a different encryption key, its base snapshots cannot be verified, and none of its objects
  // expire.
  for (const other of others) expired.push(await expiredObjectsInHistory(other, isOld, checks));
  return expired.flat();
}

/**
 * Returns the idle markers that can be deleted, normally all but the newest. If a wrong clock has dated the newest
 * marker after `nowMs`, the newest marker dated up to `nowMs` is kept too.
 */
export function supersededIdleMarkers({ markers }: ArchivedHistory, nowMs: number): readonly ListedObject[] {
  const quiet = markers
    .filter(({ kind }) => kind === "quiet")
    .toSorted((a, b) => a.index - b.index || a.timeMs - b.timeMs);
  const usable = quiet.findLast(({ timeMs }) => timeMs <= nowMs);
  return quiet.slice(0, -1).filter((note) => note !== usable);
}

async function expiredObjectsInHistory(
  cluster: ArchivedHistory,
  isOld: ObjectExpiryPredicate,
  checks: ObjectIntegrityChecker,
): Promise<readonly ArchiveObject[]> {
  const bases = cluster.spans.flatMap((span) => span.bases);
  for (const anchor of bases.filter(isOld).toReversed()) {
    const expired = objectsSupersededByBase(anchor, cluster);
    if (expired.length === 0 || (await checks.isIntact(anchor))) return expired;
  }
  return [];
}

/**
 * Returns the objects that the base snapshot `anchor` makes redundant. Other snapshots at the same index stay, because
 * two agents could otherwise each delete the one that the other keeps.
 */
function objectsSupersededByBase(
  anchor: BaseSnapshotObject,
  { objects }: ArchivedHistory,
): readonly ArchiveObject[] {
  return objects.filter(({ kind, index }) => (kind === "log" ? index <= anchor.index : index < anchor.index));
}
