/** Decides which CORRUPT alarms to raise or clear from the members' state hashes at one index (rules D3, D4). */
import { CORRUPT, UNKNOWN_MEMBER_ID, type Alarm, type InfoChange } from "../../kv/cluster-info.ts";
import type { Configuration } from "../../raft/configuration.ts";
import type { LogIndex, MemberId } from "../../raft/entry.ts";
import { smallIdOf } from "../../storage/member-ids.ts";

/** Returns the id by which alarms in the log refer to a member: its short numeric id, not the 64-bit id of etcd's API. */
export function alarmMemberOf(id: MemberId): string {
  return String(smallIdOf(id));
}

/** Returns the alarm changes to propose. `hashes` omits members that did not answer. Alarms set by clients are never cleared. */
export function alarmChanges(
  index: LogIndex,
  hashes: ReadonlyMap<MemberId, string>,
  configuration: Configuration,
  alarms: readonly Alarm[],
): readonly InfoChange[] {
  const active = new Map(alarms.filter(({ type }) => type === CORRUPT).map((alarm) => [alarm.member, alarm]));
  const alarmOf = (member: string): Alarm =>
    active.get(member) ?? { member, type: CORRUPT, isAutomatic: true };
  const voters = configuration.filter(({ voter }) => voter);
  const votes = voters.flatMap(({ id }) => hashes.get(id) ?? []);
  const hash = votes.find((vote) => 2 * votes.filter((other) => other === vote).length > voters.length);
  if (hash === undefined) {
    const isNew = new Set(votes).size > 1 && !active.has(UNKNOWN_MEMBER_ID);
    return isNew ? [{ kind: "alarm", alarm: alarmOf(UNKNOWN_MEMBER_ID), isActive: true }] : [];
  }
  const unconfirmed = configuration.map(({ id }) => id).filter((id) => hashes.get(id) !== hash);
  const ended = [...active.values()].filter(
    ({ member, isAutomatic }) => isAutomatic === true && !unconfirmed.map(alarmMemberOf).includes(member),
  );
  const raised = unconfirmed.filter((id) => hashes.has(id)).map((id) => alarmOf(alarmMemberOf(id)));
  const majority = { index, hash };
  return [
    ...raised.map((alarm): InfoChange => ({ kind: "alarm", alarm: { ...alarm, majority }, isActive: true })),
    ...ended.map((alarm): InfoChange => ({ kind: "alarm", alarm, isActive: false })),
  ];
}
