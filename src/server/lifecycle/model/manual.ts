/**
 * Chooses the next step of a member without --auto-join. The first matching row applies. step.ts defines the steps:
 * "refuse" fails the start, and "fence" keeps the member from serving until an operator acts.
 *
 * A member with files does not wait for a survey. The rows about peers apply only if a survey has been made:
 *
 *   --force-new-cluster is set, and was refused at an earlier start         refuse
 *   --force-new-cluster is set, and was not set at the previous start       force (force-guard.ts may object)
 *   the files have stopped for a cluster that claims this member            rejoin, or wait until that is possible
 *   a cluster confirms its claim to a new cluster of one (claims.ts)        fence
 *   a peer's cluster has replaced this member's cluster                     fence
 *   the files were fenced before (`FilesCondition` "forked" or "claimed")   refuse
 *   it is the only member, and would cause a split brain (clusters.ts)      fence
 *   in all other cases                                                      serve
 *
 * A member without files:
 *
 *   `rejoinsIfListedByCluster`, and a cluster lists this address            rejoin, or join if it has never started
 *   `rejoinsIfListedByCluster`, and a cluster has sent Raft messages        wait
 *   `howToCreateFiles` is "added", and a cluster lists this address           join, or refuse if it has run before
 *   `howToCreateFiles` is "lost", and a cluster lists this address            rejoin
 *   `howToCreateFiles` is "bootstrap", "join" or "rejoin"                     that step
 *   in all other cases                                                      refuse
 */
import { MIN_VOTERS_FOR_REJOIN } from "../../../health/advice.ts";
import { type MembershipInDiscoveredCluster, findConfirmedClaim, findLostMembership } from "./claims.ts";
import {
  soleMemberListenMs,
  decideWhetherBootstrapMustWait,
  groupPeersByCluster,
  decideToServeUnlessSplitBrain,
} from "./clusters.ts";
import {
  type ClaimingCluster,
  type StartupFacts,
  type NoFiles,
  type OwnFilesState,
  type PeerSurvey,
  peersWithData,
} from "./facts.ts";
import type { JoinStep, ManualMembershipIntent, RejoinStep } from "./intent.ts";
import { type StartupStep, waitStep } from "./step.ts";

/** How long an empty member searches for its cluster. This is long enough for a running majority to elect a leader. */
const CLUSTER_SEARCH_TIMEOUT_MS = 10_000;

export function decideForManualMembership(
  intent: ManualMembershipIntent,
  local: NoFiles | OwnFilesState,
  facts: StartupFacts,
): StartupStep {
  if (local.kind === "empty") return decideWithoutFiles(intent, facts);
  if (intent.forceNewCluster !== null && local.lastForceNewClusterOutcome === "refused")
    return { kind: "refuse", why: "forceRefused" };
  if (intent.forceNewCluster !== null && local.lastForceNewClusterOutcome === "none")
    return { kind: "force", isCopy: false };
  if (local.claimingCluster !== undefined) return decideReturnToCluster(intent, local.claimingCluster, facts);
  const claim = findConfirmedClaim(facts, local);
  if (claim !== null) return { kind: "fence", why: "claimed", address: claim.ownAddress, claim };
  const successor = peersWithData(facts.survey?.peers ?? []).find(({ formerClusters }) =>
    formerClusters.includes(local.clusterId),
  );
  if (successor !== undefined) return { kind: "fence", why: "replaced", address: successor.address };
  return decideToServeUnlessSplitBrain(facts, local);
}

function decideReturnToCluster(
  intent: ManualMembershipIntent,
  claim: ClaimingCluster,
  { survey }: StartupFacts,
): StartupStep {
  if (survey === null) return { kind: "survey" };
  const listing = findLostMembership(claim, survey);
  if (listing === null || listing.cluster.leaderAddress === null) return waitStep("claimed");
  if (intent.id !== null && intent.id !== listing.memberId)
    return { kind: "refuse", why: "otherId", memberIdAtOwnAddress: listing.memberId };
  const step = buildRejoinStep(listing);
  return step.members.length < MIN_VOTERS_FOR_REJOIN ? waitStep("claimed") : step;
}

function decideWithoutFiles(intent: ManualMembershipIntent, facts: StartupFacts): StartupStep {
  const { howToCreateFiles, rejoinsIfListedByCluster } = intent;
  if (howToCreateFiles === null) return { kind: "refuse", why: "noFiles" };
  const overruling = rejoinsIfListedByCluster ? decideJoinIfListedByCluster(intent, facts) : null;
  if (overruling !== null) return overruling;
  switch (howToCreateFiles.kind) {
    case "bootstrap": {
      // With several initial members, a survey of them reveals an existing cluster. A single member has no peers to
      // ask, so it waits in case such a cluster contacts it.
      const listenMs = howToCreateFiles.members.length === 1 ? soleMemberListenMs(facts) : 0;
      return (
        (rejoinsIfListedByCluster ? decideWhetherBootstrapMustWait(facts, listenMs) : null) ??
        howToCreateFiles
      );
    }
    case "join":
    case "rejoin":
      return howToCreateFiles;
    case "added":
    case "lost":
      return decideJoinWithoutMemberId(intent, howToCreateFiles.kind, facts);
    case "invalid":
      return { kind: "refuse", why: "invalidFlags" };
  }
}

/**
 * Looks for a cluster that has this member's address in its member list. Returns the next step toward joining or
 * rejoining that cluster, or null if none is known. A wrong choice between "join" and "rejoin" fails safely, because
 * both steps check their own preconditions.
 */
function decideJoinIfListedByCluster(
  intent: ManualMembershipIntent,
  { survey, rememberedFacts }: StartupFacts,
): StartupStep | null {
  if (survey === null) return { kind: "survey" };
  const { ownAddressInOtherCluster } = rememberedFacts;
  const listing = findMembershipByAddress(
    survey,
    ownAddressInOtherCluster === null ? intent.ownAddresses : [ownAddressInOtherCluster],
  );
  if (listing === null) {
    const mayHaveFiles = (address: string): boolean =>
      survey.peers.find((peer) => peer.address === address)?.kind !== "empty";
    return rememberedFacts.lastSeenCluster?.addresses.some(mayHaveFiles) ? waitStep("noLeader") : null;
  }
  const { cluster, memberId } = listing;
  // Refuse to start if this member is already running on another machine. A free local port does not rule that out.
  if (
    peersWithData(survey.peers).some((peer) => peer.id === memberId && peer.clusterId === cluster.clusterId)
  )
    return { kind: "refuse", why: "duplicate", memberIdAtOwnAddress: memberId };
  if (intent.id !== null && intent.id !== memberId)
    return { kind: "refuse", why: "otherId", memberIdAtOwnAddress: memberId };
  return cluster.unstartedMemberIds.includes(memberId)
    ? buildJoinStep(listing, survey)
    : buildRejoinStep(listing);
}

function decideJoinWithoutMemberId(
  { ownAddresses }: ManualMembershipIntent,
  kind: "added" | "lost",
  { survey, waitedForPeersOrPlatformMs }: StartupFacts,
): StartupStep {
  if (survey === null) return { kind: "survey" };
  const listing = findMembershipByAddress(survey, ownAddresses);
  if (listing !== null && kind === "lost") return buildRejoinStep(listing);
  if (listing?.cluster.unstartedMemberIds.includes(listing.memberId)) return buildJoinStep(listing, survey);
  const clusters = groupPeersByCluster(survey.peers);
  const isFinal = clusters.length > 0 && clusters.every(({ leaderAddress }) => leaderAddress !== null);
  if (!isFinal && waitedForPeersOrPlatformMs < CLUSTER_SEARCH_TIMEOUT_MS) return waitStep("searching");
  if (listing === null) return { kind: "refuse", why: "notListed" };
  return { kind: "refuse", why: "hasRunBefore", memberIdAtOwnAddress: listing.memberId };
}

function findMembershipByAddress(
  { peers }: PeerSurvey,
  addresses: readonly string[],
): MembershipInDiscoveredCluster | null {
  for (const cluster of groupPeersByCluster(peers)) {
    const member = cluster.members.find(({ address }) => addresses.includes(address));
    if (member !== undefined) return { cluster, memberId: member.id };
  }
  return null;
}

function buildJoinStep(
  { cluster: { clusterId }, memberId }: MembershipInDiscoveredCluster,
  { peers }: PeerSurvey,
): JoinStep {
  return {
    kind: "join",
    id: memberId,
    clusterId,
    contacts: peersWithData(peers).map(({ address }) => address),
  };
}

function buildRejoinStep({
  cluster: { clusterId, members },
  memberId,
}: MembershipInDiscoveredCluster): RejoinStep {
  return { kind: "rejoin", id: memberId, clusterId, members: members.filter(({ voter }) => voter) };
}
