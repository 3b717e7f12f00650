/**
 * Returns a member to its cluster after it has lost its files, and has bootstrapped an empty cluster of one (rule P19).
 * That happens if its flags list only itself, as those of a cluster's first member often do. These rules are for
 * members without --auto-join:
 *
 *   1. The cluster claims the member (facts/callers.ts), which asks the members that the Claim names.
 *   2. If they confirm the claim, the member records it beside its files, and stops serving.
 *   3. Once the cluster has accepted a rejoin, the member sets those files aside, where `raftkv check` reports them.
 *
 * An intended cluster of one at a reused address looks the same if members of a given-up cluster start again. Only its
 * age tells them apart, so an older one keeps serving, and `raftkv check` reports the claim.
 */
import { DAY_MS } from "../../../base/time.ts";
import { groupPeersByCluster, type DiscoveredCluster } from "./clusters.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import {
  type ClaimingCluster,
  type OwnFilesState,
  type PeerSurvey,
  type StartupFacts,
  ownReplicaState,
  peersWithData,
} from "./facts.ts";

export interface MembershipInDiscoveredCluster {
  readonly cluster: DiscoveredCluster;
  readonly memberId: MemberId;
}

/** Returns whether a serving member's cluster may exist only because the member has lost the files of another. */
export function mayBeBootstrappedByMistake(local: OwnFilesState): boolean {
  const { yieldsToClaims, msSinceBootstrap = Infinity } = local;
  return yieldsToClaims && msSinceBootstrap < DAY_MS && ownReplicaState(local)?.members.length === 1;
}

/** Returns the cluster for which the member must stop serving, or null. */
export function findConfirmedClaim(
  { survey, rememberedFacts }: StartupFacts,
  local: OwnFilesState,
): ClaimingCluster | null {
  const { lastSeenCluster, ownAddressInOtherCluster: ownAddress } = rememberedFacts;
  if (survey === null || lastSeenCluster === null || ownAddress === null) return null;
  const claim = { ...lastSeenCluster, ownAddress };
  return mayBeBootstrappedByMistake(local) && findLostMembership(claim, survey) !== null ? claim : null;
}

/**
 * Returns the claimed member, if the cluster's answers show that it has run before, and that it runs nowhere else. A
 * member that has never started has lost nothing: it may have been added with a wrong address.
 */
export function findLostMembership(
  { clusterId, ownAddress }: ClaimingCluster,
  { peers }: PeerSurvey,
): MembershipInDiscoveredCluster | null {
  const cluster = groupPeersByCluster(peers).find((each) => each.clusterId === clusterId);
  const member = cluster?.members.find(({ address }) => address === ownAddress);
  if (cluster === undefined || member === undefined) return null;
  const isRunning = peersWithData(peers).some(
    (peer) => peer.clusterId === clusterId && peer.id === member.id,
  );
  return isRunning || cluster.unstartedMemberIds.includes(member.id)
    ? null
    : { cluster, memberId: member.id };
}
