/** Chooses which addresses to contact in a survey, and which facts to remember from the answers. */
import { type Configuration, findMemberById } from "../../../engine/raft/configuration.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import { groupPeersByCluster } from "./clusters.ts";
import {
  type NoFiles,
  type OwnFilesState,
  type RememberedFacts,
  type PeerSurvey,
  peersWithData,
} from "./facts.ts";
import type { AutoJoinIntent } from "./intent.ts";
import { parseRecoveryOrder } from "./order.ts";
import { isActiveMembership } from "./own-peer-state.ts";
import { type NamedPeer, addressForMemberName, peersInOrdinalRange } from "./platform.ts";

/** How many peers to contact by a name pattern such as kv-{n}, if the cluster's size is unknown. */
const PEER_NAMES_TO_GUESS_IF_SIZE_UNKNOWN = 5;
/**
 * The minimum number of peer names to try beyond the initial members, because members may have been added while this
 * one was down.
 */
const MIN_EXTRA_PEER_NAMES_TO_GUESS = 2;

/**
 * Returns the addresses that a survey starts with, besides the members in this member's configuration. The survey finds
 * more addresses in the answers.
 */
export function addressesToSurvey(
  intent: AutoJoinIntent,
  local: NoFiles | OwnFilesState,
  { platformState, desiredMembers }: Pick<PeerSurvey, "platformState" | "desiredMembers">,
  rememberedFacts: RememberedFacts,
): readonly string[] {
  const guessed = platformState === null ? guessPeersFromNamePattern(intent, local, desiredMembers) : [];
  const order = parseRecoveryOrder(platformState?.recoveryOrderText || intent.recoveryOrderText);
  // Once a recovery order has been carried out, stop contacting the survivor that it names. That member may no longer
  // exist, and waiting for it would delay every restart.
  const isPast = local.kind === "files" && isActiveMembership(local) && local.clusterId !== order?.clusterId;
  const survivor =
    order?.kind === "force" && !isPast
      ? addressForMemberName(intent, desiredMembers, order.survivorName)
      : null;
  const saved = local.kind === "empty" ? local.clusterOfSetAsideFiles?.addresses : local.contacts;
  return [
    ...[...desiredMembers, ...guessed].map(({ address }) => address),
    ...(survivor === null ? [] : [survivor]),
    // Ignore saved addresses on a platform. The platform already lists all members, and the saved addresses may have
    // been copied from another installation.
    ...(intent.platform === null ? (saved ?? []) : []),
    ...(rememberedFacts.lastSeenCluster?.addresses ?? []),
  ].filter((address) => address !== intent.self.address);
}

/**
 * Guesses peers from a name pattern such as kv-{n}, starting at 0. A member that joins after the bootstrap also tries
 * the ordinals near its own, because the initial members may no longer exist.
 */
function guessPeersFromNamePattern(
  intent: AutoJoinIntent,
  local: NoFiles | OwnFilesState,
  initialMembers: readonly NamedPeer[],
): readonly NamedPeer[] {
  const first = peersInOrdinalRange(
    intent.peers,
    0,
    Math.max(PEER_NAMES_TO_GUESS_IF_SIZE_UNKNOWN, initialMembers.length + MIN_EXTRA_PEER_NAMES_TO_GUESS),
  );
  const isInitialMember = initialMembers.some(({ address }) => address === intent.self.address);
  if (isInitialMember || (local.kind === "files" && isActiveMembership(local))) return first;
  const ordinal = intent.peers.ordinalOf(intent.self.address) ?? 0;
  return [
    ...first,
    ...peersInOrdinalRange(intent.peers, Math.max(0, ordinal - PEER_NAMES_TO_GUESS_IF_SIZE_UNKNOWN), ordinal),
    ...peersInOrdinalRange(intent.peers, ordinal, ordinal + PEER_NAMES_TO_GUESS_IF_SIZE_UNKNOWN),
  ];
}

/** Adds a survey's results to the remembered facts. If no cluster has answered this survey, `lastSeenCluster` is kept. */
export function factsAfterSurvey(
  rememberedFacts: RememberedFacts,
  { peers, platformState }: PeerSurvey,
): RememberedFacts {
  const [seen] = groupPeersByCluster(peers);
  const running = peersWithData(peers).filter(({ clusterId }) => clusterId === seen?.clusterId);
  const earlier =
    rememberedFacts.lastSeenCluster?.clusterId === seen?.clusterId
      ? (rememberedFacts.lastSeenCluster?.addresses ?? [])
      : [];
  const addresses = new Set([
    ...(seen?.leaderAddress ? [] : earlier),
    ...running.map(({ address }) => address),
  ]);
  const cluster =
    seen === undefined
      ? rememberedFacts.lastSeenCluster
      : { clusterId: seen.clusterId, addresses: [...addresses] };
  return {
    ...rememberedFacts,
    lastSeenCluster: cluster,
    platformState: platformState ?? rememberedFacts.platformState,
  };
}

/** Updates the remembered facts after a Claim RPC, in which a cluster says that it lists this server as member `id`. */
export function factsAfterClaimRpc(
  rememberedFacts: RememberedFacts,
  {
    clusterId,
    id,
    members,
  }: { readonly clusterId: string; readonly id: MemberId; readonly members: Configuration },
): RememberedFacts {
  const addresses = members.filter((member) => member.id !== id).map(({ address }) => address);
  return {
    ...rememberedFacts,
    lastSeenCluster: { clusterId, addresses },
    ownAddressInOtherCluster: findMemberById(members, id)?.address ?? null,
  };
}
