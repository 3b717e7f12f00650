/**
 * A resizing run tests --auto-join, in a StatefulSet or without Kubernetes. Each round performs one of
 * `RESIZING_ACTIONS`, such as deleting a volume, and sometimes injects a fault at the same time. The run checks that:
 * - at most one cluster accepts writes, and writes are lost only through an operator's recovery order
 *   (service-clients.ts)
 * - no pod is in a crash loop (stateful-set.ts)
 * - the desired size is reached, and no member is removed needlessly (installation.ts)
 *
 * In the seeds 18, 50, 82 and so on, up to five members with `--auto-join` are the pods of a simulated StatefulSet.
 * Each round has one event: a resize, a rollout, a silent pod, a deleted or returning volume, a deleted record, a lost
 * majority, or the loss of all volumes. Beside it, the API server is down or loses answers, names fail or mislead, and
 * pods lose power at a random change of a file. The operator takes commands from the log, and never removes an order.
 *
 * The desired size must be reached within a minute after the faults. Resizing runs do not cover TLS, users, archives,
 * or earlier releases.
 */
import { RESIZING_EVENTS } from "../faults/fault-kinds.ts";
import type { OutcomeCounts } from "../lifecycle/clients.ts";
import type { ClusterSite } from "../lifecycle/site.ts";
import { Volume } from "../lifecycle/volume.ts";
import { PHASE_EVENT_SUBJECT } from "../trace.ts";
import { StatefulSetInstallation } from "./installation.ts";
import { loseAllVolumes, loseMajority, rollBackFirstPodToBeforeScaleUp, scaleBelowQuorum } from "./losses.ts";
import { check } from "../checks/violation.ts";
import { loseMajorityWithoutPlatform } from "./without-platform.ts";

type ResizingEvent = (typeof RESIZING_EVENTS)[number];

const PARTITION_DURATION_MS = 12_000;
const FORCED_RECOVERY_HINT_PATTERN = /(?:recover=|--replace-cluster )\S+:force:/;

const RESIZING_ACTIONS: Readonly<
  Record<ResizingEvent, (installation: StatefulSetInstallation) => Promise<void>>
> = {
  /** Changes the replica count one to three times, without waiting for the previous resize to finish. */
  async resized({ site, statefulSet }) {
    const { random } = site.environment;
    for (let left = random.pick([1, 1, 2, 3]); left > 0; left--) {
      const sizes = [1, 2, 3, 4, 5].slice(statefulSet.pods.length < 3 ? 0 : 2, site.machines.length);
      const [size = statefulSet.pods.length] = random.shuffle(
        sizes.filter((each) => each !== statefulSet.pods.length),
      );
      void statefulSet.scale(size);
      await site.sleep(random.intSkewedToMin(10, 5000));
    }
  },

  async scaledToZero({ site, statefulSet }) {
    const size = statefulSet.pods.length;
    await statefulSet.scale(0);
    await statefulSet.scale(size < 3 ? size : site.environment.random.int(3, site.machines.length));
  },

  async rolledOut({ site, statefulSet }) {
    for (const pod of statefulSet.pods.toReversed()) {
      await statefulSet.delete(pod);
      await site.requireEventually(`${pod.host} runs again`, () => pod.isServing);
    }
  },

  async podSilent({ site, statefulSet }) {
    const { host } = statefulSet.randomPod();
    site.isolatedHosts.add(host);
    await site.sleep(PARTITION_DURATION_MS);
    site.isolatedHosts.delete(host);
    // The isolated pod must not advise a forced recovery, which would discard the majority's writes.
    const isHasty = (line: string): boolean =>
      line.startsWith(`${host}:`) && FORCED_RECOVERY_HINT_PATTERN.test(line);
    check(
      "One cluster",
      !statefulSet.logLines.some(isHasty),
      () => `${host} advises a force in a short partition`,
    );
  },

  async recordDeleted({ site, statefulSet: { platform } }) {
    // The members normally recreate the cluster's record in Kubernetes if it is deleted. But only the record says which
    // clusters were replaced, and which recovery orders are no longer valid. The members cannot restore that
    // information, so delete the record only if the operator has never given a recovery order.
    if (platform.recoveryOrder === "") platform.clusterRecord = null;
    await site.requireEventually("the record exists again", () => platform.clusterRecord !== null);
  },

  async volumeDeleted({ statefulSet, lostVolumes }) {
    const pod = statefulSet.randomPod();
    lostVolumes.set(pod, statefulSet.replaceVolume(pod, new Volume()));
  },

  /**
   * Remounts a volume that a pod lost earlier. The files on it belong to a former incarnation, a removed member or a
   * replaced cluster.
   */
  async volumeReturned(installation) {
    const { statefulSet, lostVolumes } = installation;
    const found = lostVolumes.entries().find(([pod]) => statefulSet.pods.includes(pod));
    if (found === undefined) {
      await RESIZING_ACTIONS.volumeDeleted(installation);
      await installation.awaitDesiredSize();
      return RESIZING_ACTIONS.volumeReturned(installation);
    }
    lostVolumes.delete(found[0]);
    statefulSet.replaceVolume(...found);
  },

  shrunkTooFar: scaleBelowQuorum,
  majorityLost: (installation) =>
    (installation.statefulSet.hasPlatform ? loseMajority : loseMajorityWithoutPlatform)(installation),
  allVolumesLost: loseAllVolumes,
};

const EVENTS_NEEDING_THREE_PODS: ReadonlySet<ResizingEvent> = new Set([
  "volumeDeleted",
  "volumeReturned",
  "shrunkTooFar",
  "majorityLost",
]);

const EVENTS_POSSIBLE_WITHOUT_PLATFORM: readonly ResizingEvent[] = [
  "rolledOut",
  "podSilent",
  "volumeDeleted",
  "volumeReturned",
  "majorityLost",
];

/** Creates a cluster with --auto-join and runs the rounds. Rejects with Violation if a check fails. */
export async function runResizingRounds(
  site: ClusterSite,
  outcomes: OutcomeCounts,
  rounds: number,
): Promise<void> {
  const { random, settings, faultCounter, recordTraceEvent } = site.environment;
  const hasPlatform = settings.lifecycle?.includes("withoutPlatform") !== true || random.chance(0.6);
  if (!hasPlatform) faultCounter.increment("withoutPlatform");
  const installation = new StatefulSetInstallation(site, outcomes, hasPlatform);
  const { statefulSet } = installation;
  const kinds = (hasPlatform ? RESIZING_EVENTS : EVENTS_POSSIBLE_WITHOUT_PLATFORM).filter((kind) =>
    settings.lifecycle?.includes(kind),
  );
  if (site.decideWhetherToInjectFault("answersLost", 0.5)) statefulSet.platform.responseLossChance = 0.2;
  if (site.decideWhetherToInjectFault("founderCrashed", 0.6))
    installation.crashAtRandomUpcomingWrite(site.machines[0]);
  await statefulSet.scale(
    Math.min(site.machines.length, hasPlatform ? random.pick([1, 1, 2, 3, 3, 5]) : random.pick([3, 5])),
  );
  await installation.injectTransientFault();
  await installation.awaitDesiredSize();
  for (let left = rounds; left > 0; left--) {
    const usual = hasPlatform ? "resized" : "majorityLost";
    const [kind = usual] = random.chance(0.3) && kinds.includes(usual) ? [] : random.shuffle(kinds);
    if (EVENTS_NEEDING_THREE_PODS.has(kind) && statefulSet.pods.length < 3) {
      await (kind === "volumeReturned"
        ? rollBackFirstPodToBeforeScaleUp(installation)
        : statefulSet.scale(3));
      await installation.awaitDesiredSize();
    }
    recordTraceEvent({ subject: PHASE_EVENT_SUBJECT, what: kind });
    faultCounter.increment(kind);
    // Without Kubernetes, do not combine the loss of a majority with another fault. That fault could hide the survivors
    // from the members with wiped volumes, which would then bootstrap an empty cluster.
    const isUndisturbed = !hasPlatform && kind === "majorityLost";
    await Promise.all([
      isUndisturbed ? null : installation.injectTransientFault(),
      RESIZING_ACTIONS[kind](installation),
    ]);
    await installation.awaitDesiredSize();
    faultCounter.increment("recovered");
  }
}
