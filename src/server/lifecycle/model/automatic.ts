/**
 * Chooses the next step of a member with --auto-join. Even a member with intact files surveys its peers first, because
 * its cluster may have been replaced while it was down.
 *
 * In the table, the "order" is the recovery order (order.ts), and the "stored id" is the cluster id on the platform.
 * "Desired" members are those that the platform asks for, or the initial members if there is no platform.
 * Files are:
 * - "pending" if they belong to a new cluster whose id has yet to be stored on the platform;
 * - "abandoned" if they are marked as removed, replaced or outdated;
 * - "active" in all other cases.
 *
 * The first matching row applies. If none matches, the member waits. step.ts defines the steps in quotes.
 *
 *   files      situation                                                   step
 *   none       a leader lists this address                                 "rejoin"
 *   none       a leader exists, and (on a platform) the member is desired  "apply": ask the leader to add it
 *   none       no sign of a cluster, and all desired members are empty     "bootstrap", or on a platform "found"
 *   active     the files turn out to be removed, replaced or outdated      "giveUp": mark them as abandoned
 *   pending    another cluster's id is stored, or a leader exists          "putAway": set the files aside
 *   pending    the stored id is this cluster's, or there is none           "record": store the cluster's id
 *   abandoned  row 1 or 2 would match if the member had no files           "putAway"
 *   active     the stored id (if none, a leader) names another cluster     "wait"
 *   active     the order declares this member lost                         "wait" while the order is valid
 *   active     the peers have another history, and there is no order       "wait"
 *   active     the cluster still works despite an order                    "refuseOrder": invalidate the order
 *   any        this member has a valid order to carry out (verdict.ts)     see `stepForRecoveryOrder`
 *   active     the files are neither another installation's copy           "serve"
 *              nor beyond repair
 */
import { MIN_VOTERS_FOR_REJOIN } from "../../../health/advice.ts";
import { votersOf } from "../../../engine/raft/configuration.ts";
import {
  PRE_BOOTSTRAP_WAIT_MS,
  soleMemberListenMs,
  decideWhetherBootstrapMustWait,
  decideToServeUnlessSplitBrain,
} from "./clusters.ts";
import {
  type ReplicaState,
  type NoFiles,
  type OwnFilesState,
  peersWithData,
  isLeading,
  isOnlyVoter,
  ownReplicaState,
} from "./facts.ts";
import {
  type OrderToForceNewCluster,
  isRecoveryOrderInvalidated,
  formatRecoveryOrder,
  parseRecoveryOrder,
} from "./order.ts";
import { isFromOtherInstallation, isActiveMembership, needsManualRecovery } from "./own-peer-state.ts";
import { type DecisionContext, INVALIDATED_RECOVERY_ORDER_REASON } from "./decision-context.ts";
import { type SurveyedMember, type WaitReason, type StartupStep, waitStep } from "./step.ts";
import {
  CONSIDERED_LEADERLESS_AFTER_MS,
  buildRecoveryAdvice,
  hasOrCanElectLeader,
  hasNewLeaderSinceRecoveryOrder,
  isInMinority,
  isOutvoted,
  isPeerDiskStateUnknown,
  reasonToRefuseRecovery,
} from "./verdict.ts";

/**
 * How long a starting member waits for answers that it needs for a recovery order, from peers or from the platform.
 * After this time the member serves with its existing files, because the cluster may need it for a majority.
 */
const MAX_WAIT_FOR_PEERS_IN_RECOVERY_MS = 10_000;
/**
 * How long a sole voter waits for the platform before it starts anyway. Its files may be an old copy from before the
 * cluster grew, and only the cluster record on the platform would reveal that.
 */
const SOLE_VOTER_WAIT_FOR_PLATFORM_MS = 20_000;

export function decideForAutoJoin(context: DecisionContext): StartupStep {
  const { local } = context;
  if (local.kind === "empty") return decideWithoutFiles(context, local);
  const standing = reasonToAbandonFiles(context, local);
  if (standing !== null && standing !== local.standing) return { kind: "giveUp", standing };
  if (local.standing === "pending") return decideWhilePlatformRecordIsPending(context, local);
  if (local.standing !== "replaced" && hasFilesOfOtherCluster(context, local))
    return waitStep("otherCluster");
  if (isActiveMembership(local)) return decideAsActiveMember(context, local);
  const next = decideJoinOrRejoin(context);
  // Without a platform, a removal is always the operator's decision, so the member must not join again by itself.
  if (local.standing === "removed" && context.intent.platform === null && next?.kind !== "rejoin")
    return waitStep("removed");
  if (next === null) return decideWhenNoLeaderToJoin(context);
  return next.kind === "wait" ? next : { kind: "putAway" };
}

function decideWithoutFiles(context: DecisionContext, local: NoFiles): StartupStep {
  const { intent, survey, clusters, recoveryOrder, recoveryOrderText } = context;
  if (clusters.length > 0 || survey.platformState?.clusterRecord)
    return decideJoinOrRejoin(context) ?? decideWhenNoLeaderToJoin(context);
  const hasEvidence =
    local.clusterOfSetAsideFiles !== null ||
    context.rememberedFacts.lastSeenCluster !== null ||
    recoveryOrderText !== "";
  if (intent.platform === null) {
    const mayHaveFiles = (member: SurveyedMember): boolean =>
      member.kind === "stopped" || (member.kind === "starting" && !isDesiredMember(context, member));
    return hasEvidence || context.members.some(mayHaveFiles)
      ? decideWhenNoLeaderToJoin(context)
      : bootstrapStep(context);
  }
  const obstacle = reasonToDelayBootstrap(context);
  if (obstacle !== null) return waitStep(obstacle);
  if (!isFirstMember(context)) return waitStep("noCluster");
  if (recoveryOrder?.kind === "restore") return { kind: "found", order: recoveryOrder };
  if (!hasEvidence || parseRecoveryOrder(recoveryOrderText)?.kind === "empty")
    return { kind: "found", order: null };
  return waitStep("earlierCluster", buildRecoveryAdvice(context));
}

function reasonToDelayBootstrap(context: DecisionContext): WaitReason | null {
  const { survey, members, self } = context;
  if (survey.platformState === null) return "noPlatform";
  if (!isDesiredMember(context, self)) return "notWanted";
  return members.every((member) => member === self || member.kind === "empty") ? null : "notAllEmpty";
}

function bootstrapStep(context: DecisionContext): StartupStep {
  const { intent, survey } = context;
  const members = survey.desiredMembers.map(({ address }, id) => ({ id, address, voter: true }));
  const id = members.findIndex(({ address }) => address === intent.self.address);
  if (id === -1) return waitStep("noCluster");
  return (
    decideWhetherBootstrapMustWait(
      context,
      members.length === 1 ? soleMemberListenMs(context) : PRE_BOOTSTRAP_WAIT_MS,
    ) ?? {
      kind: "bootstrap",
      id,
      members,
      origin: intent.origin,
      flagNamesForMismatchError: "flags",
      yieldsAfterRestore: true,
    }
  );
}

/** Returns the next step for a member without files that wants to join or rejoin. Returns null if the cluster has no leader. */
function decideJoinOrRejoin(context: DecisionContext): StartupStep | null {
  const { intent, clusters, self } = context;
  const { platformState } = context.survey;
  if (platformState !== null && !isDesiredMember(context, self)) return waitStep("notWanted");
  const [cluster, second] = clusters.filter(
    ({ clusterId, leaderAddress }) =>
      leaderAddress !== null && clusterId === (platformState?.clusterRecord?.clusterId ?? clusterId),
  );
  if (!cluster?.leaderAddress) return null;
  if (second !== undefined) return waitStep("severalClusters");
  const { clusterId, leaderAddress, members, formerClusters } = cluster;
  const id = members.find(({ address }) => address === self.address)?.id;
  if (id !== undefined)
    return { kind: "rejoin", id, clusterId, members: members.filter(({ voter }) => voter), formerClusters };
  if (intent.platform !== null && platformState === null) return waitStep("noPlatform");
  return { kind: "apply", clusterId, leader: leaderAddress };
}

function decideWhilePlatformRecordIsPending(context: DecisionContext, local: OwnFilesState): StartupStep {
  const { platformState } = context.survey;
  if (platformState === null) return waitStep("noPlatform");
  if (platformState.clusterRecord?.clusterId === local.clusterId) return { kind: "record" };
  const hasLostSwap =
    platformState.clusterRecord !== null && platformState.clusterRecord.clusterId !== local.replaces;
  if (hasLostSwap || context.clusters.some(({ leaderAddress }) => leaderAddress !== null))
    return { kind: "putAway" };
  if (!local.replaces) {
    // Check again that all members are empty. A peer may have come back with an old volume since this member created
    // the new cluster's files.
    const obstacle = reasonToDelayBootstrap(context);
    return obstacle === null ? { kind: "record" } : waitStep(obstacle);
  }
  if (!isDesiredMember(context, context.self)) return waitStep("notWanted");
  if (local.forcedAt !== undefined) return decideWhenNoLeaderToJoin(context);
  // Files from release 0.5 do not name the recovery order that created them, so the check below cannot be made. They
  // may be the only copy of the data, so store their cluster id on the platform without the check. Set them aside only
  // if the current order has been invalidated.
  if (local.order === undefined)
    return {
      kind: context.whyRecoveryOrderIsInvalid === INVALIDATED_RECOVERY_ORDER_REASON ? "putAway" : "record",
    };
  const objection = context.recoveryOrder && reasonToRefuseRecovery(context.recoveryOrder, context);
  const isStillOrdered =
    context.recoveryOrder !== null && formatRecoveryOrder(context.recoveryOrder) === local.order;
  return isStillOrdered && (objection === null || objection.kind === "silence")
    ? decideWhenNoLeaderToJoin(context)
    : { kind: "putAway" };
}

function decideAsActiveMember(context: DecisionContext, local: OwnFilesState): StartupStep {
  const { intent, survey, recoveryOrder, self, members } = context;
  const isServing = local.startupPhase === "serving";
  const isLeaderless = context.leaderlessMs >= CONSIDERED_LEADERLESS_AFTER_MS;
  const hasLeader = peersWithData(members).some(({ leaderId }) => leaderId !== null);
  const isCopy = isFromOtherInstallation(intent, local);
  const isNamedAsLost = recoveryOrder?.kind === "force" && recoveryOrder.lostMemberNames.includes(self.name);
  const needsVerdict =
    recoveryOrder !== null ||
    needsManualRecovery(local) ||
    (local.startupPhase === "repairing" && isLeaderless);
  const needsLog = isCopy || isNamedAsLost || local.condition === "forked" || (needsVerdict && !hasLeader);
  if (local.logSummary === "unread" && needsLog) return { kind: "examine" };
  if (isCopy) return stepForRecoveryOrder(context) ?? waitStep("copy", buildRecoveryAdvice(context));
  // A member that the recovery order declares lost must wait, unless it is already serving and has a leader. In that
  // case the cluster may still work. If it does, the leader invalidates the order within seconds.
  if (isNamedAsLost && (!isServing || isLeaderless))
    return decideAsMemberDeclaredLost(context, local, recoveryOrder);
  // The members that the order names as lost may have booted with this one, and have their volumes back.
  const mayHearFromLost =
    intent.platform === null && mayWaitForRecovery(context, local) && members.some(isPeerDiskStateUnknown);
  if (
    recoveryOrder?.kind === "force" &&
    recoveryOrder.survivorName === self.name &&
    !hasLeader &&
    mayHearFromLost &&
    !hasOrCanElectLeader(members)
  )
    return waitStep("noLeader", buildRecoveryAdvice(context));
  if (isOutvoted(context))
    return stepForRecoveryOrder(context) ?? waitStep("outvoted", buildRecoveryAdvice(context));
  if (intent.platform !== null && survey.platformState === null) {
    const mayBeOldCopy = local.startupPhase === "opened" && self.kind === "holder" && isOnlyVoter(self);
    if (mayBeOldCopy && context.waitedForPeersOrPlatformMs < SOLE_VOTER_WAIT_FOR_PLATFORM_MS)
      return waitStep("noPlatform");
    // The member may have restarted to carry out a recovery order, which it can read only from the platform. If it
    // served now, it would have to restart again.
    if (mayWaitForRecovery(context, local) && !hasLeader && isInMinority(context, local))
      return waitStep("noPlatform");
    return decideToServeUnlessSplitBrain(context, local);
  }
  if (isServing && self.kind === "holder" && self.leaderId !== null)
    return decideWhenLeaderExists(context, local, self);
  // `stepForRecoveryOrder` below may force a new cluster. Skip it if this member's files have diverged and some cluster
  // has a leader, because two clusters would then accept writes.
  const hasLostToRival =
    local.condition === "forked" && context.clusters.some(({ leaderAddress }) => leaderAddress !== null);
  if (hasLeader || hasLostToRival || local.logSummary === "unread" || (isServing && !isLeaderless))
    return decideToServeUnlessSplitBrain(context, local);
  return stepForRecoveryOrder(context) ?? decideWhenNoRecoveryCanRun(context, local);
}

function decideWhenLeaderExists(
  context: DecisionContext,
  local: OwnFilesState,
  self: ReplicaState,
): StartupStep {
  const { recoveryOrder, recoveryOrderText, survey, presumedOwnClusterId, whyRecoveryOrderIsInvalid } =
    context;
  if (recoveryOrder !== null && (survey.platformState === null || isLeading(self)))
    return { kind: "refuseOrder", text: recoveryOrderText, needsRead: true };
  const advice = {
    clusterId: presumedOwnClusterId,
    recoveryOrderText,
    whyRecoveryOrderIsIgnored: whyRecoveryOrderIsInvalid,
    members: [],
    isMajorityUnreachable: false,
    remedy: null,
  };
  return decideToServeUnlessSplitBrain(context, local, advice);
}

/**
 * Returns the next step when this member's files are still in use, its cluster has no leader, and there is no recovery
 * order that it can carry out now.
 */
function decideWhenNoRecoveryCanRun(context: DecisionContext, local: OwnFilesState): StartupStep {
  const { intent, recoveryOrder, recoveryOrderText, self, members } = context;
  const objection = recoveryOrder && reasonToRefuseRecovery(recoveryOrder, context);
  const isSurvivor = recoveryOrder?.kind === "force" && recoveryOrder.survivorName === self.name;
  // This member was ordered to force a new cluster, but the old cluster works again. Members that the order declares
  // lost may be running after all, and they wait while the order is valid (`decideAsMemberDeclaredLost`). Invalidate
  // the order, so that they can serve.
  if (isSurvivor && recoveryOrder.lostMemberNames.length > 0 && objection?.kind === "goesOn")
    return { kind: "refuseOrder", text: recoveryOrderText, needsRead: false };
  const advice = buildRecoveryAdvice(context);
  const cannotRun =
    needsManualRecovery(local) || (local.logSummary === "unreadable" && recoveryOrder !== null);
  // Claimed files are a second cluster, so they get no order. The refusal says how to return to the first one.
  if (cannotRun && local.condition !== "claimed" && !hasOrCanElectLeader(members))
    return waitStep("cannotRun", advice);
  const wouldAct = recoveryOrder?.kind === "force" ? isSurvivor : intent.platform === null;
  if (wouldAct && mayWaitForRecovery(context, local) && objection?.kind === "silence")
    return waitStep("noLeader", advice);
  return decideToServeUnlessSplitBrain(context, local, advice);
}

function mayWaitForRecovery(context: DecisionContext, local: OwnFilesState): boolean {
  return (
    local.startupPhase === "closed" && context.waitedForPeersOrPlatformMs < MAX_WAIT_FOR_PEERS_IN_RECOVERY_MS
  );
}

/**
 * Returns the next step when a recovery order declares this member lost, although the member is running.
 *
 * The order tells another member, the survivor, to force a new cluster. If the survivor does so, any write that this
 * member acknowledges will be lost. So this member may serve only after the order is invalidated. It invalidates the
 * order itself as soon as that is safe:
 * - If a platform stores the cluster's id: when the old cluster has a majority without the survivor.
 * - In all other cases: when the survivor has cancelled the recovery.
 */
function decideAsMemberDeclaredLost(
  context: DecisionContext,
  local: OwnFilesState,
  order: OrderToForceNewCluster,
): StartupStep {
  const { intent, survey, members, recoveryOrderText } = context;
  if (intent.platform !== null && survey.platformState === null) return waitStep("noPlatform");
  const isReleased = survey.platformState?.clusterRecord
    ? hasOrCanElectLeader(members, order.survivorName)
    : hasSurvivorCancelledRecovery(context, local, order);
  if (isReleased) return { kind: "refuseOrder", text: recoveryOrderText, needsRead: false };
  const advice = buildRecoveryAdvice(context);
  return waitStep(
    "namedAsLost",
    hasOrCanElectLeader(members)
      ? { ...advice, whyRecoveryOrderIsIgnored: "", remedy: { kind: "removeOrder" } }
      : advice,
  );
}

function hasSurvivorCancelledRecovery(
  { members, clusters, presumedOwnClusterId, recoveryOrderText }: DecisionContext,
  { cancelledOrderTerms }: OwnFilesState,
  order: OrderToForceNewCluster,
): boolean {
  // "Cancelled" means that the survivor will never carry out the order. The other members in `lostMemberNames` run this
  // same check, and set `refusedOrder` only after it passes. So their result can be reused.
  if (
    peersWithData(members).some(
      ({ name, refusedOrder }) => refusedOrder === recoveryOrderText && order.lostMemberNames.includes(name),
    )
  )
    return true;
  const survivor = members.find(({ name }) => name === order.survivorName);
  // The survivor has printed an order with this TAG and TERM, and was seen after the election that cancelled it. A later
  // term in this member's log would not show that, because the survivor may have missed the term.
  if (order.tag !== undefined && cancelledOrderTerms[order.tag] === order.lastValidTerm) return true;
  // The survivor has cancelled if its log has a term after `lastValidTerm`, or if it has invalidated the order. Having
  // a leader is not enough: the survivor could lose that leader, and still carry out the order.
  if (survivor?.kind === "holder" && survivor.forceState === null)
    return (
      hasNewLeaderSinceRecoveryOrder(survivor, order) ||
      isRecoveryOrderInvalidated(order, survivor.refusedOrder)
    );
  const led = clusters.find(
    (cluster) => cluster.clusterId === presumedOwnClusterId && cluster.leaderAddress !== null,
  );
  // The recovery also counts as cancelled if an operator has removed `survivor` from the cluster.
  return led?.members.every(({ address }) => address !== survivor?.address) === true;
}

/** Returns the next action for a member that has no usable files, and cannot join because its cluster has no leader. */
function decideWhenNoLeaderToJoin(context: DecisionContext): StartupStep {
  const { intent, survey, recoveryOrder, leaderlessMs } = context;
  if (intent.platform !== null && survey.platformState === null) return waitStep("noPlatform");
  if (recoveryOrder === null && leaderlessMs < CONSIDERED_LEADERLESS_AFTER_MS) return waitStep("noLeader");
  return stepForRecoveryOrder(context) ?? waitStep("noLeader", buildRecoveryAdvice(context));
}

/**
 * Returns the step that carries out the recovery order. Returns null if the order must not take effect, or is another
 * member's job.
 *
 * - A "force" order: the survivor forms a new one-member cluster from its own files.
 * - A "restore" or "empty" order on a platform: the member with the first ordinal bootstraps a cluster alone.
 * - A "restore" or "empty" order without a platform: all members set their files aside, and bootstrap together.
 *
 * On a platform, a recovery takes two steps. The first creates the new cluster's files. If the order is then still
 * valid, the second step, "record", stores the new cluster's id on the platform.
 */
function stepForRecoveryOrder(context: DecisionContext): StartupStep | null {
  const { intent, local, survey, recoveryOrder, self } = context;
  if (
    recoveryOrder === null ||
    survey.memberLookupFailure !== "" ||
    reasonToRefuseRecovery(recoveryOrder, context) !== null
  )
    return null;
  const isPending = local.kind === "files" && local.standing === "pending";
  if (recoveryOrder.kind === "force") {
    if (recoveryOrder.survivorName !== self.name || local.kind === "empty") return null;
    return isPending ? { kind: "record" } : { kind: "force", isCopy: isFromOtherInstallation(intent, local) };
  }
  if (intent.platform !== null) {
    if (!isFirstMember(context)) return null;
    return isPending ? { kind: "record" } : { kind: "found", order: recoveryOrder };
  }
  if (local.kind === "files") return { kind: "putAway" };
  return context.clusters.length === 0 ? bootstrapStep(context) : null;
}

function reasonToAbandonFiles(
  context: DecisionContext,
  local: OwnFilesState,
): "replaced" | "removed" | "outdated" | null {
  if (context.replacedClusterIds.includes(local.clusterId)) return "replaced";
  if (!isActiveMembership(local)) return null;
  if (wronglyListsSelfAsOnlyVoter(context, local)) return "outdated";
  return context.survey.isOwnRemovalConfirmed ? "removed" : null;
}

/**
 * Returns whether the files are an old copy from when this member was the only voter. With an old copy, the member
 * would wrongly elect itself.
 *
 * A peer proves that the files are old if it has a newer configuration with at least three voters. Two voters prove
 * nothing. As leader, this member may have sent out the entry that adds the second voter, and crashed before its own
 * fsync.
 */
function wronglyListsSelfAsOnlyVoter({ survey }: DecisionContext, local: OwnFilesState): boolean {
  const log = ownReplicaState(local);
  if (log === null || !isOnlyVoter(log)) return false;
  const { clusterId, grownAt = 0 } = survey.platformState?.clusterRecord ?? {};
  if (clusterId === local.clusterId && grownAt > log.configurationIndex) return true;
  return peersWithData(survey.peers).some(
    (peer) =>
      peer.clusterId === local.clusterId &&
      peer.configurationIndex > log.configurationIndex &&
      votersOf(peer.members).length >= MIN_VOTERS_FOR_REJOIN,
  );
}

/**
 * Returns whether the files belong to another cluster, as when the wrong volume is mounted. A member that is already
 * serving checks only the platform's cluster record, and ignores its peers.
 */
function hasFilesOfOtherCluster(
  { intent, survey, clusters }: DecisionContext,
  { clusterId, formerClusters, startupPhase }: OwnFilesState,
): boolean {
  if (clusterId === "") return false;
  if (survey.platformState?.clusterRecord) return survey.platformState.clusterRecord.clusterId !== clusterId;
  // Ignore the clusters that this member's cluster has replaced. Their members stop when they see the replacement.
  const led = clusters.filter(
    (cluster) => cluster.leaderAddress !== null && !formerClusters.includes(cluster.clusterId),
  );
  if (startupPhase === "serving" || led.some((cluster) => cluster.clusterId === clusterId)) return false;
  return led.some(
    ({ members }) =>
      intent.platform !== null || members.some(({ address }) => address === intent.self.address),
  );
}

function isDesiredMember({ survey }: DecisionContext, member: SurveyedMember): boolean {
  return survey.desiredMembers.some(({ address }) => address === member.address);
}

function isFirstMember({ survey, self }: DecisionContext): boolean {
  return self.ordinal === (survey.platformState?.firstOrdinal ?? 0);
}
