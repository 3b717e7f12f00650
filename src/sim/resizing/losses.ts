/**
 * Simulates data losses that need an operator. The operator applies the `recover=…` setting that a pod suggests in its
 * log, and never removes it.
 */
import { defined } from "../../base/assert.ts";
import { nullIfExpected } from "../../base/errors.ts";
import { keepSendingRestore } from "../../server/lifecycle/steps/restore-transfer.ts";
import { check } from "../checks/violation.ts";
import { FSYNC_WAIT_MS, takeBackup } from "../lifecycle/disasters.ts";
import type { SimMachine } from "../lifecycle/machine.ts";
import { Volume } from "../lifecycle/volume.ts";
import type { Installation } from "./installation.ts";

const RECOVERY_ORDER_PATTERN = /recover=([^\s"']+)/;
const REPLICAS_PATTERN = /--replicas=(\d+)/;
/** The time until all in-flight calls have ended: longer than a client's timeout. */
export const CALL_DRAIN_MS = 2500;
const RECOVERY_WAIT_MS = 20_000;
const SILENT_LOG = { debug: () => {}, info: () => {}, warn: () => {}, error: () => {} };

/** Waits for a pod to log a line that matches `pattern`, and resolves to the first capture group of the latest match. */
export async function awaitLoggedAdvice({ site, set }: Installation, pattern: RegExp): Promise<string> {
  const find = (): string | undefined => set.log.flatMap((line) => pattern.exec(line)?.[1] ?? []).at(-1);
  await site.requireEventually(`a pod logs ${pattern.source}`, () => find() !== undefined);
  return defined(find(), "it was logged");
}

export async function shrinkTooFar(installation: Installation): Promise<void> {
  const { set } = installation;
  await set.scale(1);
  const size = Number(await awaitLoggedAdvice(installation, REPLICAS_PATTERN));
  check(
    "One cluster",
    !set.log.some((line) => RECOVERY_ORDER_PATTERN.test(line)),
    () => "a pod advises a needless order",
  );
  await set.scale(size);
}

/**
 * Grows one member to three, then rolls pod 0 back to its single-member files while the others are cut off. The cluster
 * must recover without an operator.
 */
export async function restoreSingleMemberCopy(installation: Installation): Promise<void> {
  const { site, set } = installation;
  const [first] = site.machines;
  await set.delete(first);
  const copy = first.drive.volume.copy();
  await set.scale(3);
  await installation.awaitDesiredSize();
  const others = set.pods.slice(1);
  for (const { host } of others) site.cutOff.add(host);
  set.replaceVolume(first, copy);
  await Promise.all([installation.injectTransientFault(), site.sleep(RECOVERY_WAIT_MS)]);
  for (const { host } of others) site.cutOff.delete(host);
}

export async function loseMajority(installation: Installation): Promise<void> {
  const { site, set, clients } = installation;
  const { random } = site.environment;
  const pods = random.shuffle(set.pods);
  const survivors = pods.slice(0, random.int(1, pods.length >> 1));
  const lost = pods.slice(survivors.length);
  const kept = [...site.ledger.acknowledged];
  for (const pod of survivors)
    await site.requireEventually(`${pod.host} has all writes`, () => clients.readAll(pod));
  await site.sleep(FSYNC_WAIT_MS);
  if (installation.drawFault("orderOutdated", 0.3)) await issueStaleOrder(installation, lost);
  // Sometimes one lost pod never starts, as if its Kubernetes node were gone. The `recover=…` setting must then name
  // that pod.
  const stuck = random.chance(0.3) ? lost.slice(0, 1) : [];
  for (const pod of stuck) pod.isMasked = true;
  await loseVolumes(installation, lost, kept);
  await recover(installation, survivors, (order) => order);
  for (const pod of stuck) {
    pod.isMasked = false;
    set.replaceVolume(pod, defined(installation.lostVolumes.get(pod), "its volume was taken"));
    installation.lostVolumes.delete(pod);
  }
}

export async function loseAllVolumes(installation: Installation): Promise<void> {
  const { site, set } = installation;
  const { random, fail } = site.environment;
  const [first] = site.machines;
  const kept = [...site.ledger.acknowledged];
  const backup = random.chance(0.7) ? await takeBackup(site, first).catch(nullIfExpected) : null;
  if (installation.drawFault("orderOutdated", 0.3)) await issueStaleOrder(installation, set.pods);
  await loseVolumes(installation, set.pods, backup === null ? [] : kept);
  await recover(installation, [first], (order) => {
    if (backup === null) return asFreshStart(order);
    const sender = {
      order,
      address: first.address,
      dialer: site.authenticator.asServer,
      log: SILENT_LOG,
      newId: () => String(random.int(0, 2 ** 30)),
      async *read() {
        yield backup;
      },
    };
    keepSendingRestore(sender, new AbortController().signal).catch(fail);
    return order;
  });
}

function asFreshStart(order: string): string {
  return order.replace(":restore", ":empty");
}

/**
 * Applies a suggested `recover=…` setting only after the missing volumes have returned. That stale setting must not
 * trigger a recovery at the next loss.
 */
async function issueStaleOrder(installation: Installation, pods: readonly SimMachine[]): Promise<void> {
  const { site, set } = installation;
  const volumes = new Map(pods.map((pod) => [pod, set.replaceVolume(pod, new Volume())]));
  const order = asFreshStart(await awaitLoggedAdvice(installation, RECOVERY_ORDER_PATTERN));
  for (const [pod, volume] of volumes) set.replaceVolume(pod, volume);
  await installation.awaitDesiredSize();
  site.record(`orders ${order}, too late`);
  set.platform.order = order;
  await awaitLoggedAdvice(installation, /(is void)/);
}

async function loseVolumes(
  installation: Installation,
  pods: readonly SimMachine[],
  kept: number[],
): Promise<void> {
  const { site, set, lostVolumes } = installation;
  for (const pod of pods) lostVolumes.set(pod, set.replaceVolume(pod, new Volume()));
  await site.sleep(CALL_DRAIN_MS);
  site.ledger.acknowledged = kept;
  set.log = [];
}

/**
 * Keeps applying the `recover=…` setting that the pods last suggested, until the cluster is replaced. `prepare` may
 * edit the setting first.
 */
async function recover(
  installation: Installation,
  bootstrapPods: readonly SimMachine[],
  prepare: (order: string) => string,
): Promise<void> {
  const { site, set, clients } = installation;
  const { platform } = set;
  const former = platform.record?.clusterId;
  await site.requireEventually("an order has replaced the cluster", async () => {
    platform.order = prepare(await awaitLoggedAdvice(installation, RECOVERY_ORDER_PATTERN));
    site.record(`orders ${platform.order}`);
    clients.expectsNewCluster = true;
    if (installation.drawFault("founderCrashed", 0.4))
      for (const pod of bootstrapPods) installation.crashSoon(pod);
    await installation.injectTransientFault();
    return site.until(() => platform.record?.clusterId !== former, RECOVERY_WAIT_MS);
  });
}
