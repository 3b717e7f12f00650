/** Builds the identity that a simulated server stores on disk. */
import type { Configuration } from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { SimulationSettings } from "../settings.ts";
import type { ServerIdentity } from "../../engine/storage/identity.ts";

export const CLUSTER_ID = "simulated";

export function simulatedIdentity(
  serverId: MemberId,
  settings: SimulationSettings,
  members: Configuration,
): ServerIdentity {
  return { clusterId: CLUSTER_ID, serverId, members, firstVersion: settings.firstVersion };
}
