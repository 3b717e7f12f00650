/** Starts that would create a second cluster beside a healthy one. Each resolves when the mistake is taken back, or rejects with Violation. */
import { majority } from "../../engine/raft/quorum.ts";
import { check } from "../checks/violation.ts";
import type { Site } from "./site.ts";
import { Volume } from "./volume.ts";

/** Longer than a member listens for its cluster before it bootstraps alone. */
const BOOTSTRAP_MS = 4000;

/** Starts a member with --force-new-cluster while another one leads. */
export async function forceBesideLeader(site: Site): Promise<void> {
  const { random, faults } = site.environment;
  const machine = random.pick(site.machines);
  if (machine.flags.forceNewCluster || (await site.statusOf(machine))?.role !== "follower") return;
  site.record(`forces a new cluster at ${machine.host} by mistake`);
  faults.count("forcedBesideLeader");
  await machine.stop();
  machine.lastError = "";
  machine.flags.forceNewCluster = true;
  machine.start();
  await site.require(`${machine.host} serves or exits`, () => machine.isServing || machine.lastError !== "");
  check("One cluster", !machine.isServing, () => `${machine.host} has forced a cluster beside a leader`);
  machine.flags.forceNewCluster = false;
  machine.start();
  await site.adopt(machine);
}

/** After an outage of all machines, a majority starts without its volumes. The members with data return later (P9, P19). */
export async function startWithoutVolumes(site: Site): Promise<void> {
  const { machines, ledger, environment } = site;
  if (machines.length === 1) return;
  site.record("starts a majority without its volumes");
  environment.faults.count("majorityUnmounted");
  const unmounted = machines.slice(0, majority(machines.length));
  const volumes = new Map(unmounted.map((machine) => [machine, machine.drive.volume]));
  for (const machine of machines) machine.kill();
  for (const machine of unmounted) {
    machine.drive.mount(new Volume());
    machine.start();
  }
  await site.sleep(BOOTSTRAP_MS);
  for (const { host, flags, isServing } of unmounted) {
    const mayServe = flags.initialCluster.length === 1;
    check("One cluster", mayServe || !isServing, () => `${host} serves without the members that have data`);
  }
  for (const machine of machines) machine.start();
  for (const machine of unmounted.filter(({ flags }) => flags.autoRejoin))
    check("One cluster", await site.until(() => !machine.isServing), () => {
      return `${machine.host} keeps its second cluster after the first has returned`;
    });
  for (const [machine, volume] of volumes) {
    machine.kill();
    ledger.volumes.delete(machine.drive.volume);
    machine.drive.mount(volume);
  }
  for (const machine of unmounted) machine.start();
  for (const machine of machines) await site.adopt(machine);
}
