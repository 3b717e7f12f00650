/**
 * Reports how near a member is to its resource limits, for the Status RPC. Nothing here waits for the disk, because
 * frontends need that RPC to find the leader.
 */
import type { LimitViolationTracker } from "../api/limits/limit-tally.ts";
import { processMemoryBudget } from "../api/rpc-server.ts";
import { demandsMemberProof, type Stage } from "../auth/admit.ts";
import { accessSettingsOf } from "./access/member-guard.ts";
import { admissionAtClientPorts } from "./access/client-port-rules.ts";
import { isLoopback } from "../base/loopback.ts";
import { isSocketPath } from "../net/grpc/tcp-socket.ts";
import { QUOTA_KINDS, RATE_LIMIT_KINDS } from "../engine/kv/limits.ts";
import { sharedConnectionLimit } from "../net/grpc/server/connection-limit.ts";
import type { Vitals } from "../net/wire/wire.ts";
import type { Engine } from "./engine.ts";
import { isRootPasswordUnused } from "./membership/root-user.ts";
import type { MemberComponents } from "./options.ts";

/** Returns the member's resource use and limits; null until its memory and disk have been measured. */
export function collectVitals(
  server: MemberComponents,
  { node, machine, capacity }: Pick<Engine, "node" | "machine" | "capacity">,
  tally: LimitViolationTracker,
  stage: Stage,
): Vitals | null {
  const { options, metrics, fsyncMonitor, certificateMonitor, system, incidents } = server;
  const { resources } = capacity;
  if (resources === null) return null;
  const { quotaBytes } = options.config.space;
  const { longestRecentFsyncMsIfDiskSlow } = fsyncMonitor;
  const { connectionCountWithoutOverflow, maxConnections } = sharedConnectionLimit.get();
  const { narrowLinkBytesPerSecond, pauseAsLeaderMs, ownReport } = node.placement;
  return {
    memoryBytes: system.anonymousMemoryBytes(),
    memoryLimitBytes: resources.memoryLimitBytes,
    indexBytes: Math.round(machine.store.memoryBytes),
    indexLimitBytes: capacity.maxIndexBytes,
    storeBytes: capacity.quotaUsageBytes,
    ...(quotaBytes === null ? {} : { quotaBytes }),
    ...(resources.freeDiskBytes === null ? {} : { freeDiskBytes: resources.freeDiskBytes }),
    connections: connectionCountWithoutOverflow,
    connectionsLimit: maxConnections,
    ...(longestRecentFsyncMsIfDiskSlow === null ? {} : { slowSyncMs: longestRecentFsyncMsIfDiskSlow }),
    pauseMs: ownReport.loopDelay.pauseMs,
    ...(narrowLinkBytesPerSecond === null ? {} : { narrowLinkBytesPerSecond }),
    ...(pauseAsLeaderMs === null ? {} : { pauseAsLeaderMs }),
    ...certificateMonitor.statusFields,
    hasRecentRepair: metrics.repairs.hasRecentRepair,
    hasRefusingQuota: tally.wasAnyLimitRecentlyEnforced(QUOTA_KINDS),
    hasDelayingRate: tally.wasAnyLimitRecentlyEnforced(RATE_LIMIT_KINDS),
    ...(processMemoryBudget.get().gate.hasRecentlyStarved && { hasLongGateWaits: true }),
    ...incidents.vitals,
    ...(isRootPasswordUnused(server, machine) && { hasUnusedRootPassword: true }),
    peerAccess: describePeerAccess(server, stage),
    hasEtcdFlags: options.hasEtcdFlags,
    hasPeerTls: options.peerListenOptions.tls !== null,
    revision: machine.store.revision,
  };
}

/** Returns the value of `Vitals.peerAccess`. */
function describePeerAccess(server: MemberComponents, stage: Stage): string {
  const { clientPorts, peerListenOptions } = server.options;
  const settings = accessSettingsOf(server);
  const isLocal = peerListenOptions.hosts.every((host) => isLoopback(host) || isSocketPath(host));
  const stranger = { remoteAddress: isLocal ? "127.0.0.1" : "another machine" };
  const keepsStrangersOut =
    settings.requiresAuth || admissionAtClientPorts(clientPorts, stranger, null) === "refused";
  if (demandsMemberProof(settings, stage, keepsStrangersOut)) return "proof";
  if (keepsStrangersOut || stage.isAuthEnabled) return "bypass";
  return isLocal ? "local" : "open";
}
