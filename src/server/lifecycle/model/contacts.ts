/** Chooses the addresses that a survey asks, and what a member remembers of the answers. */
import { type Configuration, memberOf } from "../../../engine/raft/configuration.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import { clustersAmong } from "./clusters.ts";
import {
  type NoFiles,
  type OwnFiles,
  type RememberedFacts,
  type PeerSurvey,
  replicasAmong,
} from "./facts.ts";
import type { AutomaticIntent } from "./intent.ts";
import { parseOrder } from "./order.ts";
import { isInUse } from "./own-peer-state.ts";
import { type PeerName, addressNamed, peersBetween } from "./platform.ts";

/** How many peers to contact by a name pattern such as kv-{n}, if the cluster's size is unknown. */
const ASSUMED_CLUSTER_SIZE = 5;
/**
 * The minimum number of peer names to try beyond the initial members, because members may have been added while this
 * one was down.
 */
const EXTRA_PEERS_TO_TRY = 2;

/** Returns the addresses to survey first, in addition to the members in this member's own configuration. */
export function surveyContacts(
  intent: AutomaticIntent,
  local: NoFiles | OwnFiles,
  { view, wanted }: Pick<PeerSurvey, "view" | "wanted">,
  recalled: RememberedFacts,
): readonly string[] {
  const guessed = view === null ? guessedPeers(intent, local, wanted) : [];
  const order = parseOrder(view?.order || intent.order);
  // Do not contact the survivor named in a recovery order that was already carried out. If it is gone, its timeout
  // would delay every restart.
  const isPast = local.kind === "files" && isInUse(local) && local.clusterId !== order?.clusterId;
  const survivor = order?.kind === "force" && !isPast ? addressNamed(intent, wanted, order.survivor) : null;
  const saved = local.kind === "empty" ? local.earlier?.addresses : local.contacts;
  return [
    ...[...wanted, ...guessed].map(({ address }) => address),
    ...(survivor === null ? [] : [survivor]),
    // Ignore saved addresses on a platform: it names all members, and the files may be a copy from another
    // installation.
    ...(intent.platform === null ? (saved ?? []) : []),
    ...(recalled.cluster?.addresses ?? []),
  ].filter((address) => address !== intent.self.address);
}

/**
 * Guesses peers from the name pattern. A later member also asks the ordinals near its own, because the first machines
 * may be gone.
 */
function guessedPeers(
  intent: AutomaticIntent,
  local: NoFiles | OwnFiles,
  initialMembers: readonly PeerName[],
): readonly PeerName[] {
  const first = peersBetween(
    intent.peers,
    0,
    Math.max(ASSUMED_CLUSTER_SIZE, initialMembers.length + EXTRA_PEERS_TO_TRY),
  );
  const isInitialMember = initialMembers.some(({ address }) => address === intent.self.address);
  if (isInitialMember || (local.kind === "files" && isInUse(local))) return first;
  const ordinal = intent.peers.ordinalOf(intent.self.address) ?? 0;
  return [
    ...first,
    ...peersBetween(intent.peers, Math.max(0, ordinal - ASSUMED_CLUSTER_SIZE), ordinal),
    ...peersBetween(intent.peers, ordinal, ordinal + ASSUMED_CLUSTER_SIZE),
  ];
}

/** Updates what the member remembers from a survey. A cluster that has answered once is remembered while it is unreachable. */
export function rememberSurvey(recalled: RememberedFacts, { peers, view }: PeerSurvey): RememberedFacts {
  const [seen] = clustersAmong(peers);
  const running = replicasAmong(peers).filter(({ clusterId }) => clusterId === seen?.clusterId);
  const earlier = recalled.cluster?.clusterId === seen?.clusterId ? (recalled.cluster?.addresses ?? []) : [];
  const addresses = new Set([...(seen?.leader ? [] : earlier), ...running.map(({ address }) => address)]);
  const cluster =
    seen === undefined ? recalled.cluster : { clusterId: seen.clusterId, addresses: [...addresses] };
  return { ...recalled, cluster, view: view ?? recalled.view };
}

/** Updates the remembered facts after a Claim RPC, in which a cluster says that it lists this server as member `id`. */
export function rememberClaim(
  recalled: RememberedFacts,
  {
    clusterId,
    id,
    members,
  }: { readonly clusterId: string; readonly id: MemberId; readonly members: Configuration },
): RememberedFacts {
  const addresses = members.filter((member) => member.id !== id).map(({ address }) => address);
  return {
    ...recalled,
    cluster: { clusterId, addresses },
    claimedAs: memberOf(members, id)?.address ?? null,
  };
}
