/**
 * Simulates operator mistakes that could start a second cluster while the first is healthy. Each function undoes its
 * mistake afterwards, or rejects with Violation.
 */
import { requireDefined } from "../../base/assert.ts";
import { majority } from "../../engine/raft/quorum.ts";
import { check } from "../checks/violation.ts";
import { etcdRequest } from "../world/clients/etcd-messages.ts";
import type { WorkloadClients } from "./clients.ts";
import { mountEmptyVolume, removeForcedMarkerAndStart, TIME_FOR_FSYNC_TO_FINISH_MS } from "./disasters.ts";
import { requireAllWritesServed } from "./file-copies.ts";
import type { SimMachine } from "./machine.ts";
import type { ClusterSite } from "./site.ts";
import { Volume } from "./volume.ts";

/**
 * How long to watch for a member that wrongly bootstraps a second cluster. This is longer than a starting member waits
 * to hear from an existing cluster.
 */
const TIME_TO_WATCH_FOR_SECOND_CLUSTER_MS = 4000;
/** Time for the service manager to start a member twice. */
const TIME_FOR_TWO_AUTO_RESTARTS_MS = 5000;
/** The value that a client writes to a cluster that was bootstrapped by mistake. */
const STRAY_VALUE = "written to the second cluster";

/**
 * Checks that --force-new-cluster is refused while the cluster has a leader, and stays refused after the other members
 * go down (rule B6).
 */
export async function tryForceNewClusterDespiteLeader(site: ClusterSite): Promise<void> {
  const { random, faultCounter } = site.environment;
  const machine = random.pick(site.machines);
  if (machine.flags.forceNewCluster || (await site.statusOf(machine))?.role !== "follower") return;
  site.traceOperatorAction(`forces a new cluster at ${machine.host} by mistake`);
  faultCounter.increment("forcedBesideLeader");
  await machine.stop();
  machine.lastExitError = "";
  machine.flags.forceNewCluster = true;
  machine.start();
  await site.requireEventually(
    `${machine.host} serves or exits`,
    () => machine.isServing || machine.lastExitError !== "",
  );
  check("One cluster", !machine.isServing, () => `${machine.host} has forced a cluster beside a leader`);
  const others = site.machines.filter((each) => each !== machine);
  const ahead = requireDefined(others[0], "a follower has a leader");
  await site.requireEventually(`${ahead.host} has a later write`, async () =>
    site.isFromExpectedCluster(await site.callEtcdApi(ahead, etcdRequest("KV/Put", [1, "churn"]))),
  );
  await site.sleep(TIME_FOR_FSYNC_TO_FINISH_MS);
  for (const other of others) other.kill();
  await site.sleep(TIME_FOR_TWO_AUTO_RESTARTS_MS);
  check("One cluster", !machine.isServing, () => `${machine.host} has forced a cluster after a refusal`);

  machine.kill();
  ahead.start();
  await site.requireEventually(`${ahead.host} serves`, () => ahead.isServing);
  machine.lastExitError = "";
  removeForcedMarkerAndStart(machine);
  await site.requireEventually(
    `${machine.host} serves or exits`,
    () => machine.isServing || machine.lastExitError !== "",
  );
  check("One cluster", !machine.isServing, () => `${machine.host} has forced a cluster beside a longer log`);
  machine.kill();
  machine.flags.forceNewCluster = false;
  for (const each of site.machines) each.start();
  await site.learnClusterIdFromEach(site.machines);
}

/**
 * Kills all members, and restarts a majority on empty volumes. The members that still have data start later. Checks
 * that no second cluster results (rules P9, P19).
 */
export async function restartMajorityOnEmptyVolumes(site: ClusterSite): Promise<void> {
  const { machines, environment } = site;
  if (machines.length === 1) return;
  site.traceOperatorAction("starts a majority without its volumes");
  environment.faultCounter.increment("majorityUnmounted");
  const unmounted = machines.slice(0, majority(machines.length));
  const volumes = new Map(unmounted.map((machine) => [machine, machine.drive.volume]));
  for (const machine of machines) machine.kill();
  for (const machine of unmounted) {
    machine.drive.mount(new Volume());
    machine.start();
  }
  await site.sleep(TIME_TO_WATCH_FOR_SECOND_CLUSTER_MS);
  for (const { host, flags, isServing } of unmounted) {
    const mayServe = flags.initialCluster.length === 1;
    check("One cluster", mayServe || !isServing, () => `${host} serves without the members that have data`);
  }
  for (const machine of machines) machine.start();
  for (const machine of unmounted)
    check("One cluster", await site.pollUntil(() => !machine.isServing), () => {
      return `${machine.host} keeps its second cluster after the first has returned`;
    });
  for (const [machine, volume] of volumes) {
    machine.kill();
    machine.drive.replaceVolume(volume);
  }
  for (const machine of unmounted) machine.start();
  await site.learnClusterIdFromEach(machines);
}

/**
 * Starts the first member on an empty volume, with flags that list only itself and no others, as kubeadm leaves them.
 * The other members either run, or start after it has acknowledged a write. Checks that it returns to their cluster
 * without an operator, and keeps and reports that write (rule P19).
 */
export async function restartFirstMemberWithoutItsDisk(
  site: ClusterSite,
  clients: WorkloadClients,
): Promise<void> {
  const [first, ...others] = site.machines;
  const { random, faultCounter } = site.environment;
  const { flags } = first;
  if (others.length < 2) return;
  await requireAllWritesServed(site, clients);
  site.traceOperatorAction(`starts ${first.host} without its disk, and with default flags`);
  faultCounter.increment("firstDiskLost");
  const areOthersLate = random.chance(0.5);
  if (areOthersLate) for (const machine of others) machine.kill();
  mountEmptyVolume(first);
  first.flags = {
    initialCluster: [first.address],
    initialClusterState: "new",
    autoRejoin: false,
    forceNewCluster: false,
  };
  first.start();
  if (areOthersLate) {
    const put = etcdRequest("KV/Put", [1, "stray"], [2, STRAY_VALUE]);
    await site.requireEventually(
      `${first.host} accepts a write`,
      async () => typeof (await site.callEtcdApi(first, put)) !== "string",
    );
    if (random.chance(0.5)) first.kill();
    await site.startInRandomOrder(TIME_TO_WATCH_FOR_SECOND_CLUSTER_MS);
  }
  check("One cluster", await site.pollUntil(() => site.isEligibleToVote(first)), () => {
    return `${first.host} does not return to its cluster. Its last exit: ${first.lastExitError}`;
  });
  await requireAllWritesServed(site, clients);
  if (areOthersLate) await checkStrayWriteIsKept(site, first);
  // The new volume has no record of an earlier force, so that flag would act again.
  first.flags = { ...flags, forceNewCluster: false };
}

async function checkStrayWriteIsKept(site: ClusterSite, machine: SimMachine): Promise<void> {
  const isStored = machine.drive.volume
    .dataFiles()
    .some(({ file }) => Buffer.from(file.read()).includes(STRAY_VALUE));
  const isReported = (await site.statusOf(machine))?.vitals?.setAsideWrites !== undefined;
  check("Last copy is kept", isStored && isReported, () => {
    return `${machine.host} has ${isStored ? "hidden" : "dropped"} a write that only it has acknowledged`;
  });
}
