/**
 * A fence blocks writes to etcd: it is a CORRUPT alarm for a member id that never existed. A fenced etcd still appends
 * changes of keys and leases to its WAL, and rejects them only when it applies them.
 *
 * Example: entry 100 raises the fence, and entries 101 to 105 are puts. A database at index 100 lacks no write, because
 * etcd rejects those five puts.
 *
 * Functions that take a BoltReader also throw the reader's errors.
 */
import { ProtoFields } from "../base/protobuf/proto-fields.ts";
import { CORRUPT_ALARM } from "../engine/kv/cluster-info.ts";
import type { BoltReader } from "./bbolt/reader.ts";
import { readProtoFieldAsId, type HexMemberOrClusterId } from "./items.ts";
import type { WalChange } from "./logged-change.ts";
import { BUCKETS } from "./schema.ts";
import type { EtcdLog } from "./wal.ts";

type WalChanges = EtcdLog["changes"];

const KINDS_BLOCKED_BY_FENCE: ReadonlySet<WalChange["kind"]> = new Set(["keys", "lease", "compaction"]);

/** Returns the member ids of the CORRUPT alarms in the database. */
export function readMemberIdsOfCorruptionAlarms(bolt: BoltReader): readonly HexMemberOrClusterId[] {
  return Array.from(bolt.items(BUCKETS.alarm), ({ key }) => new ProtoFields(key))
    .filter((alarm) => alarm.integerField(2) === CORRUPT_ALARM)
    .map((alarm) => readProtoFieldAsId(alarm, 1));
}

/**
 * Returns the WAL changes after `appliedIndex` that the database may lack.
 *
 * `fences` are the write-blocking alarms found in the database. They rule out two groups of changes:
 * - Changes before a fence. etcd applies entries in order, so a database that has the fence has them too.
 * - Changes that a fence made etcd reject. Other changes after the fence, such as adding a user, stay in the result.
 *
 * If the WAL no longer has the entry that raised a fence, all changes after `appliedIndex` are returned.
 */
export function possiblyUnappliedChanges(
  changes: WalChanges,
  appliedIndex: number,
  fences: readonly HexMemberOrClusterId[],
): WalChanges {
  const raisedAt = fences.flatMap((fence) => fenceActivationIndex(changes, appliedIndex, fence) ?? []);
  if (raisedAt.length < fences.length) return changes.filter(({ index }) => index > appliedIndex);
  // The database contains the fences, so etcd has applied the log up to every index in `raisedAt`. `appliedIndex` may
  // be lower, because etcd 3.4 does not advance it for every entry.
  const reachedIndex = Math.max(appliedIndex, ...raisedAt);
  // Also return the membership changes between `appliedIndex` and `reachedIndex`. The database has them, but the import
  // rebuilds the membership from the WAL.
  return withoutFencedWrites(changes, fences).filter(
    ({ kind, index }) => index > (kind === "member" ? appliedIndex : reachedIndex),
  );
}

/**
 * Returns the index of the WAL entry that raised `fence`, an alarm found in the database. Returns null if the WAL lacks
 * that entry.
 *
 * The alarm may have been raised several times. If it was active at `appliedIndex`, the last raise up to that index
 * counts. If it was not, the first raise after that index counts.
 */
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
 * A fence can be in etcd's alarm list without blocking writes. Up to 3.5, etcd enforces one alarm type at a time:
 * - Raising the first alarm of a type makes etcd enforce only that type. So a later NOSPACE alarm disables a fence.
 * - Raising a further alarm of an already listed type changes nothing.
 * - Clearing any alarm ends the enforcement, even if the fence stays listed.
 */
function withoutFencedWrites(changes: WalChanges, fences: readonly HexMemberOrClusterId[]): WalChanges {
  const listedByType = new Map<number, Set<HexMemberOrClusterId>>();
  const kept: WalChanges[number][] = [];
  let isRefusing = false;
  for (const change of changes) {
    if (!(isRefusing && KINDS_BLOCKED_BY_FENCE.has(change.kind))) kept.push(change);
    if (change.kind !== "alarm") continue;
    const listed = listedByType.getOrInsert(change.type, new Set());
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
