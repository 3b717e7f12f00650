/**
 * Chooses the next step of a member with --auto-join. The first matching row applies; otherwise the member waits.
 * An "order" is a recovery order (order.ts), and the "record" is the cluster id stored on the platform. Files are
 * "pending" if their new cluster is not in the record yet. Even a member with intact files surveys its peers first,
 * because its cluster may have been replaced while it was down.
 *
 *   files       situation                                                       step
 *   none        a leader lists this address                                     rejoin
 *   none        the leader does not list it, but the member is wanted           apply (ask to join)
 *   none        no evidence of a cluster, and all wanted members are empty      found on a platform, or else bootstrap
 *   in use      the files turn out to be removed, replaced or outdated          giveUp
 *   pending     another cluster is in the record, or has a leader               putAway
 *   pending     the record names this cluster, or there is no record            record
 *   given up    an empty member would rejoin or apply                           putAway
 *   in use      the record, or else a leader, names another cluster             wait
 *   in use      the order declares this member lost                             wait until the order is void
 *   in use      the cluster still works despite an order                        refuseOrder
 *   any         this member has a valid order to carry out (verdict.ts)         see `stepForRecoveryOrder`
 *   in use      the files are not from another installation or beyond repair    serve
 */
import { ADVISED_REVISION_BUMP, MIN_VOTERS_FOR_REJOIN } from "../../../health/advice.ts";
import { votersOf } from "../../../engine/raft/configuration.ts";
import { PRE_BOOTSTRAP_WAIT_MS, waitStepBeforeBootstrap, serveUnlessSplitBrain } from "./clusters.ts";
import {
  type ReplicaState,
  type NoFiles,
  type OwnFiles,
  peersWithData,
  isLeading,
  isOnlyVoter,
  ownReplicaState,
} from "./facts.ts";
import {
  type ForceRecoveryOrder,
  isOrderInvalidated,
  formatRecoveryOrder,
  parseRecoveryOrder,
} from "./order.ts";
import { isFromOtherInstallation, isActiveMembership, needsManualRecovery } from "./own-peer-state.ts";
import { type DecisionContext, INVALIDATED_ORDER_REASON } from "./decision-context.ts";
import { type SurveyedMember, type WaitReason, type Step, waitStep } from "./step.ts";
import {
  LEADERLESS_THRESHOLD_MS,
  buildRecoveryAdvice,
  hasOrCanElectLeader,
  hasElectedLeaderSinceOrder,
  reasonToRefuseRecovery,
} from "./verdict.ts";

/**
 * How long a starting member waits for unreachable peers whose answers it needs for a recovery order. After this time
 * the member serves with its existing files, because the cluster may need it for a majority.
 */
const RECOVERY_PEER_WAIT_MS = 10_000;
/**
 * How long a sole voter waits for the platform before it starts anyway. Its files may be an old copy from before the
 * cluster grew, and only the cluster record on the platform would reveal that.
 */
const SOLE_VOTER_PLATFORM_WAIT_MS = 20_000;

export function decideAutomatic(context: DecisionContext): Step {
  const { local } = context;
  if (local.kind === "empty") return decideWithoutFiles(context, local);
  const standing = reasonToAbandonFiles(context, local);
  if (standing !== null && standing !== local.standing) return { kind: "giveUp", standing };
  if (local.standing === "pending") return decideWithPendingCluster(context, local);
  if (local.standing !== "replaced" && hasFilesOfOtherCluster(context, local))
    return waitStep("otherCluster");
  if (isActiveMembership(local)) return decideWithFilesInUse(context, local);
  const next = stepToEnterCluster(context);
  // Without a platform, a removal is always the operator's decision, so the member must not join again by itself.
  if (local.standing === "removed" && context.intent.platform === null && next?.kind !== "rejoin")
    return waitStep("removed");
  if (next === null) return decideWithoutLeader(context);
  return next.kind === "wait" ? next : { kind: "putAway" };
}

function decideWithoutFiles(context: DecisionContext, local: NoFiles): Step {
  const { intent, survey, clusters, order, recoveryOrderText, self } = context;
  if (clusters.length > 0 || survey.platformState?.record)
    return stepToEnterCluster(context) ?? decideWithoutLeader(context);
  const hasEvidence =
    local.previousCluster !== null ||
    context.rememberedFacts.lastSeenCluster !== null ||
    recoveryOrderText !== "";
  if (intent.platform === null) {
    const mayHaveFiles = (member: SurveyedMember): boolean =>
      member.kind === "stopped" || (member.kind === "starting" && !isDesiredMember(context, member));
    return hasEvidence || context.members.some(mayHaveFiles)
      ? decideWithoutLeader(context)
      : bootstrapStep(context);
  }
  const obstacle = reasonToDelayBootstrap(context);
  if (obstacle !== null) return waitStep(obstacle);
  if (self.ordinal !== 0) return waitStep("noCluster");
  if (order?.kind === "restore") return { kind: "found", order };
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

function bootstrapStep(context: DecisionContext): Step {
  const { intent, survey, order } = context;
  const members = survey.desiredMembers.map(({ address }, id) => ({ id, address, voter: true }));
  const id = members.findIndex(({ address }) => address === intent.self.address);
  if (id === -1) return waitStep("noCluster");
  const bump = intent.origin.revisionBump || (order?.kind === "restore" ? ADVISED_REVISION_BUMP : 0);
  const origin = { ...intent.origin, revisionBump: bump };
  return (
    waitStepBeforeBootstrap(context, PRE_BOOTSTRAP_WAIT_MS) ?? {
      kind: "bootstrap",
      id,
      members,
      origin,
      flagsThatMustMatch: "flags",
    }
  );
}

/** Returns the next step for a member without files that wants to join or rejoin. Returns null if the cluster has no leader. */
function stepToEnterCluster(context: DecisionContext): Step | null {
  const { intent, clusters, self } = context;
  const { platformState } = context.survey;
  if (platformState !== null && !isDesiredMember(context, self)) return waitStep("notWanted");
  const [cluster, second] = clusters.filter(
    ({ clusterId, leaderAddress }) =>
      leaderAddress !== null && clusterId === (platformState?.record?.clusterId ?? clusterId),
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

function decideWithPendingCluster(context: DecisionContext, local: OwnFiles): Step {
  const { platformState } = context.survey;
  if (platformState === null) return waitStep("noPlatform");
  if (platformState.record?.clusterId === local.clusterId) return { kind: "record" };
  const hasLostSwap = platformState.record !== null && platformState.record.clusterId !== local.replaces;
  if (hasLostSwap || context.clusters.some(({ leaderAddress }) => leaderAddress !== null))
    return { kind: "putAway" };
  if (!local.replaces) {
    // Check again that all members are empty. A peer may have come back with an old volume since this member created
    // the new cluster's files.
    const obstacle = reasonToDelayBootstrap(context);
    return obstacle === null ? { kind: "record" } : waitStep(obstacle);
  }
  if (!isDesiredMember(context, context.self)) return waitStep("notWanted");
  if (local.forcedAt !== undefined) return decideWithoutLeader(context);
  // Release 0.5 does not store which recovery order created the new cluster, so that order cannot be checked again.
  // This member's files may be the only copy of the data. So write the new cluster's id to the platform's cluster
  // record, unless the current order has been invalidated.
  if (local.order === undefined)
    return { kind: context.invalidOrderReason === INVALIDATED_ORDER_REASON ? "putAway" : "record" };
  const objection = context.order && reasonToRefuseRecovery(context.order, context);
  const isStillOrdered = context.order !== null && formatRecoveryOrder(context.order) === local.order;
  return isStillOrdered && (objection === null || objection.kind === "silence")
    ? decideWithoutLeader(context)
    : { kind: "putAway" };
}

function decideWithFilesInUse(context: DecisionContext, local: OwnFiles): Step {
  const { intent, survey, order, self, members } = context;
  const isServing = local.phase === "serving";
  const isLeaderless = context.leaderlessMs >= LEADERLESS_THRESHOLD_MS;
  const hasLeader = peersWithData(members).some(({ leaderId }) => leaderId !== null);
  const isCopy = isFromOtherInstallation(intent, local);
  const isNamedAsLost = order?.kind === "force" && order.lostMembers.includes(self.name);
  const needsVerdict =
    order !== null || needsManualRecovery(local) || (local.phase === "repairing" && isLeaderless);
  if (local.logSummary === "unread" && (isCopy || isNamedAsLost || (needsVerdict && !hasLeader)))
    return { kind: "examine" };
  if (isCopy) return stepForRecoveryOrder(context) ?? waitStep("copy", buildRecoveryAdvice(context));
  // Even if a recovery order declares this member lost, the member keeps serving while it has a leader. If that leader
  // still has a majority, it invalidates the order within seconds.
  if (isNamedAsLost && (!isServing || isLeaderless)) return decideWhenDeclaredLost(context, order);
  if (intent.platform !== null && survey.platformState === null) {
    const mayBeOldCopy = local.phase === "opened" && self.kind === "holder" && isOnlyVoter(self);
    if (mayBeOldCopy && context.startupWaitedMs < SOLE_VOTER_PLATFORM_WAIT_MS) return waitStep("noPlatform");
    return serveUnlessSplitBrain(context, local);
  }
  if (isServing && self.kind === "holder" && self.leaderId !== null)
    return decideWithLeader(context, local, self);
  // Never force a new cluster from diverged files while a cluster with a leader is running. That would cause another
  // split brain.
  const hasLostToRival =
    local.condition === "forked" && context.clusters.some(({ leaderAddress }) => leaderAddress !== null);
  if (hasLeader || hasLostToRival || local.logSummary === "unread" || (isServing && !isLeaderless))
    return serveUnlessSplitBrain(context, local);
  return stepForRecoveryOrder(context) ?? decideWithoutRecoveryStep(context, local);
}

function decideWithLeader(context: DecisionContext, local: OwnFiles, self: ReplicaState): Step {
  const { order, recoveryOrderText, survey, targetClusterId, invalidOrderReason } = context;
  if (order !== null && (survey.platformState === null || isLeading(self)))
    return { kind: "refuseOrder", text: recoveryOrderText, needsRead: true };
  const advice = {
    clusterId: targetClusterId,
    orderText: recoveryOrderText,
    whyOrderIsIgnored: invalidOrderReason,
    members: [],
    isMajorityUnreachable: false,
    remedy: null,
  };
  return serveUnlessSplitBrain(context, local, advice);
}

/**
 * Returns the next step when this member's files are in use, its cluster has no leader, and there is no recovery order
 * that this member can carry out now.
 */
function decideWithoutRecoveryStep(context: DecisionContext, local: OwnFiles): Step {
  const { intent, order, recoveryOrderText, self, members } = context;
  const objection = order && reasonToRefuseRecovery(order, context);
  const isSurvivor = order?.kind === "force" && order.survivor === self.name;
  // The old cluster is working again, and this is the member that was ordered to force a new one. It must invalidate
  // the order, or the members that the order declares lost would wait forever.
  if (isSurvivor && order.lostMembers.length > 0 && objection?.kind === "goesOn")
    return { kind: "refuseOrder", text: recoveryOrderText, needsRead: false };
  const advice = buildRecoveryAdvice(context);
  const cannotRun = needsManualRecovery(local) || (local.logSummary === "unreadable" && order !== null);
  if (cannotRun && !hasOrCanElectLeader(members)) return waitStep("cannotRun", advice);
  const wouldAct = order?.kind === "force" ? isSurvivor : intent.platform === null;
  const mayStillWait = local.phase === "closed" && context.startupWaitedMs < RECOVERY_PEER_WAIT_MS;
  if (wouldAct && mayStillWait && objection?.kind === "silence") return waitStep("noLeader", advice);
  return serveUnlessSplitBrain(context, local, advice);
}

/**
 * Returns the next step for a member that a recovery order declares lost.
 *
 * The order tells another member, the survivor, to force a new cluster. If the survivor has already done so, any write
 * that this member acknowledges will be lost. So this member waits until the survivor or the platform's cluster record
 * shows that no new cluster was forced.
 */
function decideWhenDeclaredLost(context: DecisionContext, order: ForceRecoveryOrder): Step {
  const { intent, survey, members, recoveryOrderText } = context;
  if (intent.platform !== null && survey.platformState === null) return waitStep("noPlatform");
  const isReleased = survey.platformState?.record
    ? hasOrCanElectLeader(members, order.survivor)
    : hasSurvivorCancelledRecovery(context, order);
  if (isReleased) return { kind: "refuseOrder", text: recoveryOrderText, needsRead: false };
  const advice = buildRecoveryAdvice(context);
  return waitStep(
    "namedAsLost",
    hasOrCanElectLeader(members)
      ? { ...advice, whyOrderIsIgnored: "", remedy: { kind: "removeOrder" } }
      : advice,
  );
}

function hasSurvivorCancelledRecovery(
  { members, clusters, targetClusterId, recoveryOrderText }: DecisionContext,
  order: ForceRecoveryOrder,
): boolean {
  // The members that the order declares lost invalidate it only after the survivor has cancelled it. So if one of them
  // has invalidated the order, the survivor must have cancelled it.
  if (
    peersWithData(members).some(
      ({ name, refusedOrder }) => refusedOrder === recoveryOrderText && order.lostMembers.includes(name),
    )
  )
    return true;
  const survivor = members.find(({ name }) => name === order.survivor);
  // It is not enough that the survivor has a leader now: it could still carry out the order after losing that leader.
  if (survivor?.kind === "holder" && survivor.forceState === null)
    return hasElectedLeaderSinceOrder(survivor, order) || isOrderInvalidated(order, survivor.refusedOrder);
  const led = clusters.find(
    (cluster) => cluster.clusterId === targetClusterId && cluster.leaderAddress !== null,
  );
  // The order is also void if an operator has since removed the survivor from the cluster.
  return led?.members.every(({ address }) => address !== survivor?.address) === true;
}

/** Returns the next action for a member that has no usable files, and cannot join because its cluster has no leader. */
function decideWithoutLeader(context: DecisionContext): Step {
  const { intent, survey, order, leaderlessMs } = context;
  if (intent.platform !== null && survey.platformState === null) return waitStep("noPlatform");
  if (order === null && leaderlessMs < LEADERLESS_THRESHOLD_MS) return waitStep("noLeader");
  return stepForRecoveryOrder(context) ?? waitStep("noLeader", buildRecoveryAdvice(context));
}

/**
 * Returns the step that carries out the recovery order; null unless the order may take effect and is this member's job.
 *
 *   order            with a platform                     without one
 *   force            the survivor forces a cluster       the same
 *   restore, empty   the first member bootstraps alone   all set their files aside, and bootstrap together
 *
 * On a platform, a later "record" step registers the new cluster, provided that the order is still valid.
 */
function stepForRecoveryOrder(context: DecisionContext): Step | null {
  const { intent, local, survey, order, self } = context;
  if (order === null || survey.memberLookupFailure !== "" || reasonToRefuseRecovery(order, context) !== null)
    return null;
  const isPending = local.kind === "files" && local.standing === "pending";
  if (order.kind === "force") {
    if (order.survivor !== self.name || local.kind === "empty") return null;
    return isPending ? { kind: "record" } : { kind: "force", isCopy: isFromOtherInstallation(intent, local) };
  }
  if (intent.platform !== null) {
    if (self.ordinal !== 0) return null;
    return isPending ? { kind: "record" } : { kind: "found", order };
  }
  if (local.kind === "files") return { kind: "putAway" };
  return context.clusters.length === 0 ? bootstrapStep(context) : null;
}

function reasonToAbandonFiles(
  context: DecisionContext,
  local: OwnFiles,
): "replaced" | "removed" | "outdated" | null {
  if (context.replacedClusterIds.includes(local.clusterId)) return "replaced";
  if (!isActiveMembership(local)) return null;
  if (isStaleSoleVoterCopy(context, local)) return "outdated";
  return context.survey.isOwnRemovalConfirmed ? "removed" : null;
}

/**
 * Returns whether the files are an old copy from when this member was the only voter. With such files, it would wrongly
 * elect itself.
 *
 * A peer that reports only two voters does not prove that the files are old. A leader replicates an entry before it
 * syncs its own disk, so even current files may lack the entry that added the second voter.
 */
function isStaleSoleVoterCopy({ survey }: DecisionContext, local: OwnFiles): boolean {
  const log = ownReplicaState(local);
  if (log === null || !isOnlyVoter(log)) return false;
  const { clusterId, grownAt = 0 } = survey.platformState?.record ?? {};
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
  { clusterId, formerClusters, phase }: OwnFiles,
): boolean {
  if (clusterId === "") return false;
  if (survey.platformState?.record) return survey.platformState.record.clusterId !== clusterId;
  // Ignore the clusters that this member's cluster has replaced. Their members stop when they see the replacement.
  const led = clusters.filter(
    (cluster) => cluster.leaderAddress !== null && !formerClusters.includes(cluster.clusterId),
  );
  if (phase === "serving" || led.some((cluster) => cluster.clusterId === clusterId)) return false;
  return led.some(
    ({ members }) =>
      intent.platform !== null || members.some(({ address }) => address === intent.self.address),
  );
}

function isDesiredMember({ survey }: DecisionContext, member: SurveyedMember): boolean {
  return survey.desiredMembers.some(({ address }) => address === member.address);
}
