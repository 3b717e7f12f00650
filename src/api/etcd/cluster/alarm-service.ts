/**
 * etcd's Alarm call. Alarms that clients activate are replicated. A full disk is also listed as a NOSPACE alarm, which
 * clears automatically. An alarm that "raftkv follow" has raised is a fence, which no other client can disarm (rule Y9).
 */
import {
  withClusterInfoChange,
  isSameAlarm,
  NO_SPACE_ALARM,
  type Alarm,
} from "../../../engine/kv/cluster-info.ts";
import type { Node } from "../../../engine/node/node.ts";
import { NO_PERMISSIONS_REQUIRED } from "../../../auth/rights.ts";
import { encodeFields, messageDecoder, type EtcdMessages } from "../../../net/wire/etcd-codec.ts";
import { STATUS } from "../../../net/grpc/status.ts";
import { argumentError, etcdError, grpcErrorWithReason } from "../../../net/wire/etcd-errors.ts";
import { alarmMemberId } from "../../../engine/node/checks/corruption-alarms.ts";
import type { Members } from "../../members.ts";
import type { EtcdContext } from "../context.ts";
import { type Handler, type ServedMethod, serveUnary } from "../../calls/pipeline.ts";
import { RPC } from "../../../net/methods.ts";
import { decodeWithinLimits } from "../../../net/requests/request-cursor.ts";

/** The metadata key by which "raftkv follow" marks its Alarm calls. It guards against mistakes, and proves no right. */
export const FENCE_HEADER = "raftkv-fence";

const PROTECTED_FENCE_ERROR = grpcErrorWithReason(
  "other",
  STATUS.failedPrecondition,
  'etcdserver: this alarm is the fence of "raftkv follow", and disarming it could lose writes. Finish the takeover, or ' +
    'run "raftkv follow takeover SOURCE --abort". Without a standby, run "raftkv follow fence SOURCE --abort". Both ' +
    "need release 0.9 or later, also at a frontend",
);

/** Values of AlarmAction. */
const ALARM_ACTION_ACTIVATE = 1;
const ALARM_ACTION_DEACTIVATE = 2;

/** The names of the values of AlarmType. */
const ALARM_TYPE_NAMES = ["NONE", "NOSPACE", "CORRUPT"];
const ALARM_TYPE_NONE = 0;

type MemberIdMapping = Pick<Members, "toEtcdMemberId" | "fromAlarmMemberId">;

export interface AlarmContext extends EtcdContext {
  readonly members: MemberIdMapping;
  readonly node: Pick<Node, "status" | "health">;
}

export function createAlarmMethod(context: AlarmContext): ServedMethod {
  const { headerEncoder, node, machine, access, authorizer, members } = context;
  const encoded = (alarms: readonly Alarm[]): Buffer =>
    encodeFields("AlarmResponse", {
      alarms: alarms.map((alarm) => ({ memberID: etcdMemberIdOf(members, alarm), alarm: alarm.type })),
    });
  const respond = (alarms: readonly Alarm[]): Buffer =>
    Buffer.concat([headerEncoder.encodeHeaderField(machine.revision), encoded(alarms)]);

  const list = (request: Buffer): Buffer => {
    const wanted = alarmFromRequest(decodeWithinLimits(request, messageDecoder("AlarmRequest"))).type;
    const { id, diskFull } = node.status();
    const ofDisk = { member: alarmMemberId(id), type: NO_SPACE_ALARM };
    const { alarms } =
      diskFull || node.health.isDiskNearlyFull
        ? withClusterInfoChange(machine.clusterInfo, { kind: "alarm", alarm: ofDisk, isActive: true })
        : machine.clusterInfo;
    return encoded(alarms.filter(({ type }) => wanted === ALARM_TYPE_NONE || type === wanted));
  };
  const listAtLeader = access.registerHandlerToRunOnLeader(RPC.Maintenance.Alarm.path, list);

  const serve: Handler<EtcdMessages["AlarmRequest"]> = async (request, call, bytes) => {
    const { action } = request;
    const asked = alarmFromRequest(request);
    const isActive = action === ALARM_ACTION_ACTIVATE;
    if (isActive || action === ALARM_ACTION_DEACTIVATE) {
      await access.prepareLinearizableRead(call, () => ["root"]);
      const alarm = toStoredAlarm(members, asked);
      const present = machine.clusterInfo.alarms.find((each) => isSameAlarm(each, alarm));
      if (alarm.type === ALARM_TYPE_NONE || (!isActive && present === undefined)) return respond([]);
      const isFromFollow = call.header(FENCE_HEADER) !== null;
      const wasProtected = present?.isProtectedFence === true;
      if (!isActive && wasProtected && !isFromFollow) throw PROTECTED_FENCE_ERROR;
      const stored = isFromFollow || wasProtected ? { ...alarm, isProtectedFence: true } : alarm;
      await access.write(call, { kind: "clusterInfo", change: { kind: "alarm", alarm: stored, isActive } });
      return respond([alarm]);
    }
    authorizer.check(call, NO_PERMISSIONS_REQUIRED);
    // Fail if this member is stalled. In etcd, the Alarm call goes through the Raft log, so it times out on a stalled
    // member. "etcdctl endpoint health" relies on that to detect a stall.
    if (node.health.stallCause !== null) throw etcdError("request timed out");
    // A full disk is listed as a NOSPACE alarm. If this member's disk is full, answer locally, so that the list shows
    // it. Otherwise ask the leader, because a full disk there would stop all writes.
    const { diskFull } = node.status();
    if (diskFull) await access.waitForRestartCatchUp(call);
    const fields = diskFull ? list(bytes) : await listAtLeader(call, bytes, NO_PERMISSIONS_REQUIRED);
    return Buffer.concat([headerEncoder.encodeHeaderField(machine.revision), fields]);
  };
  return serveUnary(context, RPC.Maintenance.Alarm, serve);
}

/** Formats an alarm as etcd does in the `errors` field of a Status response. */
export function alarmText(members: MemberIdMapping, alarm: Alarm): string {
  const memberId = etcdMemberIdOf(members, alarm);
  return `${memberId === 0n ? "" : `memberID:${memberId} `}alarm:${ALARM_TYPE_NAMES[alarm.type] ?? alarm.type}`;
}

/** Converts an alarm's etcd member id to the form stored in the log. An unknown id, which etcd allows, is left unchanged. */
function toStoredAlarm(members: MemberIdMapping, alarm: Alarm): Alarm {
  const id = members.fromAlarmMemberId(BigInt(alarm.member));
  return id === null ? alarm : { ...alarm, member: alarmMemberId(id) };
}

function etcdMemberIdOf(members: MemberIdMapping, { member }: Alarm): bigint {
  const id = members.fromAlarmMemberId(BigInt(member));
  return id === null ? BigInt(member) : members.toEtcdMemberId(id);
}

function alarmFromRequest({ memberID, alarm }: EtcdMessages["AlarmRequest"]): Alarm {
  if (ALARM_TYPE_NAMES[alarm] === undefined) throw argumentError("unknown alarm type");
  return { member: String(memberID), type: alarm };
}
