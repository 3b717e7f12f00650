/**
 * etcd's Alarm call. Alarms that clients activate are replicated. A full disk is also listed as a NOSPACE alarm, which
 * clears automatically.
 */
import { isSameAlarm, NO_SPACE, type Alarm } from "../../../engine/kv/cluster-info.ts";
import type { Node } from "../../../engine/node/node.ts";
import { NO_PERMISSIONS } from "../../../auth/rights.ts";
import { encodeFields, messageDecoder, type Etcd } from "../../../net/wire/etcd-codec.ts";
import { argumentError, etcdError } from "../../../net/wire/etcd-errors.ts";
import { alarmMemberOf } from "../../../engine/node/checks/corruption-alarms.ts";
import type { Members } from "../../members.ts";
import type { EtcdContext } from "../context.ts";
import { type Handler, type ServedMethod, serveUnary } from "../../calls/pipeline.ts";
import { RPC } from "../../../net/methods.ts";
import { decodeWithinLimits } from "../../../net/requests/request-cursor.ts";

/** Values of AlarmAction. */
const ACTIVATE = 1;
const DEACTIVATE = 2;

/** The names of the values of AlarmType. */
const TYPES = ["NONE", "NOSPACE", "CORRUPT"];
const NONE = 0;

type MemberIds = Pick<Members, "memberIdOf" | "serverIdOf">;

export interface AlarmContext extends EtcdContext {
  readonly members: MemberIds;
  readonly node: Pick<Node, "status" | "health">;
}

export function alarmMethod(context: AlarmContext): ServedMethod {
  const { headers, node, machine, access, rights, members } = context;
  const encoded = (alarms: readonly Alarm[]): Buffer =>
    encodeFields("AlarmResponse", {
      alarms: alarms.map((alarm) => ({ memberID: etcdMemberIdOf(members, alarm), alarm: alarm.type })),
    });
  const respond = (alarms: readonly Alarm[]): Buffer =>
    Buffer.concat([headers.field(machine.revision), encoded(alarms)]);

  const list = (request: Buffer): Buffer => {
    const wanted = alarmOf(decodeWithinLimits(request, messageDecoder("AlarmRequest"))).type;
    const { id, diskFull } = node.status();
    const ofDisk = { member: alarmMemberOf(id), type: NO_SPACE };
    const { alarms } =
      diskFull || node.health.isDiskShort
        ? machine.clusterInfo.withChange({ kind: "alarm", alarm: ofDisk, isActive: true })
        : machine.clusterInfo;
    return encoded(alarms.filter(({ type }) => wanted === NONE || type === wanted));
  };
  const listAtLeader = access.atLeader(RPC.Maintenance.Alarm.path, list);

  const serve: Handler<Etcd["AlarmRequest"]> = async (request, call, bytes) => {
    const { action } = request;
    const asked = alarmOf(request);
    const isActive = action === ACTIVATE;
    if (isActive || action === DEACTIVATE) {
      await access.ready(call, () => ["root"]);
      const alarm = toStoredAlarm(members, asked);
      const wasActive = machine.clusterInfo.alarms.some((each) => isSameAlarm(each, alarm));
      if (alarm.type === NONE || (!isActive && !wasActive)) return respond([]);
      await access.write(call, { kind: "clusterInfo", change: { kind: "alarm", alarm, isActive } });
      return respond([alarm]);
    }
    rights.check(call, NO_PERMISSIONS);
    // Fail while stalled: "etcdctl endpoint health" relies on this call, which etcd sends through the Raft log.
    if (node.health.stall !== null) throw etcdError("request timed out");
    // If this member's disk is full, answer locally to report that. Otherwise ask the leader, whose full disk would
    // stop all writes.
    const { diskFull } = node.status();
    if (diskFull) await access.resumed(call);
    const fields = diskFull ? list(bytes) : await listAtLeader(call, bytes, NO_PERMISSIONS);
    return Buffer.concat([headers.field(machine.revision), fields]);
  };
  return serveUnary(context, RPC.Maintenance.Alarm, serve);
}

/** Returns an alarm as etcd lists it among the errors of Status. */
export function alarmText(members: MemberIds, alarm: Alarm): string {
  const memberId = etcdMemberIdOf(members, alarm);
  return `${memberId === 0n ? "" : `memberID:${memberId} `}alarm:${TYPES[alarm.type] ?? alarm.type}`;
}

/** Converts an alarm's etcd member id to the form stored in the log. An unknown id, which etcd allows, is left unchanged. */
function toStoredAlarm(members: MemberIds, alarm: Alarm): Alarm {
  const id = members.serverIdOf(BigInt(alarm.member));
  return id === null ? alarm : { ...alarm, member: alarmMemberOf(id) };
}

function etcdMemberIdOf(members: MemberIds, { member }: Alarm): bigint {
  const id = members.serverIdOf(BigInt(member));
  return id === null ? BigInt(member) : members.memberIdOf(id);
}

function alarmOf({ memberID, alarm }: Etcd["AlarmRequest"]): Alarm {
  if (TYPES[alarm] === undefined) throw argumentError("unknown alarm type");
  return { member: String(memberID), type: alarm };
}
