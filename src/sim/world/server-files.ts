/** Builds the identity that a simulated server stores on disk, and summarises the state that it recovers at startup. */
import type { Configuration } from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { RecoveredStorage } from "../../engine/storage/storage.ts";
import { initialClusterVersionOption, type SimulationSettings } from "../settings.ts";
import type { ServerIdentity } from "../../engine/storage/identity.ts";

export const CLUSTER_ID = "simulated";

export function simulatedIdentity(
  serverId: MemberId,
  settings: SimulationSettings,
  members: Configuration,
): ServerIdentity {
  return { clusterId: CLUSTER_ID, serverId, members, ...initialClusterVersionOption(settings) };
}

/** Summarises the recovered state for the trace. */
export function describeRecovered({
  hardState,
  snapshot,
  log,
  descriptionsOfRepairs,
}: RecoveredStorage): object {
  const snapshotIndex = snapshot?.info.position.index ?? 0;
  return {
    ...hardState,
    snapshotIndex,
    base: log.base.index,
    entries: log.entries.length,
    repairs: descriptionsOfRepairs,
  };
}
