/**
 * Reports how near a member is to its resource limits, for the Status RPC. Nothing here waits for the disk, because
 * frontends need that RPC to find the leader.
 */
import type { LimitTally } from "../api/limits/limit-tally.ts";
import { QUOTA_MEASURES, RATE_MEASURES } from "../engine/kv/limits.ts";
import { sharedConnectionLimit } from "../net/grpc/server/connection-limit.ts";
import type { Vitals } from "../net/wire/wire.ts";
import type { Engine } from "./engine.ts";
import type { MemberProcess } from "./options.ts";

/** Returns the member's resource use and limits; null until its memory and disk have been measured. */
export function collectVitals(
  { options, metrics, fsyncMonitor, certificateMonitor, system, incidents }: MemberProcess,
  { machine, capacity }: Pick<Engine, "machine" | "capacity">,
  tally: LimitTally,
): Vitals | null {
  const { resources } = capacity;
  if (resources === null) return null;
  const { quotaBytes } = options.config.space;
  const { maxFsyncMsIfDiskSlow } = fsyncMonitor;
  const { earliestExpiry } = certificateMonitor;
  const { count, max } = sharedConnectionLimit();
  return {
    memoryBytes: system.anonymousBytes(),
    memoryLimitBytes: resources.memoryBytes,
    indexBytes: Math.round(machine.store.memoryBytes),
    indexLimitBytes: capacity.maxIndexBytes,
    storeBytes: capacity.quotaUsageBytes,
    ...(quotaBytes === null ? {} : { quotaBytes }),
    ...(resources.freeDiskBytes === null ? {} : { freeDiskBytes: resources.freeDiskBytes }),
    connections: count,
    connectionsLimit: max,
    ...(maxFsyncMsIfDiskSlow === null ? {} : { slowSyncMs: maxFsyncMsIfDiskSlow }),
    ...(earliestExpiry === null
      ? {}
      : { certificateFile: earliestExpiry.file, certificateSecondsLeft: earliestExpiry.secondsLeft }),
    hasRecentRepair: metrics.repairs.hasRecentRepair,
    hasRefusingQuota: tally.wasRecentlyEnforced(QUOTA_MEASURES),
    hasDelayingRate: tally.wasRecentlyEnforced(RATE_MEASURES),
    ...incidents.vitals,
    hasEtcdFlags: options.hasEtcdFlags,
    hasPeerTls: options.peerListenOptions.tls !== null,
    revision: machine.store.revision,
  };
}
