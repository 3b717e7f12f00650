/** Tells the operator why a member with --auto-join waits, and what ends that. */
import { saveCommand } from "../../client/health/command-text.ts";
import type { Obstacle } from "../lifecycle/model/decide.ts";
import type { Observation } from "../lifecycle/facts/survey.ts";

export function waitingText(obstacle: Obstacle, seen: Observation, directory: string): string {
  const { own, view, clusters, notEmpty, wanted, failure } = seen;
  const running = clusters.map(({ clusterId }) => clusterId).join(" and ");
  const meant = view?.record?.clusterId ?? running;
  const texts: Readonly<Record<Obstacle, string>> = {
    noPlatform: `the StatefulSet and the record of the cluster cannot be read: ${failure}. Check the API server and the Role of this pod`,
    notWanted: `the wanted size is ${view?.wantedSize}, which leaves this member out. It joins when the size rises`,
    notAllEmpty: `a new cluster begins when all wanted members answer without files, and these do not: ${notEmpty.join(", ")}. Start them`,
    noCluster: `no cluster answers yet. ${failure || `Start ${wanted.map(({ name }) => name).join(", ")}`}`,
    noLeader: `cluster ${meant || own?.clusterId} has no leader that answers. Start its members`,
    severalClusters: `the clusters ${running} answer. Stop the members of the wrong one`,
    removed: `this member has been removed from its cluster. Stop it. To add it again, empty ${directory}`,
    otherCluster:
      `${directory} has files of cluster ${own?.clusterId}, but this is the address of a member of cluster ${meant}. Mount the right ` +
      `volume, or empty this one after ${saveCommand(directory)}` +
      (view?.record ? ". If the record is left from an earlier installation, delete its ConfigMap" : ""),
  };
  return texts[obstacle];
}
