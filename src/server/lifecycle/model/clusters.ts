/** Groups survey answers by cluster, and decides what a member does when it finds a second cluster. */
import type { Configuration } from "../../../engine/raft/configuration.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import { rankSurvivors } from "../../../engine/storage/recovery/survivor-ranking.ts";
import {
  type StartupFacts,
  type ReplicaState,
  type OwnFilesState,
  type SurveyedPeer,
  peersWithData,
  isLeading,
  ownReplicaState,
} from "./facts.ts";
import { prefersJoiningToBootstrapping } from "./intent.ts";
import { parseRecoveryOrder } from "./order.ts";
import { type RecoveryAdvice, type StartupStep, type WaitStep, waitStep } from "./step.ts";

/** How long an empty member listens before it bootstraps. A running cluster connects to a restarted member in that time. */
export const PRE_BOOTSTRAP_WAIT_MS = 3000;
/** On the longest links, the handshakes of that connection take this much longer (rule N6). */
const WAIT_FOR_FAR_CALLER_MS = 3500;

/** Returns how long a member listens before it bootstraps alone. It has no peers whose survey would reveal a cluster. */
export function soleMemberListenMs({ rememberedFacts }: StartupFacts): number {
  return PRE_BOOTSTRAP_WAIT_MS + (rememberedFacts.wasDialedFromAnotherMachine ? WAIT_FOR_FAR_CALLER_MS : 0);
}

export interface DiscoveredCluster {
  readonly clusterId: string;
  readonly formerClusters: readonly string[];
  /** The address of the member that reports being the leader; null if there is none. */
  readonly leaderAddress: string | null;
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
      leaderAddress: members.find(({ id }) => id === leading?.id)?.address ?? null,
      members,
      unstartedMemberIds: unstarted,
    };
  });
  return clusters.toSorted((a, b) => Number(a.leaderAddress === null) - Number(b.leaderAddress === null));
}

/**
 * Returns a wait step that delays a bootstrap, or null when the wait is over. The delay lets an existing cluster
 * contact this member, even if the flags name none of that cluster's members.
 */
export function decideWhetherBootstrapMustWait(
  { rememberedFacts, waitedForPeersOrPlatformMs }: StartupFacts,
  listenMs: number,
): WaitStep | null {
  if (rememberedFacts.idOfClusterThatBlocksBootstrap !== null) return waitStep("called");
  return waitedForPeersOrPlatformMs < listenMs ? waitStep("listening") : null;
}

/**
 * Returns the "serve" step, unless serving would cause a split brain. A one-member cluster stops in two cases:
 * - Another cluster lists this member's address.
 * - This member and a former peer have each forced a new cluster, and the peer's wins (`mustYieldToCompetingCluster`).
 */
export function decideToServeUnlessSplitBrain(
  { intent, survey, rememberedFacts }: StartupFacts,
  local: OwnFilesState,
  advice: RecoveryAdvice | null = null,
): StartupStep {
  if (local.condition === "forked") return { kind: "refuse", why: "forked" };
  if (local.condition === "claimed") return { kind: "refuse", why: "claimed" };
  const log = ownReplicaState(local);
  const peers = survey?.platformState ? [] : (survey?.peers ?? []);
  const rivals = membersOfCompetingClusters(local, peers);
  if (log?.members.length === 1) {
    // A cluster that an order has restored does not yield to the cluster that it replaces.
    const order = intent.kind === "automatic" ? parseRecoveryOrder(intent.recoveryOrderText) : null;
    const isReplaced =
      order?.kind === "restore" && order.clusterId === rememberedFacts.lastSeenCluster?.clusterId;
    if (
      local.yieldsToClaims &&
      !isReplaced &&
      prefersJoiningToBootstrapping(intent) &&
      rememberedFacts.ownAddressInOtherCluster !== null
    )
      return { kind: "fence", why: "claimed", address: rememberedFacts.ownAddressInOtherCluster };
    const ahead = rivals.find((rival) => mustYieldToCompetingCluster(rival, log));
    if (ahead !== undefined) return { kind: "fence", why: "rival", address: ahead.address };
  }
  return {
    kind: "serve",
    advice,
    memberOfCompetingCluster: rivals[0] ?? findMemberOfReplacedCluster(local, peers) ?? null,
  };
}

/**
 * Finds a peer that still serves an old cluster, which this member's cluster has replaced. An old cluster that lists
 * this member's address is skipped, because it will contact this member and learn of the replacement.
 */
function findMemberOfReplacedCluster(
  local: OwnFilesState,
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

/**
 * Returns the peers that serve a competing cluster. Such a cluster arises when a peer from this member's current or
 * former cluster forces a new cluster while this member is unreachable.
 */
function membersOfCompetingClusters(
  { clusterId, formerClusters }: OwnFilesState,
  peers: readonly SurveyedPeer[],
): readonly (SurveyedPeer & ReplicaState)[] {
  const own = new Set([...formerClusters, clusterId]);
  return peersWithData(peers).filter(
    (peer) =>
      !own.has(peer.clusterId) && peer.leaderId !== null && peer.formerClusters.some((id) => own.has(id)),
  );
}

/**
 * Returns whether this one-member cluster must stop in favour of `rival`. A rival with several members always wins.
 * Otherwise the longer log wins, and the lower member id breaks a tie. Terms are ignored, because they are not
 * comparable across clusters.
 */
function mustYieldToCompetingCluster(rival: ReplicaState, own: ReplicaState): boolean {
  if (rival.members.length > 1) return true;
  if (rival.last.index !== own.last.index) return rival.last.index > own.last.index;
  return (rival.id ?? Infinity) < (own.id ?? Infinity);
}
