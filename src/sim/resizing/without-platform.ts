/**
 * Simulates the loss of a majority with --auto-join outside Kubernetes. The members' logs suggest a --replace-cluster
 * flag, and the operator restarts members with that flag.
 */
import type { SimMachine } from "../lifecycle/machine.ts";
import { Volume } from "../lifecycle/volume.ts";
import type { StatefulSetInstallation } from "./installation.ts";
import { awaitPatternInPodLogs, awaitWritesDurableAt, CALL_DRAIN_WAIT_MS } from "./losses.ts";

const REPLACE_FLAG_PATTERN = /--replace-cluster ([^\s"'\\]+)/;
const RECOVERY_WAIT_MS = 40_000;
const PARTITION_DURATION_MS = 12_000;

/**
 * Wipes or stops a majority of the members, and forms a new cluster from the survivors. Then cuts off the survivors,
 * and restarts the stopped members with --replace-cluster.
 */
export async function loseMajorityWithoutPlatform(installation: StatefulSetInstallation): Promise<void> {
  const { site, statefulSet } = installation;
  const { random } = site.environment;
  // Half of the time, lose the pods with the lowest ordinals, because those are the pods that can bootstrap a cluster.
  const pods = random.chance(0.5) ? statefulSet.pods.toReversed() : random.shuffle(statefulSet.pods);
  const survivors = pods.slice(0, random.int(1, pods.length >> 1));
  const lost = pods.slice(survivors.length);
  const down = random.subset(lost, random.pick([0, 0.5, 1]));
  const kept = await awaitWritesDurableAt(installation, survivors);
  for (const pod of lost) {
    pod.ignoresStartRequests = down.includes(pod);
    if (pod.ignoresStartRequests) pod.kill();
    else installation.lostVolumes.set(pod, statefulSet.replaceVolume(pod, new Volume()));
  }
  await site.sleep(CALL_DRAIN_WAIT_MS);
  site.ledgerOfWrites.acknowledgedWriteIds = kept;
  statefulSet.logLines = [];
  const order = await restartWithReplaceClusterFlag(installation, survivors);
  for (const { host } of down.length > 0 ? survivors : []) site.isolatedHosts.add(host);
  for (const pod of down) {
    statefulSet.recoveryOrderByPod.set(pod, order);
    pod.ignoresStartRequests = false;
    pod.start();
  }
  await site.sleep(down.length > 0 ? PARTITION_DURATION_MS : 0);
  site.isolatedHosts.clear();
}

/**
 * Restarts members with the --replace-cluster value that their logs suggest. Some members get the flag late or never.
 * Waits until a write succeeds, and resolves to the flag's value.
 */
async function restartWithReplaceClusterFlag(
  installation: StatefulSetInstallation,
  survivors: readonly SimMachine[],
): Promise<string> {
  const { site, statefulSet, clients } = installation;
  const { random } = site.environment;
  let order = "";
  const give = async (pods: readonly SimMachine[]): Promise<void> => {
    site.traceOperatorAction(`gives the order ${order} to ${pods.map(({ host }) => host).join(", ")}`);
    for (const pod of pods) statefulSet.recoveryOrderByPod.set(pod, order);
    await Promise.all(pods.map((pod) => statefulSet.delete(pod)));
  };
  const serves = async (): Promise<boolean> =>
    (await Promise.all(survivors.map((pod) => clients.put(pod)))).includes(true);
  clients.expectsNewCluster = true;
  await site.requireEventually("an order has replaced the cluster", async () => {
    order = await awaitPatternInPodLogs(installation, REPLACE_FLAG_PATTERN);
    if (site.decideWhetherToInjectFault("orderForSome", 0.5)) {
      await give(random.subset(statefulSet.pods, 0.5));
      if (await site.pollUntil(serves, random.int(0, RECOVERY_WAIT_MS))) return true;
    }
    await give(statefulSet.pods);
    return site.pollUntil(serves, RECOVERY_WAIT_MS);
  });
  return order;
}
