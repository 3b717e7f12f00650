/** What etcd's clients ask about the cluster: its members, and the state of one. */
import { bytesTag } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage, type Field } from "../../../base/protobuf/message-writer.ts";
import type { Capacity } from "../../../engine/node/upkeep/capacity.ts";
import { pause, type Clock } from "../../../engine/node/clock.ts";
import type { Node } from "../../../engine/node/node.ts";
import { serverHealth } from "../../http/member-health.ts";
import type { Members } from "../../members.ts";
import { hangs, serverProblems } from "../../../client/problems.ts";
import { NO_NEEDS } from "../../../auth/rights.ts";
import { alarmText } from "./alarm-service.ts";
import { ETCD_VERSION } from "../header.ts";
import { healthService } from "./health-service.ts";
import { method, type EtcdContext, type EtcdMethod, type Serve } from "../method.ts";

/** etcdctl waits for 5 s. */
const MAX_DEFRAGMENT_MS = 3000;
const DEFRAGMENT_POLL_MS = 100;

/** The field `downgradeInfo`, which etcd always sends. */
const NO_DOWNGRADE = Buffer.from([bytesTag(13), 0]);

export interface ClusterContext extends EtcdContext {
  readonly node: Node;
  readonly capacity: Capacity;
  readonly clock: Clock;
  readonly members: Members;
  readonly maxLearners: number;
  readonly clusterId: string;
}

export function clusterService(context: ClusterContext): readonly EtcdMethod[] {
  const { headers, node, machine, access, rights, members, capacity, clock } = context;

  const memberList: Serve = async (_, request, call) => {
    // The field `linearizable`.
    if (request.length > 0) await access.ready(call, NO_NEEDS);
    else await access.resumed(call);
    rights.check(call, NO_NEEDS);
    return Buffer.concat([headers.field(0), encodeMessage(memberFields(2, members))]);
  };

  const status: Serve = async (_context, _request, call) => {
    await access.resumed(call);
    rights.check(call, NO_NEEDS);
    const { leaderId, currentTerm, lastLogIndex, configuration, id, diskFull } = node.status();
    const { size, liveBytes } = machine.store.segments;
    const isLearner = configuration.some((member) => member.id === id && !member.voter);
    const fields: readonly Field[] = [
      [2, ETCD_VERSION],
      [3, Math.max(1, size)],
      [4, leaderId === null ? 0 : members.memberIdOf(leaderId)],
      [5, lastLogIndex],
      [6, currentTerm],
      [7, machine.appliedIndex],
      ...(leaderId === null ? [[8, "etcdserver: no leader"] as const] : []),
      ...(node.stall === "disk" ? [[8, "the disk hangs"] as const] : []),
      ...(diskFull ? [[8, "the disk is full"] as const] : []),
      ...machine.clusterInfo.alarms.map((alarm) => [8, alarmText(members, alarm)] as const),
      [9, Math.max(1, liveBytes)],
      [10, Number(isLearner)],
      [11, ETCD_VERSION],
      [12, capacity.quotaBytes],
    ];
    return Buffer.concat([headers.field(machine.revision), encodeMessage(fields), NO_DOWNGRADE]);
  };

  const deadBytes = (): number => machine.store.segments.size - machine.store.byteLength;

  // Space comes back by itself. This waits for that, so that an alarm NOSPACE which is disarmed next does not return.
  const defragment: Serve = async (_context, _request, call) => {
    rights.check(call, NO_NEEDS);
    const endMs = clock.nowMs() + MAX_DEFRAGMENT_MS;
    for (let before = -1; (machine.store.isFreeing || before !== deadBytes()) && clock.nowMs() < endMs;) {
      before = deadBytes();
      await pause(clock, DEFRAGMENT_POLL_MS);
    }
    return Buffer.alloc(0);
  };

  // As in etcd, neither an alarm nor a missing leader counts: a liveness probe would restart the member in vain.
  const isServing = async (): Promise<boolean> =>
    !hangs(serverProblems(serverHealth(node, machine, capacity)));

  return [
    ["/etcdserverpb.Cluster/MemberList", method(context, memberList)],
    ["/etcdserverpb.Maintenance/Status", method(context, status)],
    // etcd answers this one without a header.
    ["/etcdserverpb.Maintenance/Defragment", method(context, defragment)],
    ...healthService(isServing, context.queue),
  ];
}

/** Returns members as the field `number` of a response. */
export function memberFields(
  number: number,
  members: Members,
  listed: ReturnType<Members["list"]> = members.list(),
): readonly Field[] {
  return listed.map(({ id, name, peerUrls, clientUrls, isLearner }) => {
    const fields: readonly Field[] = [
      [1, members.memberIdOf(id)],
      [2, name],
      ...peerUrls.map((url) => [3, url] as const),
      ...clientUrls.map((url) => [4, url] as const),
      [5, Number(isLearner)],
    ];
    return [number, encodeMessage(fields)];
  });
}
