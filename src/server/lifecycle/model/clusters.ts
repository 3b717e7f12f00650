/** Groups survey answers by cluster, and decides what a member does when it finds a second cluster. */
import type { Configuration } from "../../../engine/raft/configuration.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import { rankSurvivors } from "../../../engine/storage/recovery/survivor-ranking.ts";
import {
  type Facts,
  type ReplicaState,
  type OwnFiles,
  type SurveyedPeer,
  peersWithData,
  isLeading,
  ownReplicaState,
} from "./facts.ts";
import { prefersExistingCluster } from "./intent.ts";
import { type RecoveryAdvice, type Step, type WaitStep, waitStep } from "./step.ts";

/** How long an empty member listens before it bootstraps. A running cluster calls a restarted member within one second. */
export const PRE_BOOTSTRAP_WAIT_MS = 3000;

export interface DiscoveredCluster {
  readonly clusterId: string;
  readonly formerClusters: readonly string[];
  /** The address of the member that reports being the leader; null if there is none. */
  readonly leader: string | null;
  /** The membership according to the leader, or else to the member with the most complete log. */
  readonly members: Configuration;
  readonly unstartedMemberIds: readonly MemberId[];
}

/** Groups the peers by cluster. Clusters with a leader come first. */
export function groupPeersByCluster(peers: readonly SurveyedPeer[]): readonly DiscoveredCluster[] {
  const groups = Map.groupBy(peersWithData(peers), ({ clusterId }) => clusterId);
  const clusters = Array.from(groups, ([clusterId, holders]): DiscoveredCluster => {
    const [leading] = holders.filter(isLeading).toSorted((a, b) => b.term - a.term);
    const { members = [], unstarted = [] } =
      leading ?? rankSurvivors(holders).find((holder) => holder.members.length > 0) ?? {};
    return {
      clusterId,
      formerClusters: [...new Set(holders.flatMap((holder) => holder.formerClusters))],
      leader: members.find(({ id }) => id === leading?.id)?.address ?? null,
      members,
      unstartedMemberIds: unstarted,
    };
  });
  return clusters.toSorted((a, b) => Number(a.leader === null) - Number(b.leader === null));
}

/**
 * Delays a bootstrap, so that an existing cluster which the flags do not name can contact this member. Returns null
 * when the wait is over.
 */
export function waitStepBeforeBootstrap(
  { rememberedFacts, waitedMs }: Facts,
  listenMs: number,
): WaitStep | null {
  if (rememberedFacts.callingClusterId !== null) return waitStep("called");
  return waitedMs < listenMs ? waitStep("listening") : null;
}

/**
 * Returns "serve", unless that would cause a split brain. A one-member cluster stops if another cluster lists its
 * address as a member, or if a competing cluster that was forced from the same original is ahead.
 */
export function serveUnlessSplitBrain(
  { intent, survey, rememberedFacts }: Facts,
  local: OwnFiles,
  advice: RecoveryAdvice | null = null,
): Step {
  if (local.condition === "forked") return { kind: "refuse", why: "forked" };
  if (local.condition === "claimed") return { kind: "refuse", why: "claimed" };
  const log = ownReplicaState(local);
  const peers = survey?.platformState ? [] : (survey?.peers ?? []);
  const rivals = membersOfCompetingClusters(local, peers);
  if (log?.members.length === 1) {
    if (
      local.yieldsToClaims &&
      prefersExistingCluster(intent) &&
      rememberedFacts.addressListedByCluster !== null
    )
      return { kind: "fence", why: "claimed", address: rememberedFacts.addressListedByCluster };
    const ahead = rivals.find((rival) => competingClusterWins(rival, log));
    if (ahead !== undefined) return { kind: "fence", why: "rival", address: ahead.address };
  }
  return {
    kind: "serve",
    advice,
    competingReplica: rivals[0] ?? findMemberOfReplacedCluster(local, peers) ?? null,
  };
}

/**
 * Returns a running member of a cluster that this one has replaced. Only a cluster that does not list this member's
 * address counts: it never contacts this member, and so never learns that it was replaced.
 */
function findMemberOfReplacedCluster(
  local: OwnFiles,
  peers: readonly SurveyedPeer[],
): ReplicaState | undefined {
  const log = ownReplicaState(local);
  const own = log?.members.find(({ id }) => id === log.id);
  return (
    own &&
    peersWithData(peers).find(
      ({ clusterId, leaderId, members }) =>
        leaderId !== null &&
        local.formerClusters.includes(clusterId) &&
        members.every(({ address }) => address !== own.address),
    )
  );
}

/** Returns the running members of rivals: other clusters that were forced from the same one while this member was unreachable. */
function membersOfCompetingClusters(
  { clusterId, formerClusters }: OwnFiles,
  peers: readonly SurveyedPeer[],
): readonly (SurveyedPeer & ReplicaState)[] {
  const own = new Set([...formerClusters, clusterId]);
  return peersWithData(peers).filter(
    (peer) =>
      !own.has(peer.clusterId) && peer.leaderId !== null && peer.formerClusters.some((id) => own.has(id)),
  );
}

/**
 * Returns whether a rival cluster wins: by having several members, a longer log, or a lower member id. Terms of two
 * clusters are not comparable.
 */
function competingClusterWins(rival: ReplicaState, own: ReplicaState): boolean {
  if (rival.members.length > 1) return true;
  if (rival.last.index !== own.last.index) return rival.last.index > own.last.index;
  return (rival.id ?? Infinity) < (own.id ?? Infinity);
}
