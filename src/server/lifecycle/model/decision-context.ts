/**
 * Derives the context for an --auto-join decision from the facts: the target cluster, its members, and the valid
 * recovery order.
 */
import { requireDefined } from "../../../base/assert.ts";
import { type DiscoveredCluster, groupPeersByCluster } from "./clusters.ts";
import {
  type StartupFacts,
  type NoFiles,
  type OwnFilesState,
  type PeerSurvey,
  type SurveyedPeer,
  peersWithData,
} from "./facts.ts";
import { asStoppedIfGivenUp } from "./force-guard.ts";
import type { AutoJoinIntent } from "./intent.ts";
import {
  NO_CLUSTER_ID,
  RECOVERY_ORDER_SYNTAX,
  type RecoveryOrder,
  isRecoveryOrderInvalidated,
  parseRecoveryOrder,
} from "./order.ts";
import { isActiveMembership, stateToReportToPeers } from "./own-peer-state.ts";
import { addressForMemberName, memberNameInRecoveryOrders } from "./platform.ts";
import type { SurveyedMember } from "./step.ts";

export const INVALIDATED_RECOVERY_ORDER_REASON =
  "it is void, because the cluster has been able to go on since. Remove it";

export interface DecisionContext extends StartupFacts {
  readonly intent: AutoJoinIntent;
  readonly local: NoFiles | OwnFilesState;
  readonly survey: PeerSurvey;
  /** The clusters that respond and have not been replaced. */
  readonly clusters: readonly DiscoveredCluster[];
  readonly replacedClusterIds: readonly string[];
  /** The cluster that this member belongs to, or would join; NO_CLUSTER_ID if none is known. */
  readonly presumedOwnClusterId: string;
  /** The members that the cluster `presumedOwnClusterId` has or should have (`survey.desiredMembers`), sorted by name. */
  readonly members: readonly SurveyedMember[];
  readonly self: SurveyedMember;
  /**
   * The members whose addresses are now in the member list of another cluster. For example, the peers
   * may have restored a backup while this member was down. Computed only without a platform; on a platform it is empty.
   */
  readonly membersInOtherCluster: readonly SurveyedMember[];
  /** The recovery order's text, valid or not; "" if there is none. */
  readonly recoveryOrderText: string;
  /** The parsed recovery order; null if there is none, or it is invalid for this cluster. */
  readonly recoveryOrder: RecoveryOrder | null;
  /** Why the recovery order is invalid; otherwise "". */
  readonly whyRecoveryOrderIsInvalid: string;
  /** The text of the last recovery order that was cancelled permanently because the cluster still worked; "" if there is none. */
  readonly lastInvalidatedRecoveryOrder: string;
}

export function buildDecisionContext(
  intent: AutoJoinIntent,
  local: NoFiles | OwnFilesState,
  survey: PeerSurvey,
  facts: StartupFacts,
): DecisionContext {
  const view = survey.platformState ?? facts.rememberedFacts.platformState;
  const seen = groupPeersByCluster(survey.peers);
  const replaced = [
    ...(survey.platformState?.clusterRecord?.replaced ?? []),
    ...seen.flatMap(({ formerClusters }) => formerClusters),
    ...(local.kind === "files" && local.standing === "replaced" ? [local.clusterId] : []),
  ];
  const clusters = seen.filter((cluster) => !replaced.includes(cluster.clusterId));
  const given = view?.recoveryOrderText || intent.recoveryOrderText;
  const parsed = parseRecoveryOrder(given);
  const base = {
    ...facts,
    intent,
    local,
    survey,
    clusters,
    replacedClusterIds: replaced,
    recoveryOrderText: given,
  };
  const clusterId = view?.clusterRecord?.clusterId ?? inferOwnClusterId(base, parsed);
  const refused = view?.clusterRecord?.refused ?? local.refusedOrder;
  // A survivor from a snapshot does not know what this member has refused, and may carry out an order with an old TERM.
  // So a member that an order names as lost is released only by its refusal of that very order.
  const ownName = memberNameInRecoveryOrders(intent, survey.desiredMembers, intent.self.address);
  const isHeld =
    intent.platform === null &&
    parsed?.kind === "force" &&
    parsed.lostMemberNames.includes(ownName) &&
    refused !== given;
  const whyInvalid = given === "" ? "" : whyRecoveryOrderIsInvalid(parsed, clusterId, isHeld ? "" : refused);
  const order = whyInvalid === "" ? parsed : null;
  const members = withoutGivenUpFiles(base, order, collectAllKnownMembers(base, clusterId, order));
  const self = requireDefined(
    members.find(({ address }) => address === intent.self.address),
    "a member counts itself",
  );
  const others = clusters.filter((other) => other.clusterId !== clusterId);
  const taken = intent.platform === null ? others.flatMap((other) => other.members) : [];
  const inOtherCluster = members.filter(
    ({ kind, address }) => kind === "stranger" && taken.some((member) => member.address === address),
  );
  return {
    ...base,
    presumedOwnClusterId: clusterId,
    members,
    self,
    membersInOtherCluster: inOtherCluster,
    recoveryOrder: order,
    whyRecoveryOrderIsInvalid: whyInvalid,
    lastInvalidatedRecoveryOrder: refused,
  };
}

type PartialDecisionContext = Pick<
  DecisionContext,
  "intent" | "local" | "survey" | "rememberedFacts" | "clusters"
>;

/** Returns the id of the cluster that this member most likely belongs to. Used when no platform supplies the cluster's id. */
function inferOwnClusterId(
  { intent, local, clusters, rememberedFacts }: PartialDecisionContext,
  order: RecoveryOrder | null,
): string {
  if (local.kind === "files" && local.standing === "pending") return local.replaces ?? NO_CLUSTER_ID;
  if (local.kind === "files" && isActiveMembership(local) && local.clusterId !== "") return local.clusterId;
  if (clusters[0] !== undefined) return clusters[0].clusterId;
  if (local.kind === "files") return local.clusterId || NO_CLUSTER_ID;
  if (intent.platform !== null) return NO_CLUSTER_ID;
  return (
    (rememberedFacts.lastSeenCluster ?? order ?? local.clusterOfSetAsideFiles)?.clusterId ?? NO_CLUSTER_ID
  );
}

function whyRecoveryOrderIsInvalid(order: RecoveryOrder | null, clusterId: string, refused: string): string {
  if (order === null) return `it must be ${RECOVERY_ORDER_SYNTAX}`;
  if (order.clusterId !== clusterId)
    return clusterId === NO_CLUSTER_ID
      ? "no cluster is recorded"
      : `the cluster is ${clusterId} now. Remove it`;
  return isRecoveryOrderInvalidated(order, refused) ? INVALIDATED_RECOVERY_ORDER_REASON : "";
}

/**
 * Returns all known members: this one, `survey.desiredMembers`, the peers that have files, and the members in those
 * peers' configurations. The survey also tries addresses that it guesses from a pattern such as kv-{n}. A guess alone
 * does not make an address a member.
 */
function collectAllKnownMembers(
  base: PartialDecisionContext,
  clusterId: string,
  order: RecoveryOrder | null,
): readonly SurveyedMember[] {
  const { intent, local, survey, rememberedFacts } = base;
  const own = { ...stateToReportToPeers(intent, local, survey.platformState), address: intent.self.address };
  const found = [own, ...survey.peers.map((peer) => asStrangerIfIdentityDiffers(base, clusterId, peer))];
  const replicas = peersWithData(found);
  // A member that has answered counts at the address of its answer, because the listed address may be a former one.
  const listed = replicas
    .flatMap(({ members }) => members)
    .filter((member) => replicas.every(({ id }) => id !== member.id));
  const withFiles = found.filter(
    ({ kind }) => kind === "holder" || kind === "starting" || kind === "stopped",
  );
  const addresses = new Set(
    [own, ...survey.desiredMembers, ...withFiles, ...listed].map(({ address }) => address),
  );
  if (replicas.length === 0 && intent.platform === null) {
    const survivor =
      order?.kind === "force"
        ? addressForMemberName(intent, survey.desiredMembers, order.survivorName)
        : null;
    const known = [
      ...(rememberedFacts.lastSeenCluster?.addresses ?? []),
      ...(local.kind === "files" ? (local.contacts ?? []) : []),
    ];
    for (const address of survivor === null ? known : [...known, survivor]) addresses.add(address);
  }
  return Array.from(addresses, (address): SurveyedMember => ({
    ...(found.find((peer) => peer.address === address) ?? { kind: "silent", address }),
    name: memberNameInRecoveryOrders(intent, survey.desiredMembers, address),
    ordinal: intent.peers.ordinalOf(address),
  })).toSorted((a, b) => (a.name < b.name ? -1 : 1));
}

/**
 * Marks a peer as a "stranger" if it belongs to another cluster or was reached through stale DNS. This keeps its answer
 * from being attributed to the member that should be at that address. Without a platform, a member may also have moved:
 * it then answers only at an address that the cluster does not list.
 */
function asStrangerIfIdentityDiffers(
  { intent, survey }: PartialDecisionContext,
  clusterId: string,
  peer: SurveyedPeer,
): SurveyedPeer {
  if (peer.kind !== "holder") return peer;
  const { address, members } = peer;
  const listedAt = members.find(({ id }) => id === peer.id)?.address ?? address;
  const hasMoved =
    intent.platform === null &&
    members.every((member) => member.address !== address) &&
    !peersWithData(survey.peers).some((other) => other.address === listedAt && other.id === peer.id);
  const isMember = peer.clusterId === clusterId && (listedAt === address || hasMoved);
  return isMember ? peer : { kind: "stranger", address };
}

/** Applies `asStoppedIfGivenUp` if this member is the survivor of the order. */
function withoutGivenUpFiles(
  { intent, local }: PartialDecisionContext,
  order: RecoveryOrder | null,
  members: readonly SurveyedMember[],
): readonly SurveyedMember[] {
  const self = members.find(({ address }) => address === intent.self.address);
  if (local.kind === "empty" || self?.kind !== "holder") return members;
  if (order?.kind !== "force" || order.survivorName !== self.name) return members;
  const survivor = { ...intent, condition: local.condition, logEnd: self.last };
  return members.map((member) => ({ ...member, ...asStoppedIfGivenUp(survivor, member) }));
}
