/** `raftkv alarm …`: lists and disarms the alarms that refuse writes. */
import { RaftKvError } from "../../../base/errors.ts";
import type { EtcdClient } from "../../../client/commands/etcd-client.ts";
import type { FrontendClient } from "../../../client/commands/frontend-client.ts";
import { isUnimplemented } from "../../../client/core/classify.ts";
import { mostUpToDateStatus } from "../../../health/advice.ts";
import type { MemberStatus } from "../../../net/wire/wire.ts";
import { isMemberIdOfFenceAlarm } from "../../../standby/rpc/fence.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { booleanFlag } from "../../shared/command.ts";
import { successResult, verdictResult } from "../../shared/result.ts";
import { renderTable } from "../../shared/table.ts";
import { hexToSignedId, signedIdToHex } from "./etcd-member.ts";

/** The meaning of each kind of alarm, and the next step. */
const ADVICE = {
  noSpace:
    'A disk is full, or the quota is reached. Delete keys and run "raftkv compact", or add space. The alarm of a disk ' +
    'then ends by itself, and that of the quota with "raftkv alarm disarm".',
  corrupt:
    'The data of the members differs, or a client has raised the alarm. If "raftkv check" finds no member that ' +
    'differs, run "raftkv alarm disarm --corrupt".',
  diverged:
    'The data of this member differs from that of the majority. Replacing its files ends the alarm: see "raftkv check".',
  fence:
    '"raftkv follow" has fenced this cluster for a takeover or a move. Finish that command, or repeat it with --abort.',
};

interface ActiveAlarm {
  readonly alarm: "NOSPACE" | "CORRUPT";
  readonly kind: keyof typeof ADVICE;
  /** The hexadecimal member id of the alarm. It may be one that no member has. */
  readonly etcdId: string;
  readonly serverId: number | null;
}

export const alarmListCommand = defineClientCommand({
  name: "alarm list",
  summary: "List the active alarms, and how to end each",
  defaultTimeoutSeconds: 5,
  async run({ etcd, frontend }) {
    const alarms = await fetchAlarms(etcd, frontend);
    if (alarms.length === 0) return successResult("no alarm is active", { alarms });
    const rows = alarms.map(({ alarm, serverId, etcdId }) => [alarm, serverId, etcdId]);
    return successResult(renderTable(["ALARM", "SERVER", "ETCD ID"], rows), { alarms }, adviceFor(alarms));
  },
});

export const alarmDisarmCommand = defineClientCommand({
  name: "alarm disarm",
  summary: "End the alarm NOSPACE, after you have freed space or raised the quota",
  details:
    'It never ends the fence of "raftkv follow", or the alarm of a member whose data differs from that of the majority. ' +
    "The alarm of a full disk ends by itself. The exit code is 1 if an alarm remains.",
  options: { corrupt: booleanFlag('Also end the alarm CORRUPT. First run "raftkv check"') },
  defaultTimeoutSeconds: 10,
  async run({ corrupt, etcd, frontend }) {
    const alarms = await fetchAlarms(etcd, frontend);
    // Up to etcd 3.5, disarming NOSPACE also disables a fence.
    const isFenced = alarms.some(({ kind }) => kind === "fence");
    const chosen = isFenced
      ? []
      : alarms.filter(({ kind }) => kind === "noSpace" || (corrupt && kind === "corrupt"));
    const disarmed: ActiveAlarm[] = [];
    for (const each of chosen) {
      const memberID = hexToSignedId(each.etcdId);
      const ended = await etcd.call("Maintenance/Alarm", {
        action: "DEACTIVATE",
        memberID,
        alarm: each.alarm,
      });
      if (ended.alarms.length > 0) disarmed.push(each);
    }
    const remaining = chosen.length === 0 ? alarms : await fetchAlarms(etcd, frontend);
    const ok = remaining.length === 0;
    const nothing = ok ? "no alarm is active" : null;
    const stdout = disarmed.length === 0 ? nothing : `disarmed ${namesOf(disarmed)}`;
    const stderr = ok ? null : `still active: ${namesOf(remaining)}\n${adviceFor(remaining)}`;
    return verdictResult(ok, stdout, { ok, disarmed, alarms: remaining }, stderr);
  },
});

async function fetchAlarms(etcd: EtcdClient, frontend: FrontendClient): Promise<readonly ActiveAlarm[]> {
  const { alarms } = await etcd.call("Maintenance/Alarm", { action: "GET" }).catch((error: unknown) => {
    // The same method also changes alarms, so the client cannot tell that this call has changed nothing.
    if (!(error instanceof RaftKvError) || error.code !== "unknownOutcome") throw error;
    throw new RaftKvError("unavailable", 'the cluster did not list its alarms: see "raftkv status"', {
      cause: error,
    });
  });
  const members = alarms.length === 0 ? [] : await fetchMembers(frontend);
  const diverged = mostUpToDateStatus(members)?.diverged ?? [];
  return alarms.map(({ alarm, memberID }): ActiveAlarm => {
    const etcdId = signedIdToHex(memberID);
    const serverId = members.find((member) => member.etcdId === etcdId)?.id ?? null;
    if (alarm === "NOSPACE") return { alarm, kind: "noSpace", etcdId, serverId };
    if (isMemberIdOfFenceAlarm(BigInt(memberID)))
      return { alarm: "CORRUPT", kind: "fence", etcdId, serverId };
    const kind = diverged.some(({ id }) => id === serverId) ? "diverged" : "corrupt";
    return { alarm: "CORRUPT", kind, etcdId, serverId };
  });
}

/** Resolves to no members if the cluster is etcd. */
async function fetchMembers(frontend: FrontendClient): Promise<readonly MemberStatus[]> {
  try {
    return (await frontend.call("Status", {})).members;
  } catch (error) {
    if (isUnimplemented(error)) return [];
    throw error;
  }
}

function namesOf(alarms: readonly ActiveAlarm[]): string {
  return [...new Set(alarms.map(({ alarm }) => alarm))].join(" and ");
}

function adviceFor(alarms: readonly ActiveAlarm[]): string {
  return [...new Set(alarms.map(({ alarm, kind }) => `${alarm}: ${ADVICE[kind]}`))].join("\n");
}
