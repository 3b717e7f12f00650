/** What etcd's clients ask about the cluster: its members, the state of one, and whether it serves. */
import { integerTag, type MessageCursor } from "../../base/message-cursor.ts";
import { encodeMessage, type Field } from "../../base/message-writer.ts";
import { GrpcError, STATUS } from "../../grpc/status.ts";
import type { Clock } from "../../node/clock.ts";
import type { Node } from "../../node/node.ts";
import type { Member } from "../../raft/entry.ts";
import { incomingTls } from "../../rpc/tls.ts";
import { NO_NEEDS } from "../rights.ts";
import { ETCD_VERSION, memberIdOf } from "./header.ts";
import { decoded, method, type EtcdContext, type EtcdMethod, type Serve } from "./method.ts";

const ALARM = "/etcdserverpb.Maintenance/Alarm";

/** Values of AlarmAction. */
const ACTIVATE = 1;
const DEACTIVATE = 2;

/** Values of AlarmType. */
const ALL_ALARMS = 0;
const NO_SPACE = 1;

/** ServingStatus of grpc.health.v1. */
const SERVING = 1;

export interface ClusterContext extends EtcdContext {
  readonly node: Node;
  readonly clock: Clock;
  /** Returns "host:port". */
  readonly addressOf: (member: Member) => string;
}

export function clusterService(context: ClusterContext): readonly EtcdMethod[] {
  const { headers, node, machine, access, rights } = context;

  const memberList: Serve = async (_, request, call) => {
    // The field `linearizable`.
    if (request.length > 0) await access.ready(call, NO_NEEDS);
    else rights.check(call, NO_NEEDS);
    return Buffer.concat([headers.field(0), encodeMessage(membersField(context))]);
  };

  const status: Serve = async (_context, _request, call) => {
    rights.check(call, NO_NEEDS);
    const { leaderId, currentTerm, lastLogIndex, configuration, id, diskFull } = node.status();
    const sizeBytes = Math.max(1, machine.store.byteLength);
    const isLearner = configuration.some((member) => member.id === id && !member.voter);
    const fields: readonly Field[] = [
      [2, ETCD_VERSION],
      [3, sizeBytes],
      [4, leaderId === null ? 0 : memberIdOf(leaderId)],
      [5, lastLogIndex],
      [6, currentTerm],
      [7, machine.appliedIndex],
      ...(leaderId === null ? [[8, "etcdserver: no leader"] as const] : []),
      ...(diskFull ? [[8, "the disk is full"] as const] : []),
      [9, sizeBytes],
      [10, Number(isLearner)],
    ];
    return Buffer.concat([headers.field(machine.revision), encodeMessage(fields)]);
  };

  /** Lists the full disk of this server, or else that of the leader, which stops all writes. */
  const alarm: Serve = async (_, request, call) => {
    const { action, type } = decoded(request, decodeAlarmRequest);
    rights.check(call, NO_NEEDS);
    if (action === ACTIVATE) throw new GrpcError(STATUS.unimplemented, "alarms begin when a disk is full");
    // An alarm ends when there is free disk space.
    if (action === DEACTIVATE) return headers.field(machine.revision);
    const { id, diskFull } = node.status();
    if (diskFull && (type === ALL_ALARMS || type === NO_SPACE)) {
      const fields: readonly Field[] = [
        [1, memberIdOf(id)],
        [2, NO_SPACE],
      ];
      return Buffer.concat([headers.field(machine.revision), encodeMessage([[2, encodeMessage(fields)]])]);
    }
    return (await access.atLeader(call, ALARM, request, NO_NEEDS)) ?? headers.field(machine.revision);
  };

  const defragment: Serve = async (_context, _request, call) => {
    rights.check(call, NO_NEEDS);
    return Buffer.alloc(0);
  };

  return [
    ["/etcdserverpb.Cluster/MemberList", method(context, memberList)],
    [ALARM, method(context, alarm)],
    ["/etcdserverpb.Maintenance/Status", method(context, status)],
    // Memory and files need no help. etcd answers this one without a header.
    ["/etcdserverpb.Maintenance/Defragment", method(context, defragment)],
    ["/grpc.health.v1.Health/Check", method(context, async () => encodeMessage([[1, SERVING]]))],
  ];
}

/** Returns the repeated field `members` of responses. */
export function membersField({ node, addressOf }: ClusterContext): readonly Field[] {
  const scheme = incomingTls() === null ? "http" : "https";
  return node.status().configuration.map((member) => {
    const url = `${scheme}://${addressOf(member)}`;
    const fields: readonly Field[] = [
      [1, memberIdOf(member.id)],
      [2, `server-${member.id}`],
      [3, url],
      [4, url],
      [5, Number(!member.voter)],
    ];
    return [2, encodeMessage(fields)];
  });
}

function decodeAlarmRequest(cursor: MessageCursor): { readonly action: number; readonly type: number } {
  let [action, type] = [0, ALL_ALARMS];
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === integerTag(1)) action = cursor.integer();
    else if (tag === integerTag(3)) type = cursor.integer();
    else cursor.skip(tag & 7);
  }
  return { action, type };
}
