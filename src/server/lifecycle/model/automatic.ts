/**
 * The steps of a member with an automatic intent. The first matching row applies; otherwise the member waits. "Order"
 * means a recovery order (order.ts). The cluster record and the
 * wanted size come from a platform. Even a restart asks first, because nothing else keeps replaced files from running.
 *
 *   files            the others                                                   step
 *   none             a leader lists this address                                  rejoin
 *   none             a leader does not, and the member is wanted                  apply
 *   none             no evidence of a cluster; all wanted members are empty       found on a platform, or else bootstrap
 *   in use           they show the files to be removed, replaced or outdated      giveUp
 *   pending          another cluster has got the record, or has a leader          putAway
 *   pending          the record names them, or there is none                      record
 *   given up         an empty member would rejoin or apply                        putAway
 *   in use           the record, or else a leader, names another cluster          wait
 *   in use           the order names this member as lost                          wait, until the order cannot act any more
 *   in use           the cluster goes on in spite of an order                     refuseOrder
 *   any              an order may act (verdict.ts), and is this member's job      see `stepOfOrder`
 *   in use           unless they are a copy from elsewhere, or beyond repair      serve
 */
import { ADVISED_BUMP, MIN_VOTERS } from "../../../health/advice.ts";
import { votersOf } from "../../../engine/raft/configuration.ts";
import { LISTEN_MS, awaitCallers, serveUnlessSecond } from "./clusters.ts";
import {
  type Holder,
  type NoFiles,
  type OwnFiles,
  holdersAmong,
  isLeading,
  isOnlyVoter,
  ownLog,
} from "./facts.ts";
import { type ForceOrder, isRefused, orderText, parseOrder } from "./order.ts";
import { isFromElsewhere, isInUse, needsOperator } from "./own-presence.ts";
import { type Scene, VOID } from "./scene.ts";
import { type CountedMember, type Obstacle, type Step, waitStep } from "./step.ts";
import { LEADERLESS_MS, adviceFor, canGoOn, hasOutlived, objectionToOrder } from "./verdict.ts";

/**
 * How long a member with files waits for the answers that a recovery order needs. Then it serves, because peers may
 * need it for a majority.
 */
const ORDER_PATIENCE_MS = 10_000;
/**
 * How long a sole voter waits for the cluster record, which alone can show that its files are an old copy. Then it
 * starts without the platform.
 */
const RECORD_PATIENCE_MS = 20_000;

export function decideAutomatic(scene: Scene): Step {
  const { local } = scene;
  if (local.kind === "empty") return withoutFiles(scene, local);
  const standing = reasonToGiveUp(scene, local);
  if (standing !== null && standing !== local.standing) return { kind: "giveUp", standing };
  if (local.standing === "pending") return withPendingFiles(scene, local);
  if (local.standing !== "replaced" && isForeign(scene, local)) return waitStep("otherCluster");
  if (isInUse(local)) return withFilesInUse(scene, local);
  const next = intoCluster(scene);
  // Without a platform, only an operator removes a member, and it must not come back by itself.
  if (local.standing === "removed" && scene.intent.platform === null && next?.kind !== "rejoin")
    return waitStep("removed");
  if (next === null) return withoutLeader(scene);
  return next.kind === "wait" ? next : { kind: "putAway" };
}

function withoutFiles(scene: Scene, local: NoFiles): Step {
  const { intent, survey, clusters, order, given, self } = scene;
  if (clusters.length > 0 || survey.view?.record) return intoCluster(scene) ?? withoutLeader(scene);
  const hasEvidence = local.earlier !== null || scene.recalled.cluster !== null || given !== "";
  if (intent.platform === null) {
    const mayHaveFiles = (member: CountedMember): boolean =>
      member.kind === "stopped" || (member.kind === "starting" && !isWanted(scene, member));
    return hasEvidence || scene.members.some(mayHaveFiles) ? withoutLeader(scene) : bootstrapStep(scene);
  }
  const obstacle = obstacleToFounding(scene);
  if (obstacle !== null) return waitStep(obstacle);
  if (self.ordinal !== 0) return waitStep("noCluster");
  if (order?.kind === "restore") return { kind: "found", order };
  if (!hasEvidence || parseOrder(given)?.kind === "empty") return { kind: "found", order: null };
  return waitStep("earlierCluster", adviceFor(scene));
}

function obstacleToFounding(scene: Scene): Obstacle | null {
  const { survey, members, self } = scene;
  if (survey.view === null) return "noPlatform";
  if (!isWanted(scene, self)) return "notWanted";
  return members.every((member) => member === self || member.kind === "empty") ? null : "notAllEmpty";
}

function bootstrapStep(scene: Scene): Step {
  const { intent, survey, order } = scene;
  const members = survey.wanted.map(({ address }, id) => ({ id, address, voter: true }));
  const id = members.findIndex(({ address }) => address === intent.self.address);
  if (id === -1) return waitStep("noCluster");
  const bump = intent.origin.bump || (order?.kind === "restore" ? ADVISED_BUMP : 0);
  const origin = { ...intent.origin, bump };
  return awaitCallers(scene, LISTEN_MS) ?? { kind: "bootstrap", id, members, origin, sharedFlags: "flags" };
}

/** Returns the step with which a member without files gets into the cluster; null if that has no leader. */
function intoCluster(scene: Scene): Step | null {
  const { intent, clusters, self } = scene;
  const { view } = scene.survey;
  if (view !== null && !isWanted(scene, self)) return waitStep("notWanted");
  const [cluster, second] = clusters.filter(
    ({ clusterId, leader }) => leader !== null && clusterId === (view?.record?.clusterId ?? clusterId),
  );
  if (!cluster?.leader) return null;
  if (second !== undefined) return waitStep("severalClusters");
  const { clusterId, leader, members, formerClusters } = cluster;
  const id = members.find(({ address }) => address === self.address)?.id;
  if (id !== undefined)
    return { kind: "rejoin", id, clusterId, members: members.filter(({ voter }) => voter), formerClusters };
  if (intent.platform !== null && view === null) return waitStep("noPlatform");
  return { kind: "apply", clusterId, leader };
}

function withPendingFiles(scene: Scene, local: OwnFiles): Step {
  const { view } = scene.survey;
  if (view === null) return waitStep("noPlatform");
  if (view.record?.clusterId === local.clusterId) return { kind: "record" };
  const hasLostSwap = view.record !== null && view.record.clusterId !== local.replaces;
  if (hasLostSwap || scene.clusters.some(({ leader }) => leader !== null)) return { kind: "putAway" };
  if (!local.replaces) {
    // Check again that all members are empty: an old volume may have returned since the files were created.
    const obstacle = obstacleToFounding(scene);
    return obstacle === null ? { kind: "record" } : waitStep(obstacle);
  }
  if (!isWanted(scene, scene.self)) return waitStep("notWanted");
  if (local.forcedAt !== undefined) return withoutLeader(scene);
  // Release 0.5 does not store which recovery order created the files. They may be the only data, so use them unless
  // the order is void.
  if (local.order === undefined) return { kind: scene.whyInvalid === VOID ? "putAway" : "record" };
  const objection = scene.order && objectionToOrder(scene.order, scene);
  const isStillOrdered = scene.order !== null && orderText(scene.order) === local.order;
  return isStillOrdered && (objection === null || objection.kind === "silence")
    ? withoutLeader(scene)
    : { kind: "putAway" };
}

function withFilesInUse(scene: Scene, local: OwnFiles): Step {
  const { intent, survey, order, self, members } = scene;
  const isServing = local.phase === "serving";
  const isLeaderless = scene.leaderlessMs >= LEADERLESS_MS;
  const hasLeader = holdersAmong(members).some(({ leaderId }) => leaderId !== null);
  const isCopy = isFromElsewhere(intent, local);
  const isNamedAsLost = order?.kind === "force" && order.lost.includes(self.name);
  const needsVerdict =
    order !== null || needsOperator(local) || (local.phase === "repairing" && isLeaderless);
  if (local.log === "unread" && (isCopy || isNamedAsLost || (needsVerdict && !hasLeader)))
    return { kind: "examine" };
  if (isCopy) return stepOfOrder(scene) ?? waitStep("copy", adviceFor(scene));
  // A serving member ignores being named as lost while it has a leader, because that leader invalidates the order
  // within seconds.
  if (isNamedAsLost && (!isServing || isLeaderless)) return asLostMember(scene, order);
  if (intent.platform !== null && survey.view === null) {
    const mayBeOldCopy = local.phase === "opened" && self.kind === "holder" && isOnlyVoter(self);
    if (mayBeOldCopy && scene.waitedMs < RECORD_PATIENCE_MS) return waitStep("noPlatform");
    return serveUnlessSecond(scene, local);
  }
  if (isServing && self.kind === "holder" && self.leaderId !== null) return withLeader(scene, local, self);
  // Do not force diverged files while a cluster has a leader: that would revive the second cluster that was stopped.
  const hasGivenWay = local.condition === "forked" && scene.clusters.some(({ leader }) => leader !== null);
  if (hasLeader || hasGivenWay || local.log === "unread" || (isServing && !isLeaderless))
    return serveUnlessSecond(scene, local);
  return stepOfOrder(scene) ?? withIneffectiveOrder(scene, local);
}

function withLeader(scene: Scene, local: OwnFiles, self: Holder): Step {
  const { order, given, survey, clusterId, whyInvalid } = scene;
  if (order !== null && (survey.view === null || isLeading(self)))
    return { kind: "refuseOrder", text: given, needsRead: true };
  const advice = {
    clusterId,
    order: given,
    objection: whyInvalid,
    members: [],
    mayServeElsewhere: false,
    remedy: null,
  };
  return serveUnlessSecond(scene, local, advice);
}

/** Returns the step for files in use whose cluster has no leader, if this member has no order to carry out now. */
function withIneffectiveOrder(scene: Scene, local: OwnFiles): Step {
  const { intent, order, given, self, members } = scene;
  const objection = order && objectionToOrder(order, scene);
  const isSurvivor = order?.kind === "force" && order.survivor === self.name;
  // The survivor must invalidate the recovery order, or the members that it names as lost would never run again.
  if (isSurvivor && order.lost.length > 0 && objection?.kind === "goesOn")
    return { kind: "refuseOrder", text: given, needsRead: false };
  const advice = adviceFor(scene);
  const cannotRun = needsOperator(local) || (local.log === "unreadable" && order !== null);
  if (cannotRun && !canGoOn(members)) return waitStep("cannotRun", advice);
  const wouldAct = order?.kind === "force" ? isSurvivor : intent.platform === null;
  const isPatient = local.phase === "closed" && scene.waitedMs < ORDER_PATIENCE_MS;
  if (wouldAct && isPatient && objection?.kind === "silence") return waitStep("noLeader", advice);
  return serveUnlessSecond(scene, local, advice);
}

/**
 * Returns the step for a member that a recovery order names as lost. The survivor may have forced a new cluster and be
 * unreachable now, so writes that this member acknowledges could be dropped later. It may run again only on the word of
 * the survivor, or of the cluster record, without which no forced cluster runs.
 */
function asLostMember(scene: Scene, order: ForceOrder): Step {
  const { intent, survey, members, given } = scene;
  if (intent.platform !== null && survey.view === null) return waitStep("noPlatform");
  const isReleased = survey.view?.record ? canGoOn(members, order.survivor) : hasSurvivorGoneOn(scene, order);
  if (isReleased) return { kind: "refuseOrder", text: given, needsRead: false };
  const advice = adviceFor(scene);
  return waitStep(
    "namedAsLost",
    canGoOn(members) ? { ...advice, objection: "", remedy: { kind: "removeOrder" } } : advice,
  );
}

function hasSurvivorGoneOn({ members, clusters, clusterId, given }: Scene, order: ForceOrder): boolean {
  // If another member named as lost has invalidated the order, the survivor has already released it.
  if (
    holdersAmong(members).some(
      ({ name, refusedOrder }) => refusedOrder === given && order.lost.includes(name),
    )
  )
    return true;
  const survivor = members.find(({ name }) => name === order.survivor);
  // It is not enough that the survivor has a leader now: it could still carry out the order after losing that leader.
  if (survivor?.kind === "holder" && survivor.forceState === null)
    return hasOutlived(survivor, order) || isRefused(order, survivor.refusedOrder);
  const led = clusters.find((cluster) => cluster.clusterId === clusterId && cluster.leader !== null);
  // The order is also void if an operator has since removed the survivor from the cluster.
  return led?.members.every(({ address }) => address !== survivor?.address) === true;
}

/** Returns the step of a member without files in use, whose cluster has no leader. */
function withoutLeader(scene: Scene): Step {
  const { intent, survey, order, leaderlessMs } = scene;
  if (intent.platform !== null && survey.view === null) return waitStep("noPlatform");
  if (order === null && leaderlessMs < LEADERLESS_MS) return waitStep("noLeader");
  return stepOfOrder(scene) ?? waitStep("noLeader", adviceFor(scene));
}

/**
 * Returns the step that carries out the recovery order; null unless the order may take effect and is this member's job.
 *
 *   order            with a platform                     without one
 *   force            the survivor forces its files       the same
 *   restore, empty   the first member bootstraps alone   all set their files aside, and bootstrap together
 *
 * On a platform, the new files are pending. They are entered in the cluster record if the order is still valid then.
 */
function stepOfOrder(scene: Scene): Step | null {
  const { intent, local, survey, order, self } = scene;
  if (order === null || survey.failure !== "" || objectionToOrder(order, scene) !== null) return null;
  const isPending = local.kind === "files" && local.standing === "pending";
  if (order.kind === "force") {
    if (order.survivor !== self.name || local.kind === "empty") return null;
    return isPending ? { kind: "record" } : { kind: "force", isCopy: isFromElsewhere(intent, local) };
  }
  if (intent.platform !== null) {
    if (self.ordinal !== 0) return null;
    return isPending ? { kind: "record" } : { kind: "found", order };
  }
  if (local.kind === "files") return { kind: "putAway" };
  return scene.clusters.length === 0 ? bootstrapStep(scene) : null;
}

function reasonToGiveUp(scene: Scene, local: OwnFiles): "replaced" | "removed" | "outdated" | null {
  if (scene.replaced.includes(local.clusterId)) return "replaced";
  if (!isInUse(local)) return null;
  if (isOutdated(scene, local)) return "outdated";
  return scene.survey.isRemoved ? "removed" : null;
}

/**
 * Returns whether the files are a copy from before the cluster grew, with which this member would lead alone. Two voters at a peer
 * prove nothing: a leader sends that entry before its own disk has it.
 */
function isOutdated({ survey }: Scene, local: OwnFiles): boolean {
  const log = ownLog(local);
  if (log === null || !isOnlyVoter(log)) return false;
  const { clusterId, grownAt = 0 } = survey.view?.record ?? {};
  if (clusterId === local.clusterId && grownAt > log.configurationIndex) return true;
  return holdersAmong(survey.peers).some(
    (peer) =>
      peer.clusterId === local.clusterId &&
      peer.configurationIndex > log.configurationIndex &&
      votersOf(peer.members).length >= MIN_VOTERS,
  );
}

/** Returns whether the wrong volume is mounted. Once the member serves, only the platform's cluster record can show that. */
function isForeign(
  { intent, survey, clusters }: Scene,
  { clusterId, formerClusters, phase }: OwnFiles,
): boolean {
  if (clusterId === "") return false;
  if (survey.view?.record) return survey.view.record.clusterId !== clusterId;
  // Ignore clusters that this one has replaced: their members stop when they see it running.
  const led = clusters.filter(
    (cluster) => cluster.leader !== null && !formerClusters.includes(cluster.clusterId),
  );
  if (phase === "serving" || led.some((cluster) => cluster.clusterId === clusterId)) return false;
  return led.some(
    ({ members }) =>
      intent.platform !== null || members.some(({ address }) => address === intent.self.address),
  );
}

function isWanted({ survey }: Scene, member: CountedMember): boolean {
  return survey.wanted.some(({ address }) => address === member.address);
}
