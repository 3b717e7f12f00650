/** etcd's MemberList, Status and Defragment calls, and the gRPC health check. */
import type { StoreCapacity } from "../../../engine/node/maintenance/capacity.ts";
import { pause, type Clock } from "../../../base/clock.ts";
import type { Node } from "../../../engine/node/node.ts";
import { collectServerHealth } from "../../http/member-health.ts";
import type { Members } from "../../members.ts";
import { isNotServing, serverProblems } from "../../../health/problems.ts";
import { NO_PERMISSIONS_REQUIRED } from "../../../auth/rights.ts";
import { alarmText } from "./alarm-service.ts";
import type { EtcdMessages } from "../../../net/wire/etcd-codec.ts";
import { ETCD_VERSION } from "../header.ts";
import { healthService } from "./health-service.ts";
import type { EtcdContext } from "../context.ts";
import { type Handler, type ServedMethod, serveUnary } from "../../calls/pipeline.ts";
import { RPC } from "../../../net/methods.ts";
import { withUrlsThatClientCanUse } from "./reachable-urls.ts";
import type { Authenticator } from "../../../auth/identity.ts";

/** The longest that Defragment waits. It is below etcdctl's timeout of 5 s. */
const MAX_DEFRAGMENT_WAIT_MS = 3000;
const DEFRAGMENT_POLL_MS = 100;

export interface ClusterContext extends EtcdContext {
  readonly node: Node;
  readonly capacity: StoreCapacity;
  readonly clock: Clock;
  readonly members: Members;
  readonly maxLearners: number;
  readonly needsClientCertificates?: boolean;
  readonly authenticator: Authenticator;
  readonly clusterId: string;
}

export function clusterService(context: ClusterContext): readonly ServedMethod[] {
  const { headerEncoder, node, machine, access, authorizer, members, capacity, clock } = context;

  const memberList: Handler<EtcdMessages["MemberListRequest"]> = async ({ linearizable }, call) => {
    if (linearizable) await access.prepareLinearizableRead(call, NO_PERMISSIONS_REQUIRED);
    else await access.waitForRestartCatchUp(call);
    authorizer.check(call, NO_PERMISSIONS_REQUIRED);
    const isRefused =
      context.needsClientCertificates === true &&
      context.authenticator.identityIgnoringToken(call).kind === "anonymous";
    const listed = withUrlsThatClientCanUse(members.list(), node.status().id, call, isRefused);
    return headerEncoder.encodeResponse(0, "MemberListResponse", { members: toEtcdMembers(members, listed) });
  };

  const status: Handler = async (_, call) => {
    await access.waitForRestartCatchUp(call);
    authorizer.check(call, NO_PERMISSIONS_REQUIRED);
    const { leaderId, currentTerm, lastLogIndex, configuration, id, diskFull } = node.status();
    const { fileBytes, liveBytes } = machine.store.usage;
    const isLearner = configuration.some((member) => member.id === id && !member.voter);
    return headerEncoder.encodeResponse(machine.revision, "StatusResponse", {
      version: ETCD_VERSION,
      dbSize: Math.max(1, fileBytes),
      leader: leaderId === null ? 0 : members.toEtcdMemberId(leaderId),
      raftIndex: lastLogIndex,
      raftTerm: currentTerm,
      raftAppliedIndex: machine.appliedIndex,
      errors: [
        ...(leaderId === null ? ["etcdserver: no leader"] : []),
        ...(node.health.stallCause === "disk" ? ["the disk hangs"] : []),
        ...(diskFull || node.health.isDiskNearlyFull ? ["the disk is full"] : []),
        ...machine.clusterInfo.alarms.map((alarm) => alarmText(members, alarm)),
      ],
      dbSizeInUse: Math.max(1, liveBytes),
      isLearner,
      storageVersion: ETCD_VERSION,
      dbSizeQuota: capacity.quotaBytes,
      // etcd sends this field even when it is empty.
      downgradeInfo: {},
    });
  };

  const deadBytes = (): number => machine.store.usage.fileBytes - machine.store.usage.liveBytes;

  // Disk space is reclaimed automatically, so Defragment only waits for the reclaiming to finish. Operators usually
  // disarm the NOSPACE alarm next, and it would be raised again if the space were still in use.
  const defragment: Handler = async (_, call) => {
    authorizer.check(call, NO_PERMISSIONS_REQUIRED);
    const endMs = clock.nowMs() + MAX_DEFRAGMENT_WAIT_MS;
    for (
      let before = -1;
      (machine.store.usage.hasVersionsToFree || before !== deadBytes()) && clock.nowMs() < endMs;
    ) {
      before = deadBytes();
      await pause(clock, DEFRAGMENT_POLL_MS);
    }
    return Buffer.alloc(0);
  };

  // As in etcd, an alarm or a missing leader does not fail the health check: a liveness probe would restart the member
  // in vain.
  const isServing = async (): Promise<boolean> =>
    !isNotServing(serverProblems(collectServerHealth(node, machine, capacity)));

  return [
    serveUnary(context, RPC.Cluster.MemberList, memberList),
    serveUnary(context, RPC.Maintenance.Status, status),
    // etcd's Defragment response has no header.
    serveUnary(context, RPC.Maintenance.Defragment, defragment),
    ...healthService(isServing, context.queue),
  ];
}

/** Converts members to etcd's Member messages. */
export function toEtcdMembers(
  members: Members,
  listed: ReturnType<Members["list"]> = members.list(),
): readonly EtcdMessages["Member"][] {
  return listed.map(({ id, name, peerUrls, clientUrls, isLearner }) => {
    return { ID: members.toEtcdMemberId(id), name, peerURLs: peerUrls, clientURLs: clientUrls, isLearner };
  });
}
