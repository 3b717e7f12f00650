/**
 * A fence blocks writes to etcd: it is a CORRUPT alarm for a member id that never existed. A fenced etcd still appends
 * changes of keys and leases to its WAL, and rejects them only when it applies them.
 *
 * Example: entry 100 raises the fence, and entries 101 to 105 are puts. A database at index 100 is complete, because
 * etcd rejects those five puts.
 *
 * Functions that take a BoltReader also throw the reader's errors.
 */
import { CORRUPT_ALARM } from "../engine/kv/cluster-info.ts";
import type { BoltReader } from "./bbolt/reader.ts";
import { protoIdField, protoIntegerField, type HexMemberOrClusterId } from "./items.ts";
import type { WalChange } from "./logged-change.ts";
import { BUCKETS } from "./schema.ts";
import type { EtcdLog } from "./wal.ts";

type WalChanges = EtcdLog["changes"];

const KINDS_BLOCKED_BY_FENCE: ReadonlySet<WalChange["kind"]> = new Set(["keys", "lease", "compaction"]);

/** Returns the member ids of the CORRUPT alarms in the database. */
export function readMemberIdsOfCorruptionAlarms(bolt: BoltReader): readonly HexMemberOrClusterId[] {
  const alarms = [...bolt.items(BUCKETS.alarm)].filter(
    ({ key }) => protoIntegerField(key, 2) === CORRUPT_ALARM,
  );
  return alarms.map(({ key }) => protoIdField(key, 1));
}

/**
 * Returns the WAL changes after `appliedIndex` that the database may lack.
 *
 * A fence (a write-blocking alarm) shortens that list: etcd has applied the changes before the fence, and rejected the
 * writes after it. If the WAL no longer has the entry that raised a fence, all changes after `appliedIndex` are
 * returned.
 */
export function possiblyUnappliedChanges(
  changes: WalChanges,
  appliedIndex: number,
  fences: readonly HexMemberOrClusterId[],
): WalChanges {
  const raisedAt = fences.flatMap((fence) => fenceActivationIndex(changes, appliedIndex, fence) ?? []);
  if (raisedAt.length < fences.length) return changes.filter(({ index }) => index > appliedIndex);
  // If the database contains a fence alarm, etcd has applied every entry before the one that raised it. That holds even
  // if `appliedIndex` is lower, because etcd 3.4 does not advance its consistent index for every entry.
  const reachedIndex = Math.max(appliedIndex, ...raisedAt);
  // Keep membership changes even if the database has them, because membership is rebuilt from the WAL.
  return withoutFencedWrites(changes, fences).filter(
    ({ kind, index }) => index > (kind === "member" ? appliedIndex : reachedIndex),
  );
}

/** Returns the index of the earliest WAL entry that can have raised the stored fence alarm, or null if the WAL lacks it. */
function fenceActivationIndex(
  changes: WalChanges,
  appliedIndex: number,
  fence: HexMemberOrClusterId,
): number | null {
  const alarms = changes.filter((change) => change.kind === "alarm");
  const own = alarms.filter(({ type, id }) => type === CORRUPT_ALARM && id === fence);
  const applied = own.findLast(({ index }) => index <= appliedIndex);
  const raise = applied?.isRaised ? applied : own.find(({ index }) => index > appliedIndex);
  return raise?.isRaised ? raise.index : null;
}

/**
 * Removes the changes that etcd rejected because of a fence (a write-blocking CORRUPT alarm).
 *
 * A fence can be in etcd's alarm list without being enforced. Up to 3.5, etcd enforces only the alarm type that was
 * raised last, so a later NOSPACE alarm disables a fence. Clearing any alarm also disables the fence. Raising a second
 * alarm of the same type changes nothing.
 */
function withoutFencedWrites(changes: WalChanges, fences: readonly HexMemberOrClusterId[]): WalChanges {
  const listedByType = new Map<number, Set<HexMemberOrClusterId>>();
  const kept: WalChanges[number][] = [];
  let isRefusing = false;
  for (const change of changes) {
    if (!(isRefusing && KINDS_BLOCKED_BY_FENCE.has(change.kind))) kept.push(change);
    if (change.kind !== "alarm") continue;
    const listed = listedByType.get(change.type) ?? new Set();
    listedByType.set(change.type, listed);
    if (change.isRaised) {
      if (listed.size === 0) isRefusing = change.type === CORRUPT_ALARM && fences.includes(change.id);
      listed.add(change.id);
    } else {
      isRefusing = false;
      listed.delete(change.id);
    }
  }
  return kept;
}
