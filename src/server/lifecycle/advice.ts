/**
 * Turns a startup decision into messages for the operator: why the member waits, which command ends the wait, and which
 * data that command loses.
 */
import type { RaftKvError } from "../../base/errors.ts";
import { requireDefined, unreachable } from "../../base/assert.ts";
import { manualRestoreInstructions } from "../../health/advice.ts";
import {
  type ArchiveRestoreInstructions,
  type SurvivingLog,
  adviceOnBestRecoverySource,
} from "../../health/archive-choice.ts";
import { kubectlCommandText, quotedCommand, offlineBackupCommand } from "../../health/command-text.ts";
import { groupPeersByCluster } from "./model/clusters.ts";
import {
  type StartupFacts,
  type ReplicaState,
  EMPTY_SURVEY,
  peersWithData,
  type OwnFilesState,
  ownReplicaState,
  requireOwnFiles,
} from "./model/facts.ts";
import { ADDRESS_CONFLICT_MARKER_FILE, serverPaths } from "../../engine/storage/server-files.ts";
import { MIN_VOTERS_FOR_REJOIN } from "../../health/advice.ts";
import { type AutoJoinIntent, asAutoJoinIntent } from "./model/intent.ts";
import {
  NO_CLUSTER_ID,
  type OrderToForceNewCluster,
  type RecoveryOrder,
  type RecoveryOrderPreconditions,
  formatRecoveryOrder,
  parseRecoveryOrder,
} from "./model/order.ts";
import { isFromOtherInstallation } from "./model/own-peer-state.ts";
import type { PlatformState } from "./model/platform.ts";
import type { RecoveryAdvice, SurveyedMember, WaitStep } from "./model/step.ts";
import {
  CONSIDERED_LEADERLESS_AFTER_MS,
  WAIT_FOR_PARTITION_TO_HEAL_MS,
  isPeerDiskStateUnknown,
} from "./model/verdict.ts";

/** Says why a member has stopped serving a cluster that it bootstrapped by mistake, and how to go on. */
function claimedFilesText({ id, claimingCluster }: OwnFilesState, directory: string): string {
  const mark = `${serverPaths(directory, id).directory}/${ADDRESS_CONFLICT_MARKER_FILE}`;
  return (
    `${directory} has a new cluster of one member, but this is the address of a member of cluster ${claimingCluster?.clusterId}. ` +
    `It sets these files aside, and rejoins, when that cluster has a leader and at least ${MIN_VOTERS_FOR_REJOIN} voters: start its members, or mount the right volume here. ` +
    `${offlineBackupCommand(directory)} saves the writes that it lacks. To serve these files instead, stop its members for good, and delete ${mark}`
  );
}

/**
 * Returns the log message that says why the member waits, and what the operator should do. `failure` is the error from
 * opening the files, if any.
 */
export function waitingText(
  { waitReason, advice }: WaitStep,
  facts: StartupFacts,
  directory: string,
  failure: RaftKvError | null,
): string {
  const { local, rememberedFacts } = facts;
  const { platformState, peers, desiredMembers, memberLookupFailure } = facts.survey ?? EMPTY_SURVEY;
  const own = local.kind === "files" ? local : null;
  const running = groupPeersByCluster(peers)
    .map(({ clusterId }) => clusterId)
    .join(" and ");
  const meant = platformState?.clusterRecord?.clusterId ?? running;
  const remedy = advice === null ? "" : adviceText(advice, facts);
  switch (waitReason) {
    case "listening":
    case "searching":
      return "it is looking for its cluster";
    case "called":
      return `cluster ${rememberedFacts.idOfClusterThatBlocksBootstrap} is running, and calls this server, which has no files: add its other members to --initial-cluster or --peers`;
    case "claimed":
      return claimedFilesText(requireOwnFiles(facts), directory);
    case "noPlatform":
      return `the StatefulSet and the record of the cluster cannot be read: ${memberLookupFailure}. Check the API server and the Role of this pod`;
    case "notWanted":
      return `the wanted size is ${platformState?.desiredMemberCount}, which leaves this member out. It joins when the StatefulSet includes its ordinal`;
    case "notAllEmpty": {
      const others = desiredMembers.filter(({ address }) =>
        peers.some((peer) => peer.address === address && peer.kind !== "empty"),
      );
      return `a new cluster begins when all wanted members answer without files, and these do not: ${joinMemberNames(others)}. ${stuckRolloutAdvice(facts) || "Start them"}`;
    }
    case "noCluster":
      if (platformState !== null)
        return `no cluster answers yet. ${desiredMembers[0]?.name} begins it: see its log`;
      return (
        `no cluster answers yet. ${memberLookupFailure && `${memberLookupFailure}. `}If one exists, start its members, and name one of them in --initial-cluster ` +
        `unless it has had this member. Only for a new cluster without data, start ${joinMemberNames(desiredMembers) || "its first members"}`
      );
    case "earlierCluster": {
      const how = restoreInstructions(asAutoJoinIntent(facts.intent), platformState, {
        clusterId: NO_CLUSTER_ID,
        lastValidTerm: null,
      });
      const noEffect = advice === null ? "" : ignoredRecoveryOrderText(advice, facts);
      return `${noEffect || "there has been a cluster here before."} ${how}`;
    }
    case "noLeader": {
      if (advice !== null && remedy !== "") return leaderlessText(advice, facts);
      const known = meant || (own ?? rememberedFacts.lastSeenCluster)?.clusterId;
      return `${known ? `cluster ${known}` : "its cluster"} has no leader that answers. Start its members`;
    }
    case "severalClusters":
      return `the clusters ${running} answer. Stop the members of the wrong one`;
    case "removed":
      return `this member has been removed from its cluster. Stop it. To add it again, empty ${directory}`;
    case "otherCluster": {
      const found = `${directory} has files of cluster ${own?.clusterId}, but this is the address of a member of cluster ${meant}.`;
      const giveUp = `the right volume, or empty this one after ${offlineBackupCommand(directory)}`;
      if (platformState?.clusterRecord)
        return `${found} Mount ${giveUp}. If the record is left from an earlier installation, delete its ConfigMap`;
      return (
        `${found} That cluster may have begun empty, because volumes were not mounted. To keep these files, save what was written to it, stop its members, ` +
        `mount their volumes or move their files away, and start them again. To keep that cluster instead, mount ${giveUp}`
      );
    }
    case "outvoted":
      return `this member has another history than the others, because disks were rolled back. It may have the only copy of acknowledged writes. ${remedy} To keep the data of the others instead, empty ${directory} after ${offlineBackupCommand(directory)}`;
    case "namedAsLost":
      return `the order ${advice?.recoveryOrderText} names this member as lost, so its files do not run. It joins the new cluster when the survivor answers. ${remedy}`;
    case "copy":
      return `${directory} is a copy from the installation at ${own?.savedMemberAddresses[0]}, which this member leaves alone. ${remedy}`;
    case "cannotRun": {
      const why =
        failure === null
          ? `they are ${own?.condition === "intact" ? "damaged" : own?.condition}`
          : failure.problem;
      const retry = "To try a repair again, restart this member without an order";
      return `cluster ${own?.clusterId} has no leader. ${remedy} (The files of this member cannot run: ${why}. ${retry}.)`;
    }
    default:
      return unreachable(waitReason);
  }
}

export function abandonedFilesText(standing: "removed" | "replaced" | "outdated", clusterId: string): string {
  return {
    removed: "this member has been removed from its cluster",
    replaced: `cluster ${clusterId} has been replaced`,
    outdated: "the files of this member are a copy from the time when it was the only voter",
  }[standing];
}

/** Returns the message for a cluster without a leader; "" if there is nothing to advise. */
export function leaderlessText(advice: RecoveryAdvice, facts: StartupFacts): string {
  const text = adviceText(advice, facts);
  const cluster = advice.clusterId === NO_CLUSTER_ID ? "an earlier cluster" : `cluster ${advice.clusterId}`;
  return text && `${cluster} has no leader. ${text}`;
}

/** Returns the recovery advice for the operator, as shown in the log, `raftkv check` and the dashboard; "" if there is none. */
export function adviceText(advice: RecoveryAdvice, facts: StartupFacts): string {
  const parts = [ignoredRecoveryOrderText, remedyText, formerFoundersText].map((text) => text(advice, facts));
  return parts.filter((text) => text !== "").join(" ");
}

/** Explains why the recovery order has no effect. Returns "" if there is no order, or if it can take effect. */
export function ignoredRecoveryOrderText(
  { recoveryOrderText, whyRecoveryOrderIsIgnored }: RecoveryAdvice,
  { survey, local }: StartupFacts,
): string {
  const replaced =
    survey?.platformState?.clusterRecord?.replaced ?? (local.kind === "files" ? local.formerClusters : []);
  if (replaced.includes(parseRecoveryOrder(recoveryOrderText)?.clusterId ?? ""))
    return `The order ${recoveryOrderText} has been carried out, and does not act again.`;
  return whyRecoveryOrderIsIgnored === ""
    ? ""
    : `The order ${recoveryOrderText} has no effect: ${whyRecoveryOrderIsIgnored}.`;
}

function remedyText(advice: RecoveryAdvice, facts: StartupFacts): string {
  const { remedy, recoveryOrderText } = advice;
  const intent = asAutoJoinIntent(facts.intent);
  const view = facts.survey?.platformState ?? null;
  const rollout = stuckRolloutAdvice(facts);
  if (rollout !== "" && (remedy === null || remedy.kind === "force")) return rollout;
  switch (remedy?.kind) {
    case undefined:
      return unreachableMembersText(advice);
    case "awaitMember":
      if (view?.archiveCliArguments?.length && parseRecoveryOrder(recoveryOrderText)?.kind === "restore")
        return `The order ${recoveryOrderText} is being carried out by ${remedy.name}. Unless you gave it as a Helm value, ${instructionsForSendingBackup(intent, view, recoveryOrderText)}.`;
      return `The order ${recoveryOrderText} is being carried out by ${remedy.name}, which must be started with it: see its log.`;
    case "removeOrder":
      return "Start the survivor with the same order. Only if it has never carried the order out, or is lost for good, remove the order from all members: they then go on with their files.";
    case "chooseCluster":
      return (
        `${joinMemberNames(remedy.others)} serve another cluster. If that is the right one, stop this member, move its files away, and start it again. ` +
        "Otherwise stop all members of that cluster, move their files away, and start them again: this member then prints an order."
      );
    case "scale":
      return `The wanted size leaves voters out. Run ${kubectlCommandText(intent.self.address, `scale statefulset ${statefulSetName(intent)}`, `--replicas=${remedy.size}`)}, which loses nothing.`;
    case "lowerFirstOrdinal":
      return `The StatefulSet leaves voters out. Set its spec.ordinals.start back to ${remedy.ordinal}, which loses nothing.`;
    case "force": {
      const force = `${recoveryOrderInstructions(intent, view, remedy)} to go on with`;
      if (view === null && facts.local.kind === "files" && facts.local.condition === "forked")
        return `Stop all members, and ${force} the files of ${remedy.survivorName}. That sets aside the history, and the writes that only the others have.`;
      if (facts.local.kind === "files" && isFromOtherInstallation(intent, facts.local))
        return `${unreachableMembersText(advice)} To make the copies a cluster of their own, ${force} the files of ${remedy.survivorName}. That keeps its keys without their history. First give the backup agent an archive that the original does not use.`.trim();
      return (
        `${unreachableMembersText(advice)} Bringing the other members back with their files loses nothing. ` +
        `If their files are lost for good, ${force} those of ${remedy.survivorName}. ` +
        "That sets the history aside, and loses the acknowledged writes that only the others had. " +
        adviceToForceNewClusterOrRestore(intent, view, advice, remedy)
      ).trim();
    }
    case "restore":
    case "empty":
      return allFilesLostText(intent, view, remedy);
  }
}

/**
 * Returns advice for a stuck Kubernetes rollout, or "". A rollout is stuck if this pod has the new settings while pods
 * with the old settings do not respond.
 */
function stuckRolloutAdvice({ intent, survey }: StartupFacts): string {
  const { self } = asAutoJoinIntent(intent);
  const { platformState, desiredMembers, peers } = survey ?? EMPTY_SURVEY;
  const outdated = platformState?.outdatedPodNames ?? [];
  const silent = new Set(peers.filter(({ kind }) => kind === "silent").map(({ address }) => address));
  const stuck = desiredMembers.filter(({ name, address }) => outdated.includes(name) && silent.has(address));
  if (stuck.length === 0 || outdated.includes(self.name)) return "";
  const command = kubectlCommandText(self.address, `delete pod ${stuck.map(({ name }) => name).join(" ")}`);
  return `Pods with earlier settings do not answer, and Kubernetes does not replace them while no pod is ready. Run ${command}, which keeps their volume claims.`;
}

/**
 * Says how to go on without initial members that no longer exist; "" if all of them answer. A new cluster begins with
 * the members in the flags, so it waits even for one that was removed long ago.
 */
function formerFoundersText(
  { members, recoveryOrderText }: RecoveryAdvice,
  { intent, survey }: StartupFacts,
): string {
  const orderKind = parseRecoveryOrder(recoveryOrderText)?.kind;
  const needsFounders = orderKind === undefined ? peersWithData(members).length === 0 : orderKind !== "force";
  if (asAutoJoinIntent(intent).platform !== null || !needsFounders) return "";
  const isFounder = ({ address }: SurveyedMember): boolean =>
    survey?.desiredMembers.some((each) => each.address === address) === true;
  const silent = members.filter((member) => member.kind === "silent" && isFounder(member));
  if (silent.length === 0) return "";
  return (
    `If ${joinMemberNames(silent)} no longer belonged to the cluster, start all members with an --initial-cluster ` +
    "that lists only the present ones, as NAME=PEER_URL,NAME=PEER_URL, and keep their other flags."
  );
}

function unreachableMembersText({ members, isMajorityUnreachable, remedy }: RecoveryAdvice): string {
  const silent = members.filter(isPeerDiskStateUnknown);
  if (silent.length === 0) return "";
  const noAnswer = `There is no answer from ${joinMemberNames(silent)}`;
  if (peersWithData(members).length === 0)
    return `${noAnswer}. Start them, with empty volumes if their files are lost.`;
  if (!isMajorityUnreachable) return `${noAnswer}, which may still be running.`;
  const later =
    remedy === null
      ? ` If they are lost for good, this member prints a command ${WAIT_FOR_PARTITION_TO_HEAL_MS / 1000} s after its last leader.`
      : "";
  return (
    `${noAnswer}, which are a majority, and may be serving behind a broken network. Wait, and check them first: run "raftkv check" on their machines. ` +
    `Give no order while they run, because they would drop their writes.${later}`
  );
}

/**
 * Returns advice on whether to force a new cluster or to restore a backup, for a member without --auto-join. Returns ""
 * unless the member has had no leader for a while and knows of a backup archive.
 */
export function manualRecoveryAdviceText({ local, leaderlessMs }: StartupFacts): string {
  const own = ownReplicaState(local);
  if (!own?.archives?.length || leaderlessMs < CONSIDERED_LEADERLESS_AFTER_MS) return "";
  const choice = adviceOnBestRecoverySource(
    summarizeSurvivorLog("this member", own),
    own.archives,
    (location) => ({
      ...manualRestoreInstructions(location, null),
      howToRestoreText: 'follow "raftkv check"',
    }),
  );
  return `cluster ${own.clusterId} has no leader. Run "raftkv check" before you force a new one. ${choice}`;
}

function summarizeSurvivorLog(name: string, { last, commitIndex = 0 }: ReplicaState): SurvivingLog {
  return { memberLabel: name, lastIndex: last.index, commitIndex };
}

function adviceToForceNewClusterOrRestore(
  intent: AutoJoinIntent,
  view: PlatformState | null,
  { members }: RecoveryAdvice,
  order: OrderToForceNewCluster,
): string {
  const replicas = peersWithData(members);
  const survivor = requireDefined(
    replicas.find(({ name }) => name === order.survivorName),
    "the survivor has files",
  );
  const reports = replicas.flatMap(({ archives = [] }) => archives);
  const unreported = view?.archiveCliArguments?.slice(0, 1).map((name) => ({ name, fault: "" })) ?? [];
  const stepsFor = (location: string): ArchiveRestoreInstructions => {
    if (view === null) {
      const flags = quotedCommand(
        "--replace-cluster",
        formatRecoveryOrder({ ...order, kind: "restore" }),
        "--restore",
        location,
      );
      const restore = `start all members with ${flags} (add the agent's options for keys and S3)`;
      return { ...manualRestoreInstructions(location, null), howToRestoreText: restore };
    }
    const archive = view.archiveCliArguments?.[0] === location ? view.archiveCliArguments : [location];
    const save = kubectlCommandText(
      intent.self.address,
      `exec ${survivor.name}`,
      "--",
      "raftkv",
      "snapshot",
      "save",
      "-",
      "--consistency=local",
    );
    const volumes = replicas.map(({ name }) => `pvc/data-${name} pod/${name}`).join(" ");
    return {
      statusCommand: backupAgentCommand(intent, "exec", "backup", "status", ...archive, "--json"),
      howToRestoreText:
        `check it with ${backupAgentCommand(intent, "exec", "backup", "verify", ...archive)}, save the output of ${save} to a file, ` +
        `and run ${kubectlCommandText(intent.self.address, `delete ${volumes}`, "--ignore-not-found")}. When all pods run, they log the commands for the restore`,
    };
  };
  return adviceOnBestRecoverySource(
    summarizeSurvivorLog(survivor.name, survivor),
    reports.length > 0 ? reports : unreported,
    stepsFor,
  );
}

function allFilesLostText(
  intent: AutoJoinIntent,
  view: PlatformState | null,
  target: RecoveryOrderPreconditions,
): string {
  const how = restoreInstructions(intent, view, target);
  if (view === null) return `No member has usable files. ${how}`;
  const anew = ` To restore the source of ${view.recoveryOrderText} instead, run ${kubectlCommandText(intent.self.address, `delete configmap ${statefulSetName(intent)}-cluster`)}.`;
  return (
    "No wanted member has usable files. Bringing the volumes back, also those beyond the wanted size, loses nothing. " +
    `Go on only if they are lost for good. ${how}${view.recoveryOrderText === `${NO_CLUSTER_ID}:restore` ? anew : ""}`
  );
}

function restoreInstructions(
  intent: AutoJoinIntent,
  view: PlatformState | null,
  target: RecoveryOrderPreconditions,
): string {
  const order: RecoveryOrder = { ...target, kind: "restore" };
  const how = recoveryOrderInstructions(intent, view, order);
  const empty = "With :empty in place of :restore, the cluster begins without any data.";
  if (view === null) return `If you have a backup, ${how} and --restore FILE. ${empty}`;
  if (view.archiveCliArguments?.length === 0)
    return (
      `This installation has no backup. To begin without any data, ${recoveryOrderInstructions(intent, view, { ...target, kind: "empty" })}. ` +
      'For a snapshot of your own, see "A lost majority, or all volumes" in the manual.'
    );
  const condition = view.archiveCliArguments
    ? "To restore the backup"
    : "If a backup agent has written an ARCHIVE";
  return `${condition}, ${how}. Then ${instructionsForSendingBackup(intent, view, formatRecoveryOrder(order))}. That loses the history, and the writes after the backup. ${empty}`;
}

function instructionsForSendingBackup(
  intent: AutoJoinIntent,
  { archiveCliArguments = ["ARCHIVE"], firstOrdinal = 0 }: PlatformState,
  order: string,
): string {
  const { address } = intent.peers.at(firstOrdinal) ?? intent.self;
  const flags = [`--to=${address}`, `--order=${order}`, "--tls=/run/raftkv-tls"];
  return `keep ${backupAgentCommand(intent, "exec -it", "snapshot", "restore", ...archiveCliArguments, ...flags)} running until the pods are ready`;
}

/**
 * Returns the instructions with which the operator gives a recovery order. On Kubernetes they use kubectl instead of
 * Helm, because a pod does not know the Helm arguments that it was installed with.
 */
function recoveryOrderInstructions(
  intent: AutoJoinIntent,
  view: PlatformState | null,
  order: RecoveryOrder,
): string {
  if (view === null) {
    const leftOver =
      order.kind === "force" && intent.origin.backupPath !== null ? " and without --restore" : "";
    return `start the members with ${quotedCommand("--replace-cluster", formatRecoveryOrder(order))}${leftOver}`;
  }
  return `run ${kubectlCommandText(intent.self.address, `annotate statefulset ${statefulSetName(intent)}`, "--overwrite", `raftkv/recover=${formatRecoveryOrder(order)}`)}`;
}

function backupAgentCommand(
  intent: AutoJoinIntent,
  exec: "exec" | "exec -it",
  ...args: readonly string[]
): string {
  return kubectlCommandText(
    intent.self.address,
    `${exec} ${statefulSetName(intent)}-backup-0`,
    "--",
    "raftkv",
    ...args,
  );
}

function statefulSetName({ self }: AutoJoinIntent): string {
  return self.name.replace(/-?\d+$/, "");
}

function joinMemberNames(members: readonly { readonly name: string }[]): string {
  return members.map(({ name }) => name).join(", ");
}
