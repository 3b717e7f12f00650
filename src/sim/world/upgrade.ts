/** Which release a simulated server runs, and how long the cluster version waits after an upgrade (rule V6). */
import {
  MAX_SUPPORTED_CLUSTER_VERSION,
  MIN_SERVING_CLUSTER_VERSION,
} from "../../engine/kv/cluster-version.ts";
import { UPGRADE_WAIT_MS } from "../../engine/node/checks/version-check.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { check } from "../checks/violation.ts";
import type { SimEnvironment } from "../environment.ts";
import type { SimulationSettings } from "../settings.ts";

/** Short enough to end within a run. */
const SHORT_UPGRADE_WAIT_MS = 1500;

type UpgradeEnvironment = Pick<SimEnvironment, "settings" | "timeline">;

/** Returns the highest cluster version that a server supports now. */
export function supportedVersionOf(id: MemberId, { settings, timeline }: UpgradeEnvironment): number {
  return timeline.nowUs >= upgradedAtUs(id, settings)
    ? MAX_SUPPORTED_CLUSTER_VERSION
    : MIN_SERVING_CLUSTER_VERSION;
}

/** Whether an operator ends the wait. In the other runs, it is short and ends by itself. */
export function finishesUpgradeByCommand({ firstVersion }: SimulationSettings): boolean {
  return firstVersion < MIN_SERVING_CLUSTER_VERSION;
}

export function simulatedUpgradeWaitMs(settings: SimulationSettings): number {
  return finishesUpgradeByCommand(settings) ? UPGRADE_WAIT_MS : SHORT_UPGRADE_WAIT_MS;
}

/** Called when a server has applied a higher cluster version. A clock that jumps may shorten the wait. */
export function checkUpgradeHasWaited(
  id: MemberId,
  version: number,
  { settings, timeline }: UpgradeEnvironment,
): void {
  if (version <= MIN_SERVING_CLUSTER_VERSION || finishesUpgradeByCommand(settings) || settings.clockDrift > 0)
    return;
  const waitedMs = Math.ceil((timeline.nowUs - upgradedAtUs(id, settings)) / 1000);
  check(
    "Upgrades wait",
    waitedMs >= SHORT_UPGRADE_WAIT_MS,
    () => `server ${id} has cluster version ${version}, only ${waitedMs} ms after its upgrade`,
  );
}

function upgradedAtUs(id: MemberId, settings: SimulationSettings): number {
  const { upgradeAtUs, faults, faultPhaseUs, servers, spares } = settings;
  // If the run changes membership, upgrade all servers at once. A rolling upgrade would let the simulated operator add
  // a server that is too old for its cluster.
  const isRolling = !faults.includes("membership") && upgradeAtUs <= faultPhaseUs;
  return isRolling ? (upgradeAtUs * (id + 1)) / (servers + spares) : upgradeAtUs;
}
