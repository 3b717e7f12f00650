/**
 * A fence is the alarm CORRUPT for a member that never existed. etcd then refuses to change keys and leases, but only when it
 * applies a request, so its log goes on growing. Functions that get a BoltReader throw as it does.
 */
import { CORRUPT } from "../engine/kv/cluster-info.ts";
import type { BoltReader } from "./bbolt/reader.ts";
import { idOf, numberAt, type EtcdId } from "./items.ts";
import type { LoggedChange } from "./logged-change.ts";
import { BUCKETS } from "./schema.ts";
import type { EtcdLog } from "./wal.ts";

type Changes = EtcdLog["changes"];

const REFUSED_KINDS: ReadonlySet<LoggedChange["kind"]> = new Set(["keys", "lease", "compaction"]);

/** Returns the member ids of the alarms CORRUPT in the database. */
export function corruptAlarmsIn(bolt: BoltReader): readonly EtcdId[] {
  const alarms = [...bolt.items(BUCKETS.alarm)].filter(({ key }) => numberAt(key, 2) === CORRUPT);
  return alarms.map(({ key }) => idOf(key, 1));
}

/**
 * Returns the changes after `appliedIndex`, without those that the database's `fences` show to be applied or refused.
 * Without the entry that raised a fence, nothing is known of what has happened to it since.
 */
export function unsettledChanges(changes: Changes, appliedIndex: number, fences: readonly EtcdId[]): Changes {
  const raisedAt = fences.flatMap((fence) => indexOfRaise(changes, appliedIndex, fence) ?? []);
  if (raisedAt.length < fences.length) return changes.filter(({ index }) => index > appliedIndex);
  // A database with a fence has applied all entries before it, also those that etcd 3.4 does not record.
  const reachedIndex = Math.max(appliedIndex, ...raisedAt);
  // Members are taken from the log, so it does not help that the database has them.
  return withoutRefused(changes, fences).filter(
    ({ kind, index }) => index > (kind === "member" ? appliedIndex : reachedIndex),
  );
}

/** Returns the earliest entry that can have put the fence into the database; null if the log lacks it. */
function indexOfRaise(changes: Changes, appliedIndex: number, fence: EtcdId): number | null {
  const alarms = changes.filter((change) => change.kind === "alarm");
  const own = alarms.filter(({ type, id }) => type === CORRUPT && id === fence);
  const applied = own.findLast(({ index }) => index <= appliedIndex);
  const raise = applied?.isRaised ? applied : own.find(({ index }) => index > appliedIndex);
  return raise?.isRaised ? raise.index : null;
}

/**
 * Until 3.5, etcd obeys only the type of alarm that was raised last, and none after one was lifted. So NOSPACE can end the effect
 * of a fence that is still listed. An alarm changes nothing if one of its type is listed already.
 */
function withoutRefused(changes: Changes, fences: readonly EtcdId[]): Changes {
  const listedByType = new Map<number, Set<EtcdId>>();
  const kept: Changes[number][] = [];
  let isRefusing = false;
  for (const change of changes) {
    if (!(isRefusing && REFUSED_KINDS.has(change.kind))) kept.push(change);
    if (change.kind !== "alarm") continue;
    const listed = listedByType.get(change.type) ?? new Set();
    listedByType.set(change.type, listed);
    if (change.isRaised) {
      if (listed.size === 0) isRefusing = change.type === CORRUPT && fences.includes(change.id);
      listed.add(change.id);
    } else {
      isRefusing = false;
      listed.delete(change.id);
    }
  }
  return kept;
}
