/** The checks in this file run while faults are active, provided that the faults affect only a minority of the members. */
import { check } from "../checks/violation.ts";
import type { FaultContext } from "./fault.ts";
import type { SimMachine } from "./machine.ts";
import type { ServerStatus } from "../../net/wire/wire.ts";
import { NO_CONNECTION_FLAGS } from "../../health/command-text.ts";
import { incidentWarnings } from "../../health/incidents.ts";
import type { ClusterSite } from "./site.ts";

/**
 * A member on a full disk must be able to start if its reserve file is larger than this. All other files of a simulated
 * member are far smaller, so releasing the reserve frees more space than a start can need.
 */
const SUFFICIENT_DISK_RESERVE_BYTES = 2 * 1024 * 1024;
const TIME_FOR_MEMBER_TO_START_MS = 1000;
const TIME_TO_DETECT_SECOND_CLUSTER_MS = 20_000;

/**
 * Runs two checks while faults affect only a minority. Rejects with Violation.
 * - Every member that no fault has affected must accept writes.
 * - If a member was started on the wrong volume and serves a second cluster, its status must show a warning.
 */
export async function checkWritableAndNoSecondCluster(context: FaultContext): Promise<void> {
  const { site, faultImpact, clients } = context;
  if (faultImpact.isMajorityAffectedByFaults) return;
  for (const machine of site.machines) {
    if (!faultImpact.machineHasEffect(machine, "disturbed")) {
      await site.requireEventually(`${machine.host} accepts a write during the faults`, () =>
        clients.put(machine),
      );
    } else if (!site.isolatedHosts.has(machine.host) && machine.drive.injectedErrors.size === 0) {
      await checkNoSecondCluster(context, machine);
    }
  }
}

/**
 * Checks that the leader has kept its term while followers were rebuilt or rejoined. `before` has the status of each
 * machine before the faults.
 */
export async function checkStableLeader(
  { site, faultImpact }: FaultContext,
  before: readonly (ServerStatus | null)[],
): Promise<void> {
  const at = before.findIndex((status) => status?.role === "leader");
  const leader = site.machines[at];
  if (
    leader === undefined ||
    faultImpact.isMajorityAffectedByFaults ||
    faultImpact.machineHasEffect(leader, "disturbed")
  )
    return;
  const status = await site.statusOf(leader);
  check(
    "Stable leader",
    status?.term === before[at]?.term,
    () => `${leader.host} has lost its term without a fault`,
  );
}

/**
 * Checks that a member on a wrong volume does not serve a second cluster. There is one exception: without
 * --auto-rejoin, a member whose flags list only itself bootstraps a cluster, as in etcd. Its status must then show a
 * warning.
 */
async function checkNoSecondCluster(
  { site, machinesWithWrongVolumeOrClone }: FaultContext,
  machine: SimMachine,
): Promise<void> {
  if (!machinesWithWrongVolumeOrClone.has(machine)) return;
  await site.sleep(TIME_FOR_MEMBER_TO_START_MS);
  if (!machine.flags.autoRejoin) return checkSecondClusterReported(site, machine);
  const hasNoOther = async (): Promise<boolean> =>
    ["", site.expectedClusterId].includes((await site.statusOf(machine))?.clusterId ?? "");
  check("One cluster", await site.pollUntil(hasNoOther, TIME_TO_DETECT_SECOND_CLUSTER_MS), () => {
    return `${machine.host} serves a second cluster beside the running one`;
  });
}

/** Checks that `raftkv check` would warn about this member if the member serves a second cluster. */
async function checkSecondClusterReported(site: ClusterSite, machine: SimMachine): Promise<void> {
  const isTruthful = async (): Promise<boolean> => {
    const status = await site.statusOf(machine);
    if (status === null || ["", site.expectedClusterId].includes(status.clusterId)) return true;
    return incidentWarnings(status, NO_CONNECTION_FLAGS).some(([kind]) => kind === "otherCluster");
  };
  check("Green means proven", await site.pollUntil(isTruthful, TIME_TO_DETECT_SECOND_CLUSTER_MS), () => {
    return `check passes at ${machine.host}, which serves a second cluster`;
  });
}

/**
 * Checks a member whose only remaining fault is a full disk. The member must either serve, or at least have released
 * its reserve file in an attempt to start.
 */
export async function checkDiskReserveReleased({ site }: FaultContext): Promise<void> {
  const [machine, ...others] = site.machines.filter(({ drive }) => drive.disk.capacityBytes !== Infinity);
  if (machine === undefined || others.length > 0) return;
  const { volume } = machine.drive;
  const hasReserve = (): boolean =>
    volume.files().some(({ name, file }) => name === "reserve" && file.size > SUFFICIENT_DISK_RESERVE_BYTES);
  check("Full disk", await site.pollUntil(() => machine.isServing || !hasReserve()), () => {
    return `${machine.host} stays down beside its reserve: ${machine.lastExitError}`;
  });
}
