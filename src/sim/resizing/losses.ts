/**
 * Simulates data losses that need an operator. A pod suggests a `recover=…` setting in its log. The operator applies
 * the setting, and leaves it in place even after the recovery.
 */
import { requireDefined } from "../../base/assert.ts";
import { nullIfRaftKvError } from "../../base/errors.ts";
import { sendBackupWhenRequested } from "../../server/lifecycle/steps/restore-transfer.ts";
import { check } from "../checks/violation.ts";
import { TIME_FOR_FSYNC_TO_FINISH_MS, takeBackup } from "../lifecycle/disasters.ts";
import type { SimMachine } from "../lifecycle/machine.ts";
import { Volume } from "../lifecycle/volume.ts";
import type { StatefulSetInstallation } from "./installation.ts";

const RECOVERY_ORDER_IN_LOG_PATTERN = /recover=([^\s"']+)/;
const REPLICAS_PATTERN = /--replicas=(\d+)/;
/** The time until all in-flight calls have ended: longer than a client's timeout. */
export const CALL_DRAIN_WAIT_MS = 2500;
const RECOVERY_WAIT_MS = 20_000;
const SILENT_LOG = { debug: () => {}, info: () => {}, warn: () => {}, error: () => {} };

/** Waits for a pod to log a line that matches `pattern`, and resolves to the first capture group of the latest match. */
export async function awaitPatternInPodLogs(
  { site, statefulSet }: StatefulSetInstallation,
  pattern: RegExp,
): Promise<string> {
  const find = (): string | undefined =>
    statefulSet.logLines.flatMap((line) => pattern.exec(line)?.[1] ?? []).at(-1);
  await site.requireEventually(`a pod logs ${pattern.source}`, () => find() !== undefined);
  return requireDefined(find(), "it was logged");
}

export async function scaleBelowQuorum(installation: StatefulSetInstallation): Promise<void> {
  const { statefulSet } = installation;
  await statefulSet.scale(1);
  const size = Number(await awaitPatternInPodLogs(installation, REPLICAS_PATTERN));
  check(
    "One cluster",
    !statefulSet.logLines.some((line) => RECOVERY_ORDER_IN_LOG_PATTERN.test(line)),
    () => "a pod advises a needless order",
  );
  await statefulSet.scale(size);
}

/**
 * Grows a cluster from one member to three. Then isolates the two new members, and rolls pod 0 back to the files that
 * it had as the only member. The cluster must recover without an operator.
 */
export async function rollBackFirstPodToBeforeScaleUp(installation: StatefulSetInstallation): Promise<void> {
  const { site, statefulSet } = installation;
  const [first] = site.machines;
  await statefulSet.delete(first);
  const copy = first.drive.volume.copy();
  await statefulSet.scale(3);
  await installation.awaitDesiredSize();
  const others = statefulSet.pods.slice(1);
  for (const { host } of others) site.isolatedHosts.add(host);
  statefulSet.replaceVolume(first, copy);
  await Promise.all([installation.injectTransientFault(), site.sleep(RECOVERY_WAIT_MS)]);
  for (const { host } of others) site.isolatedHosts.delete(host);
}

export async function loseMajority(installation: StatefulSetInstallation): Promise<void> {
  const { site, statefulSet } = installation;
  const { random } = site.environment;
  const pods = random.shuffle(statefulSet.pods);
  const survivors = pods.slice(0, random.int(1, pods.length >> 1));
  const lost = pods.slice(survivors.length);
  const kept = await awaitWritesDurableAt(installation, survivors);
  if (site.decideWhetherToInjectFault("orderOutdated", 0.3))
    await issueOutdatedRecoveryOrder(installation, lost);
  // Sometimes one lost pod never starts, as if its Kubernetes node were gone. The recovery would wait for that pod's
  // answer, so the recovery order (`recover=…`) must list the pod as lost.
  const stuck = random.chance(0.3) ? lost.slice(0, 1) : [];
  for (const pod of stuck) pod.ignoresStartRequests = true;
  await loseVolumes(installation, lost, kept);
  await applySuggestedRecovery(installation, survivors, (order) => order);
  for (const pod of stuck) {
    pod.ignoresStartRequests = false;
    statefulSet.replaceVolume(pod, requireDefined(installation.lostVolumes.get(pod), "its volume was taken"));
    installation.lostVolumes.delete(pod);
  }
}

export async function loseAllVolumes(installation: StatefulSetInstallation): Promise<void> {
  const { site, statefulSet } = installation;
  const { random, fail } = site.environment;
  const [first] = site.machines;
  const kept = [...site.ledgerOfWrites.acknowledgedWriteIds];
  const backup = random.chance(0.7) ? await takeBackup(site, first).catch(nullIfRaftKvError) : null;
  if (site.decideWhetherToInjectFault("orderOutdated", 0.3))
    await issueOutdatedRecoveryOrder(installation, statefulSet.pods);
  await loseVolumes(installation, statefulSet.pods, backup === null ? [] : kept);
  await applySuggestedRecovery(installation, [first], (order) => {
    if (backup === null) return withRestoreReplacedByEmpty(order);
    const sender = {
      order,
      receiverAddress: first.address,
      dialer: site.authenticator.privilegedDialer,
      log: SILENT_LOG,
      generateTransferId: () => String(random.int(0, 2 ** 30)),
      async *readBackup() {
        yield backup;
      },
    };
    sendBackupWhenRequested(sender, new AbortController().signal).catch(fail);
    return order;
  });
}

function withRestoreReplacedByEmpty(order: string): string {
  return order.replace(":restore", ":empty");
}

/**
 * Simulates an operator who acts too late. The pods lose their volumes and suggest a `recover=…` setting, but the
 * volumes return before the operator applies it. That stale setting must not trigger a recovery when volumes are lost
 * again.
 */
async function issueOutdatedRecoveryOrder(
  installation: StatefulSetInstallation,
  pods: readonly SimMachine[],
): Promise<void> {
  const { site, statefulSet } = installation;
  const volumes = new Map(pods.map((pod) => [pod, statefulSet.replaceVolume(pod, new Volume())]));
  const order = withRestoreReplacedByEmpty(
    await awaitPatternInPodLogs(installation, RECOVERY_ORDER_IN_LOG_PATTERN),
  );
  for (const [pod, volume] of volumes) statefulSet.replaceVolume(pod, volume);
  await installation.awaitDesiredSize();
  site.traceOperatorAction(`orders ${order}, too late`);
  statefulSet.platform.recoveryOrder = order;
  await awaitPatternInPodLogs(installation, /(is void)/);
}

async function loseVolumes(
  installation: StatefulSetInstallation,
  pods: readonly SimMachine[],
  kept: number[],
): Promise<void> {
  const { site, statefulSet, lostVolumes } = installation;
  for (const pod of pods) lostVolumes.set(pod, statefulSet.replaceVolume(pod, new Volume()));
  await site.sleep(CALL_DRAIN_WAIT_MS);
  site.ledgerOfWrites.acknowledgedWriteIds = kept;
  statefulSet.logLines = [];
}

/**
 * Reads the suggested `recover=…` setting from the pods' logs and applies it. Repeats this until the cluster is
 * replaced. `prepare` may edit the setting before it is applied.
 */
async function applySuggestedRecovery(
  installation: StatefulSetInstallation,
  bootstrapPods: readonly SimMachine[],
  prepare: (order: string) => string,
): Promise<void> {
  const { site, statefulSet, clients } = installation;
  const { platform } = statefulSet;
  const former = platform.clusterRecord?.clusterId;
  await site.requireEventually("an order has replaced the cluster", async () => {
    platform.recoveryOrder = prepare(
      await awaitPatternInPodLogs(installation, RECOVERY_ORDER_IN_LOG_PATTERN),
    );
    site.traceOperatorAction(`orders ${platform.recoveryOrder}`);
    clients.expectsNewCluster = true;
    if (site.decideWhetherToInjectFault("founderCrashed", 0.4))
      for (const pod of bootstrapPods) installation.crashAtRandomUpcomingWrite(pod);
    await installation.injectTransientFault();
    return site.pollUntil(() => platform.clusterRecord?.clusterId !== former, RECOVERY_WAIT_MS);
  });
}

/** Waits until the survivors have all writes on disk that were acknowledged so far. Returns those writes. */
export async function awaitWritesDurableAt(
  { site, clients }: StatefulSetInstallation,
  survivors: readonly SimMachine[],
): Promise<number[]> {
  const kept = [...site.ledgerOfWrites.acknowledgedWriteIds];
  for (const pod of survivors)
    await site.requireEventually(`${pod.host} has all writes`, () => clients.verifyAllWrites(pod));
  await site.sleep(TIME_FOR_FSYNC_TO_FINISH_MS);
  return kept;
}
