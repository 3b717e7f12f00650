/** A simulated StatefulSet with its clients, its transient faults, and the checks that run after each recovery. */
import type { ServerStatus } from "../../net/wire/wire.ts";
import { check } from "../checks/violation.ts";
import type { OutcomeCounts } from "../lifecycle/clients.ts";
import type { SimMachine } from "../lifecycle/machine.ts";
import type { ClusterSite } from "../lifecycle/site.ts";
import type { Volume } from "../lifecycle/volume.ts";
import { StatefulSetClients } from "./service-clients.ts";
import { StatefulSet } from "./stateful-set.ts";

const MAX_FAULT_DURATION_MS = 6000;
const RESIZE_TIMEOUT_MS = 60_000;
/**
 * `crashAtRandomUpcomingWrite` crashes a pod within this many operations that change or sync files. A bootstrap or a forced recovery
 * takes about as many, so the crash can hit any part of one.
 */
const MAX_FILE_OPS_BEFORE_CRASH = 90;

export class StatefulSetInstallation {
  readonly site: ClusterSite;
  readonly statefulSet: StatefulSet;
  readonly clients: StatefulSetClients;
  /** The volume that a fault most recently took from each pod. A later fault may mount it again. */
  readonly lostVolumes: Map<SimMachine, Volume> = new Map();
  /** The leader's status when the cluster last reached its desired size. */
  #lastStableLeaderStatus: ServerStatus | null = null;

  constructor(site: ClusterSite, outcomes: OutcomeCounts, hasPlatform: boolean = true) {
    this.site = site;
    this.statefulSet = new StatefulSet(site, hasPlatform);
    this.clients = new StatefulSetClients(site, outcomes);
    this.clients.run().catch(site.environment.fail);
  }

  /** Cuts the pod's power at a random upcoming file operation, or at the next update of the cluster record in Kubernetes. */
  crashAtRandomUpcomingWrite(pod: SimMachine): void {
    const { random, timeline } = this.site.environment;
    const { platform } = this.statefulSet;
    const crash = (): void => {
      pod.drive.onOperation = () => {};
      platform.onCompareAndSwap = () => {};
      timeline.schedule(0, () => this.statefulSet.crash(pod));
    };
    let left = random.intSkewedToMin(1, MAX_FILE_OPS_BEFORE_CRASH);
    platform.onCompareAndSwap = crash;
    pod.drive.onOperation = (name) => {
      if (/write|rename|remove|sync|make/.test(name) && --left === 0) crash();
    };
  }

  /** May inject temporary faults into the Kubernetes API server, DNS or a pod. Resolves when the faults have ended. */
  async injectTransientFault(): Promise<void> {
    const { site, statefulSet } = this;
    const { random } = site.environment;
    const { simDns } = site.network;
    if (random.chance(0.3)) return;
    const pod = statefulSet.randomPod();
    await site.sleep(random.intSkewedToMin(0, 3000));
    statefulSet.platform.isDown = site.decideWhetherToInjectFault("platformDown", 0.3);
    if (site.decideWhetherToInjectFault("podCrashed", 0.3)) this.crashAtRandomUpcomingWrite(pod);
    if (site.decideWhetherToInjectFault("lookupsFail", 0.3))
      for (const { host } of random.subset(site.machines, 0.7))
        simDns.dnsFaultByHost.set(host, random.pick(["silent", "slow", "unknown"]));
    if (site.decideWhetherToInjectFault("nameMisleads", 0.3))
      simDns.dnsOverrides.set(pod.host, [random.pick(site.machines).host]);
    await site.sleep(random.int(500, MAX_FAULT_DURATION_MS));
    statefulSet.platform.isDown = false;
    simDns.dnsFaultByHost.clear();
    simDns.dnsOverrides.clear();
  }

  /**
   * Waits until the cluster has the desired size, and every voter serves all acknowledged writes. Rejects with
   * Violation on timeout, or if a check fails.
   */
  async awaitDesiredSize(): Promise<void> {
    const { site, statefulSet, clients } = this;
    const before = this.#lastStableLeaderStatus;
    const voters = statefulSet.pods.length < 3 ? statefulSet.pods.slice(0, 1) : statefulSet.pods;
    check(
      "Wanted size is reached",
      await site.pollUntil(() => this.#hasDesiredSize(voters), RESIZE_TIMEOUT_MS),
      () => {
        return [
          `the cluster does not get ${statefulSet.pods.length} members`,
          ...statefulSet.logLines.slice(-5),
        ].join("\n");
      },
    );
    for (const pod of site.machines) pod.drive.onOperation = () => {};
    statefulSet.platform.onCompareAndSwap = () => {};
    for (const pod of voters) {
      const serves = async (): Promise<boolean> => (await clients.put(pod)) && clients.verifyAllWrites(pod);
      await site.requireEventually(`${pod.host} serves all writes`, serves);
    }
    if (before !== null && before.clusterId === this.#lastStableLeaderStatus?.clusterId)
      this.#checkNoNeedlessRemoval(before, this.#lastStableLeaderStatus);
    statefulSet.resetObservations();
  }

  async #hasDesiredSize(voters: readonly SimMachine[]): Promise<boolean> {
    const statuses = await this.site.statusesOf(this.statefulSet.pods);
    const leader = statuses.find((status) => status?.role === "leader");
    if (!leader || leader.members.length !== statuses.length) return false;
    this.#lastStableLeaderStatus = leader;
    return statuses.every((status, ordinal) => {
      if (status?.clusterId !== leader.clusterId || status.abstains) return false;
      const member = leader.members.find(({ id }) => id === status.id);
      return (
        JSON.stringify(status.members) === JSON.stringify(leader.members) &&
        status.commitIndex >= leader.configurationIndex &&
        member?.voter === ordinal < voters.length
      );
    });
  }

  /**
   * Checks that no voter was removed needlessly. It compares member ids, because a member that is removed and added
   * again has the same address but a new id.
   */
  #checkNoNeedlessRemoval(before: ServerStatus, after: ServerStatus): void {
    const { firstOrdinal } = this.statefulSet.platform;
    for (const { host, address } of this.site.machines.slice(
      firstOrdinal,
      firstOrdinal + Math.max(3, this.statefulSet.minReplicasSeen),
    )) {
      const voter = before.members.find((member) => member.voter && member.address === address);
      const isKept = voter === undefined || after.members.some(({ id }) => id === voter.id);
      check("Wanted members stay", isKept, () => `${host} was removed, although it was wanted`);
    }
  }
}
