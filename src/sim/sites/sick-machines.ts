/** Makes machines slow: their links get a delay, or their processes stand still for a part of each second. */
import type { SimMachine } from "../lifecycle/machine.ts";
import type { ClusterSite } from "../lifecycle/site.ts";

export type Sickness = "slowLinks" | "pausing";

const SLOW_ROUND_TRIPS_MS = [80, 200] as const;
/** With the timeouts of `raftkv etcd`, the followers elect no other leader in this time. */
const PAUSE_MS = 250;

/** Returns a function that heals the machines. */
export function makeSick(site: ClusterSite, machines: readonly SimMachine[], sickness: Sickness): () => void {
  const { network } = site;
  site.traceOperatorAction(`${sickness} at ${machines.map(({ host }) => host).join(", ")}`);
  if (sickness === "slowLinks") {
    const before = network.distanceUs;
    const roundTripMs = site.environment.random.pick(SLOW_ROUND_TRIPS_MS);
    const isMember = (host: string): boolean => site.machines.some((machine) => machine.host === host);
    const isSlow = (from: string, to: string): boolean =>
      from !== to &&
      isMember(from) &&
      isMember(to) &&
      machines.some(({ host }) => host === from || host === to);
    network.distanceUs = (from, to) => (isSlow(from, to) ? 500 * roundTripMs : before(from, to));
    return () => void (network.distanceUs = before);
  }
  const healing = new AbortController();
  for (const machine of machines) pauseRepeatedly(site, machine, healing.signal).catch(site.environment.fail);
  return () => healing.abort();
}

async function pauseRepeatedly(site: ClusterSite, machine: SimMachine, healed: AbortSignal): Promise<void> {
  const runMs = 1000 - PAUSE_MS;
  while (!healed.aborted) {
    machine.pause();
    await site.sleep(PAUSE_MS);
    machine.resume();
    await site.sleep(runMs + site.environment.random.int(-20, 20));
  }
}
