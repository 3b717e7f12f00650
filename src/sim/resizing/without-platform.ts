/** Majority loss with --auto-join outside Kubernetes. The operator adds the logged --replace-cluster flag member by member. */
import { FSYNC_WAIT_MS } from "../lifecycle/disasters.ts";
import type { SimMachine } from "../lifecycle/machine.ts";
import { Volume } from "../lifecycle/volume.ts";
import type { Installation } from "./installation.ts";
import { CALL_DRAIN_MS, awaitLoggedAdvice } from "./losses.ts";

const REPLACE_FLAG_PATTERN = /--replace-cluster ([^\s"'\\]+)/;
const RECOVERY_WAIT_MS = 40_000;
const CUT_OFF_MS = 12_000;

/** Wipes or stops a majority, and recovers. Stopped members return with --replace-cluster while the survivors are cut off. */
export async function loseMajorityWithoutPlatform(installation: Installation): Promise<void> {
  const { site, set, clients } = installation;
  const { random } = site.environment;
  // Half of the time, lose the lowest ordinals, which are the bootstrap members.
  const pods = random.chance(0.5) ? set.pods.toReversed() : random.shuffle(set.pods);
  const survivors = pods.slice(0, random.int(1, pods.length >> 1));
  const lost = pods.slice(survivors.length);
  const down = random.some(lost, random.pick([0, 0.5, 1]));
  const kept = [...site.ledger.acknowledged];
  for (const pod of survivors)
    await site.requireEventually(`${pod.host} has all writes`, () => clients.readAll(pod));
  await site.sleep(FSYNC_WAIT_MS);
  for (const pod of lost) {
    pod.isMasked = down.includes(pod);
    if (pod.isMasked) pod.kill();
    else installation.lostVolumes.set(pod, set.replaceVolume(pod, new Volume()));
  }
  await site.sleep(CALL_DRAIN_MS);
  site.ledger.acknowledged = kept;
  set.log = [];
  const order = await followAdvice(installation, survivors);
  for (const { host } of down.length > 0 ? survivors : []) site.cutOff.add(host);
  for (const pod of down) {
    set.orders.set(pod, order);
    pod.isMasked = false;
    pod.start();
  }
  await site.sleep(down.length > 0 ? CUT_OFF_MS : 0);
  site.cutOff.clear();
}

/**
 * Restarts members with the --replace-cluster value that their logs suggest. Some get the flag late or never. Resolves
 * to that value once a write succeeds.
 */
async function followAdvice(installation: Installation, survivors: readonly SimMachine[]): Promise<string> {
  const { site, set, clients } = installation;
  const { random } = site.environment;
  let order = "";
  const give = async (pods: readonly SimMachine[]): Promise<void> => {
    site.record(`gives the order ${order} to ${pods.map(({ host }) => host).join(", ")}`);
    for (const pod of pods) set.orders.set(pod, order);
    await Promise.all(pods.map((pod) => set.delete(pod)));
  };
  const serves = async (): Promise<boolean> =>
    (await Promise.all(survivors.map((pod) => clients.put(pod)))).includes(true);
  clients.expectsNewCluster = true;
  await site.requireEventually("an order has replaced the cluster", async () => {
    order = await awaitLoggedAdvice(installation, REPLACE_FLAG_PATTERN);
    if (installation.drawFault("orderForSome", 0.5)) {
      await give(random.some(set.pods, 0.5));
      if (await site.until(serves, random.int(0, RECOVERY_WAIT_MS))) return true;
    }
    await give(set.pods);
    return site.until(serves, RECOVERY_WAIT_MS);
  });
  return order;
}
