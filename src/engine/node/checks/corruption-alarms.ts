/** Compares the members' state hashes at one log index, and decides which CORRUPT alarms to raise or clear (rules D3, D4). */
import {
  CORRUPT_ALARM,
  UNKNOWN_MEMBER_ID,
  type Alarm,
  type ClusterInfoChange,
} from "../../kv/cluster-info.ts";
import type { Configuration } from "../../raft/configuration.ts";
import type { LogIndex, MemberId } from "../../raft/entry.ts";
import { legacyMemberId } from "../../storage/member-ids.ts";

/** Returns the id by which alarms in the log refer to a member: its short numeric id, not the 64-bit id of etcd's API. */
export function alarmMemberId(id: MemberId): string {
  return String(legacyMemberId(id));
}

/** Returns the alarm changes to propose. `hashes` omits members that did not answer. Alarms set by clients are never cleared. */
export function alarmChangesToPropose(
  index: LogIndex,
  hashes: ReadonlyMap<MemberId, string>,
  configuration: Configuration,
  alarms: readonly Alarm[],
): readonly ClusterInfoChange[] {
  const active = new Map(
    alarms.filter(({ type }) => type === CORRUPT_ALARM).map((alarm) => [alarm.member, alarm]),
  );
  const alarmOf = (member: string): Alarm =>
    active.get(member) ?? { member, type: CORRUPT_ALARM, isAutomatic: true };
  const voters = configuration.filter(({ voter }) => voter);
  const votes = voters.flatMap(({ id }) => hashes.get(id) ?? []);
  const hash = votes.find((vote) => 2 * votes.filter((other) => other === vote).length > voters.length);
  if (hash === undefined) {
    const isNew = new Set(votes).size > 1 && !active.has(UNKNOWN_MEMBER_ID);
    return isNew ? [{ kind: "alarm", alarm: alarmOf(UNKNOWN_MEMBER_ID), isActive: true }] : [];
  }
  const unconfirmed = configuration.map(({ id }) => id).filter((id) => hashes.get(id) !== hash);
  const ended = [...active.values()].filter(
    ({ member, isAutomatic }) => isAutomatic === true && !unconfirmed.map(alarmMemberId).includes(member),
  );
  const raised = unconfirmed.filter((id) => hashes.has(id)).map((id) => alarmOf(alarmMemberId(id)));
  const majority = { index, hash };
  return [
    ...raised.map((alarm): ClusterInfoChange => ({
      kind: "alarm",
      alarm: { ...alarm, majority },
      isActive: true,
    })),
    ...ended.map((alarm): ClusterInfoChange => ({ kind: "alarm", alarm, isActive: false })),
  ];
}
