/**
 * Decides whether a recovery order may take effect (rule B9), and what the operator should do when there is no leader.
 *
 * Without a platform, a printed order declares all members lost that have no usable files. Members that it holds back
 * do not count toward a majority if they may lack writes of the survivor. An order that was cancelled does not release
 * them from an order that is printed later.
 */
import { type Configuration, votersOf } from "../../../engine/raft/configuration.ts";
import { hasMajority, majority } from "../../../engine/raft/quorum.ts";
import { isLogLessUpToDate, rankSurvivors } from "../../../engine/storage/recovery/survivor-ranking.ts";
import { type OwnFilesState, type ReplicaState, type PeerState, peersWithData } from "./facts.ts";
import { type RecoveryOrder, minTermForNextRecoveryOrder, recoveryOrderTagOf } from "./order.ts";
import { type DecisionContext, INVALIDATED_RECOVERY_ORDER_REASON } from "./decision-context.ts";
import type { RecoveryAdvice, SurveyedMember, Remedy } from "./step.ts";

/** A cluster counts as leaderless after this time, which is longer than an election. */
export const CONSIDERED_LEADERLESS_AFTER_MS = 5000;
/**
 * How long to wait before suggesting a recovery order while a majority is unreachable. That majority may still be
 * serving behind a network partition, and most partitions end within this time.
 */
export const WAIT_FOR_PARTITION_TO_HEAL_MS = 20_000;

export interface RecoveryRefusal {
  /**
   * - "goesOn": the cluster still works.
   * - "silence": members are unreachable, so their files are unknown.
   * - "betterData": the order picks the wrong data, for example because another member has a more complete log.
   */
  readonly kind: "goesOn" | "silence" | "betterData";
  readonly why: string;
}

/**
 * Returns why a recovery order must not take effect, or null. On a platform, one of the reasons is that a "restore" or
 * "empty" order would replace files that a member can still use.
 */
export function reasonToRefuseRecovery(
  order: RecoveryOrder,
  { members, intent, self, clusters, membersInOtherCluster }: DecisionContext,
): RecoveryRefusal | null {
  const replicas = eligibleSurvivorsBestFirst(members);
  if (replicas.some((holder) => hasNewLeaderSinceRecoveryOrder(holder, order)))
    return { kind: "goesOn", why: INVALIDATED_RECOVERY_ORDER_REASON };
  if (hasOrCanElectLeader(members))
    return { kind: "goesOn", why: "the cluster has a leader, or a majority of its voters is running" };
  if (order.kind === "force" && membersInOtherCluster.length > 0 && clusters[0]?.leaderAddress)
    return { kind: "betterData", why: "it would make a second cluster" };
  const lost = order.kind === "force" ? order.lostMemberNames : membersInOtherCluster.map(({ name }) => name);
  const unknown = namesOfPeersWithUnknownDiskState(members.filter((member) => member !== self)).filter(
    (name) => !lost.includes(name),
  );
  if (unknown.length > 0)
    return {
      kind: "silence",
      why: `silence does not prove that the files of ${unknown.join(", ")} are lost`,
    };
  if (order.kind !== "force") {
    const usable = replicas.find(({ needsForce }) => !needsForce);
    if (intent.platform === null || usable === undefined) return null;
    return { kind: "betterData", why: `${usable.name} still has files of the cluster` };
  }
  const [best] = replicas;
  const survivor = replicas.find(({ name }) => name === order.survivorName);
  if (survivor === undefined || best === undefined)
    return { kind: "betterData", why: `${order.survivorName} has no files of the cluster` };
  if (!isLogLessUpToDate(survivor.last, best.last)) return null;
  return { kind: "betterData", why: `${best.name} has a more complete log` };
}

/**
 * Returns whether the cluster has elected a leader since the recovery order was given, which invalidates the order. A
 * log entry with a later term than the order's proves such an election.
 */
export function hasNewLeaderSinceRecoveryOrder(
  { last }: ReplicaState,
  { lastValidTerm }: RecoveryOrder,
): boolean {
  return (last.term ?? 0) > (lastValidTerm ?? Infinity);
}

/** Returns the advice that the operator gets when the cluster has no leader. */
export function buildRecoveryAdvice(context: DecisionContext): RecoveryAdvice {
  const { recoveryOrder, members, presumedOwnClusterId, recoveryOrderText } = context;
  const objection = recoveryOrder && reasonToRefuseRecovery(recoveryOrder, context);
  const advice = {
    clusterId: presumedOwnClusterId,
    recoveryOrderText,
    members,
    isMajorityUnreachable: isMajorityUnreachable(members),
  };
  if (context.membersInOtherCluster.length > 0 && !hasOrCanElectLeader(members)) {
    const remedy = { kind: "chooseCluster", others: context.membersInOtherCluster } as const;
    return {
      ...advice,
      whyRecoveryOrderIsIgnored: objection?.why ?? context.whyRecoveryOrderIsInvalid,
      remedy,
    };
  }
  const actor =
    recoveryOrder?.kind === "force"
      ? members.find(({ name }) => name === recoveryOrder.survivorName)
      : members[0];
  // The survivor restarts to carry out the order, so it may be unreachable for a while.
  const isRestarting =
    recoveryOrder?.kind === "force" &&
    actor !== undefined &&
    isPeerDiskStateUnknown(actor) &&
    context.leaderlessMs < WAIT_FOR_PARTITION_TO_HEAL_MS;
  if (
    recoveryOrder !== null &&
    actor !== undefined &&
    (objection === null || isRestarting || isRecoveryInProgress(recoveryOrder, actor))
  )
    return { ...advice, whyRecoveryOrderIsIgnored: "", remedy: { kind: "awaitMember", name: actor.name } };
  return {
    ...advice,
    whyRecoveryOrderIsIgnored: objection?.why ?? context.whyRecoveryOrderIsInvalid,
    remedy: chooseRemedyForLostQuorum(context),
  };
}

function isMajorityUnreachable(members: readonly SurveyedMember[]): boolean {
  const voters = votersAmong(members);
  return voters.length > 0 && voters.filter(isPeerDiskStateUnknown).length >= majority(voters.length);
}

function isRecoveryInProgress(order: RecoveryOrder, actor: SurveyedMember): boolean {
  return order.kind === "force" && actor.kind === "starting";
}

/** Returns what the operator should do; null if nothing is needed, or the answer depends on unreachable members. */
function chooseRemedyForLostQuorum(context: DecisionContext): Remedy | null {
  const { intent, presumedOwnClusterId, members, self, survey, lastInvalidatedRecoveryOrder, leaderlessMs } =
    context;
  const wantedSize = survey.platformState?.desiredMemberCount ?? Infinity;
  const replicas = peersWithData(members);
  const refusals = [lastInvalidatedRecoveryOrder, ...replicas.map(({ refusedOrder }) => refusedOrder)];
  const term = Math.max(
    ...refusals.map((text) => minTermForNextRecoveryOrder(presumedOwnClusterId, text)),
    ...replicas.map((each) => each.term),
  );
  const force = (survivor: SurveyedMember, isLost: (member: SurveyedMember) => boolean): Remedy => ({
    kind: "force",
    clusterId: presumedOwnClusterId,
    lastValidTerm: term,
    survivorName: survivor.name,
    lostMemberNames: members
      .filter((member) => member !== survivor && isLost(member))
      .map(({ name }) => name),
    // A platform's record has the cancelled orders, so no TERM is printed again there.
    ...(intent.platform === null &&
      survivor.kind === "holder" &&
      survivor.processId !== undefined && { tag: recoveryOrderTagOf(survivor.processId) }),
  });
  const replicasBestFirst = eligibleSurvivorsBestFirst(members);
  if (isOutvoted(context))
    return force(replicasBestFirst.find(({ isForked }) => isForked) ?? self, () => true);
  if (hasOrCanElectLeader(members) || wantedSize === 0) return null;
  const [best] = replicasBestFirst;
  const lost = namesOfPeersWithUnknownDiskState(members);
  if (best === undefined)
    return lost.length > 0
      ? null
      : { kind: "restore", clusterId: presumedOwnClusterId, lastValidTerm: term || null };
  const voters = votersAmong(members);
  const first = survey.platformState?.firstOrdinal ?? 0;
  const ordinals = [first, ...voters.flatMap(({ ordinal }) => ordinal ?? [])];
  if (Math.min(...ordinals) < first) return { kind: "lowerFirstOrdinal", ordinal: Math.min(...ordinals) };
  const size = 1 + Math.max(...ordinals) - first;
  if (size > wantedSize) return { kind: "scale", size };
  // The unreachable members could be a majority that still serves behind a partition. If no peer has reported a
  // configuration, as during a repair, the size of a majority is unknown. In that case, wait even if only one member is
  // unreachable.
  const mayBeCutOff = voters.length === 0 ? lost.length > 0 : isMajorityUnreachable(members);
  if (mayBeCutOff && leaderlessMs < WAIT_FOR_PARTITION_TO_HEAL_MS) return null;
  // A member without usable files may get its volume back. Without a platform's record, only the order keeps it from
  // serving the old cluster then.
  return force(
    best,
    intent.platform === null
      ? (member) => member.kind !== "holder" || !member.mayVote
      : isPeerDiskStateUnknown,
  );
}

/** Returns whether this member has stopped because its peers have another history, as after a rollback of their disks. */
export function isOutvoted({ intent, self }: DecisionContext): boolean {
  return (
    intent.platform === null && self.kind === "holder" && self.isForked === true && self.members.length > 1
  );
}

export function isPeerDiskStateUnknown({ kind }: PeerState): boolean {
  return kind === "silent" || kind === "starting" || kind === "stranger";
}

function namesOfPeersWithUnknownDiskState(members: readonly SurveyedMember[]): readonly string[] {
  return members.filter(isPeerDiskStateUnknown).map(({ name }) => name);
}

/** Returns the members from which a new cluster can be forced, the best one first. */
function eligibleSurvivorsBestFirst(
  members: readonly SurveyedMember[],
): readonly (SurveyedMember & ReplicaState)[] {
  return rankSurvivors(peersWithData(members).filter(({ isBlank }) => !isBlank));
}

/**
 * Returns whether the responding members have a leader or can elect one. If `absent` names a member, they must form a
 * majority without it.
 */
export function hasOrCanElectLeader(
  members: readonly SurveyedMember[],
  absent: string | null = null,
): boolean {
  const present = peersWithData(members).filter(({ name }) => name !== absent);
  if (absent === null && present.some(({ leaderId }) => leaderId !== null)) return true;
  const voting = new Set(present.flatMap(({ id, mayVote }) => (mayVote && id !== null ? id : [])));
  const configuration = mostCurrentConfiguration(members);
  return configuration.length > 0 && hasMajority(votersOf(configuration), voting);
}

/** Returns whether the voters that serve or are starting, this one included, are too few to elect a leader. */
export function isInMinority({ members, self }: DecisionContext, local: OwnFilesState): boolean {
  const voters = votersAmong(members);
  if (voters.length > 0) return voters.filter(isRunning).length < majority(voters.length);
  // No member has read its log yet, so the voters are unknown. The saved addresses show whether this member needs peers.
  // A single one does not, because it may be a learner's, or this member's former address.
  const savedPeers = new Set(local.savedMemberAddresses.filter((address) => address !== self.address));
  return savedPeers.size > 1 && members.filter(isRunning).length === 1;
}

function isRunning({ kind }: SurveyedMember): boolean {
  return kind === "holder" || kind === "starting";
}

/** Returns the membership according to the most complete log, because an old volume may have an outdated one. */
function mostCurrentConfiguration(members: readonly SurveyedMember[]): Configuration {
  return eligibleSurvivorsBestFirst(members).find((holder) => holder.members.length > 0)?.members ?? [];
}

function votersAmong(members: readonly SurveyedMember[]): readonly SurveyedMember[] {
  const voters = mostCurrentConfiguration(members).filter(({ voter }) => voter);
  return members.filter((member) =>
    voters.some(
      ({ id, address }) => address === member.address || (member.kind === "holder" && id === member.id),
    ),
  );
}
