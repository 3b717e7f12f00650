/** The only ways in which two clusters can serve at once. No member can prevent them, because silence looks like a loss. */
import { callersOf, decisionOf } from "./observer.ts";
import { type Cluster, type World, filesAt } from "./world.ts";

/** Each gets the later of the two clusters. */
const UNPREVENTABLE: Record<string, (later: Cluster, world: World) => boolean> = {
  "a member is forced while others are out of reach, and those go on without the order, or are forced too": ({
    began,
    missedFiles,
  }) => began === "forced" && missedFiles,
  "a restore or a fresh start is ordered, and disks that were lost return": ({ began, missedFiles }) =>
    began === "ordered" && missedFiles,
  "without a platform, all founders lose their disks, and no other member calls them": (
    { began, missedFiles },
    { outside },
  ) => began === "unordered" && missedFiles && outside.view === null,
};

export function isUnpreventable(later: Cluster, world: World): boolean {
  return Object.values(UNPREVENTABLE).some((applies) => applies(later, world));
}

/** Returns whether a serving member has seen a rival, or is claimed by another cluster. `raftkv check` reports both. */
export function isSplitReported(world: World): boolean {
  return world.machines.some(({ id, process }) => {
    if (process.kind !== "serving") return false;
    const { step } = decisionOf(world, id);
    const { mark, formerClusters } = filesAt(world, id);
    const known = new Set([mark.clusterId, ...formerClusters]);
    return (
      (step.kind === "serve" && step.memberOfCompetingCluster !== null) ||
      callersOf(world, id).some((caller) => !known.has(caller.mark.clusterId))
    );
  });
}
