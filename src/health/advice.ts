/**
 * Builds recovery advice for operators: which command to run, and which data it would lose. `raftkv check`, the
 * dashboard and members that refuse to start all use it. Text in double quotes can be pasted into a shell.
 */
import { majority } from "../engine/raft/quorum.ts";
import {
  offlineCommandText,
  quotedCommand,
  raftkvCommandText,
  type SuggestedConnectionFlags,
} from "./command-text.ts";
import { connectFailureSentence, connectFailureAdvice, hasDnsTlsOrAddressFault } from "./connections.ts";
import { createLabelerShowingIds, parenthesizedMemberName, type MemberLabeler } from "./naming.ts";
import type { MemberStatus, ServerStatus } from "../../proto/raft.ts";
import { rankSurvivors, rankCriteriaFromStatus } from "../engine/storage/recovery/survivor-ranking.ts";
import {
  type ArchiveRestoreInstructions,
  archiveLocationFromName,
  adviceOnBestRecoverySource,
} from "./archive-choice.ts";

/**
 * A member can rejoin after losing its files only in a cluster with at least this many voters. With fewer, the
 * remaining voters are not a majority.
 */
export const MIN_VOTERS_FOR_REJOIN = 3;

const ASK_AGAIN_LATER_ADVICE =
  "Bringing the other members back with their files loses nothing. For the case that those are lost, ask again in ten seconds, or read the log of a member.";

/** The input for advice: the members' current statuses, and the connection flags for suggested commands. */
export interface AdviceContext {
  readonly members: readonly MemberStatus[];
  readonly connectionFlags: SuggestedConnectionFlags;
}

export function canVote({ voter, server }: MemberStatus): boolean {
  return voter && server !== null && !server.abstains;
}

/** Returns how many more voters the cluster can lose. The result is negative if the quorum is already lost. */
export function countVotersAboveQuorum(members: readonly MemberStatus[]): number {
  const voters = members.filter(({ voter }) => voter);
  return voters.filter(canVote).length - majority(voters.length);
}

/**
 * Describes a member that returned no status. The caller puts the member's name in front of the text. The text does not
 * assume that the member has stopped, because it may only be paused or behind a firewall.
 */
export function unreachableMemberText(situation: AdviceContext, member: MemberStatus): string {
  const { id, address, supervised, waitsFor, otherServer } = member;
  const { members, connectionFlags } = situation;
  if (waitsFor) return `runs, but does not serve: it ${waitsFor}.`;
  const isUnstarted = mostUpToDateStatus(members)?.unstarted.some((each) => each.id === id);
  if (!isUnstarted && member.failure && hasDnsTlsOrAddressFault(member))
    return `cannot be reached at ${address}, but may be running: ${connectFailureAdvice(member.failure, address)}`;
  const replacement = adviceOnReplacingMemberFiles(situation, member);
  if (otherServer) {
    const ifLost =
      replacement === null ? "" : ` If its own files are lost, move those away, and ${replacement}`;
    const mayBeReplaced = !supervised && countVotersAboveQuorum(members) < 0;
    const ifReplaced = mayBeReplaced
      ? "If that cluster has replaced this one, as after a restore or a force, stop the old members, and restart the frontends. Otherwise, if"
      : "If";
    return `is not at ${address}: ${otherServer} answers there. ${ifReplaced} the address and its record in DNS are right, stop that process, whose writes this cluster lacks, and start the member with its own data directory.${ifLost}`;
  }
  if (isUnstarted)
    return `was added at ${address}, and has never started.${hasDnsTlsOrAddressFault(member) ? connectFailureSentence(member) : ""} Start it with "--initial-cluster-state existing", or run ${raftkvCommandText(connectionFlags, "member", "remove", id)}. It has no data to lose.`;
  const start = supervised
    ? `run ${raftkvCommandText(connectionFlags, "start-server", id)}`
    : "read its log, and start it again";
  const ifLost = replacement === null ? "" : ` If its files are lost, ${replacement}`;
  return `does not respond at ${address}.${connectFailureSentence(member)} If its process has ended, ${start}.${ifLost}`;
}

/**
 * Returns advice on replacing a stopped member's files, as a clause that ends a sentence. Returns null if the other
 * voters lack a quorum.
 */
export function adviceOnReplacingMemberFiles(
  { members, connectionFlags }: AdviceContext,
  member: MemberStatus,
  loss: string = "It gets the data from the others, and the cluster loses nothing.",
): string | null {
  const { id, address, supervised } = member;
  const voters = members.filter(({ voter }) => voter);
  const others = voters.filter((each) => each.id !== id);
  const latest = mostUpToDateStatus(others);
  if (latest === undefined || others.filter(canVote).length < majority(voters.length)) return null;
  const hasEtcdFlags = latest.vitals?.hasEtcdFlags ?? parenthesizedMemberName(members, id) !== "";
  if (voters.length >= MIN_VOTERS_FOR_REJOIN && (!supervised || others.every(canVote))) {
    if (supervised) return `run ${raftkvCommandText(connectionFlags, "replace", id)}. ${loss}`;
    if (latest.vitals?.recoveryAdvice !== undefined) return `start it with an empty volume. ${loss}`;
    // Advise --auto-rejoin, because --rejoin would fail for a member whose --initial-cluster lists only itself.
    if (hasEtcdFlags) return `start it with "--auto-rejoin". ${loss}`;
    const peers = members.filter((each) => each.voter || each.id === id);
    const list = peers.map((each) => `${each.id}=${each.address}`).join();
    const rejoin = quotedCommand("--rejoin", "--cluster-id", latest.clusterId, "--peers", list);
    return `start it with ${rejoin} in place of --bootstrap, --auto-rejoin, --restore or --join. ${loss}`;
  }
  const role = member.voter ? [] : ["--learner"];
  const remove = `run ${raftkvCommandText(connectionFlags, "member", "remove", id)}`;
  if (supervised)
    return `${remove}, and then ${raftkvCommandText(connectionFlags, "start-server", id)}. ${loss}`;
  if (hasEtcdFlags) {
    const url = `${latest.vitals?.hasPeerTls ? "https" : "http"}://${address}`;
    const add = raftkvCommandText(
      connectionFlags,
      "member",
      "add",
      member.name || `member-${id}`,
      "--peer-urls",
      url,
      ...role,
    );
    return `${remove} and ${add}, and start it with the flags that this prints. ${loss}`;
  }
  const join = quotedCommand("--join", others.map((each) => each.address).join());
  return `${remove}, start it with ${join} in place of --bootstrap, and run ${raftkvCommandText(connectionFlags, "member", "add", id, "--at", address, ...role)}. ${loss}`;
}

/** Returns recovery advice for a cluster that has lost its quorum. */
export function lostQuorumAdvice(
  { members }: AdviceContext,
  naming: MemberLabeler = createLabelerShowingIds(members),
): string {
  const survivor = bestSurvivor(members.flatMap(({ server }) => server ?? []));
  const ofMembers = members.flatMap(({ server }) => server?.vitals?.recoveryAdvice ?? []);
  if (ofMembers.length > 0) return ofMembers.find(Boolean) ?? ASK_AGAIN_LATER_ADVICE;
  const chosen =
    survivor === null
      ? "the member with the most complete log"
      : `${naming.labelInMidSentence(survivor.id)}, whose log is the most complete of those that answer,`;
  const isSupervised = members.every(({ supervised }) => supervised);
  // A member ignores --force-new-cluster while a marker file shows that its previous start also had the flag. If that
  // file exists, advise deleting it first.
  const mark = survivor?.vitals?.forceMark;
  const unmark = mark
    ? `run ${quotedCommand("rm", mark)} on the machine of ${naming.labelInMidSentence(survivor.id)}, `
    : "";
  const force = isSupervised
    ? `stop the frontend, ${unmark}and start it once with "--start ${members.length} --force-new-cluster"`
    : `stop all members, ${unmark}and start ${chosen} once with "--force-new-cluster"`;
  const choice =
    survivor &&
    adviceOnBestRecoverySource(
      {
        memberLabel: naming.labelInMidSentence(survivor.id),
        lastIndex: survivor.lastLogIndex,
        commitIndex: survivor.commitIndex,
      },
      members.flatMap(({ server }) => server?.archives ?? []),
      (location) => manualRestoreInstructions(location, isSupervised ? members.length : null),
    );
  return (
    (members.some(hasDnsTlsOrAddressFault) ? "Repair the connections first. " : "") +
    (isSupervised ? "Start each stopped member with raftkv start-server ID. " : "") +
    `Bringing the other members back with their files loses nothing. If their files are lost for good, ${force}. ` +
    "That sets the history aside, and loses the acknowledged writes that only the others had. " +
    damagedMembersAdvice(members, survivor, naming) +
    `${choice ?? "An archive may have more."} A stopped member may have a longer log: see "A lost majority" in the manual first.`
  );
}

/**
 * Returns instructions for restoring an archive. If a frontend starts and stops the members, pass their count as
 * `supervised`. If not, pass null.
 */
export function manualRestoreInstructions(
  location: string,
  supervised: number | null,
): ArchiveRestoreInstructions {
  const restore =
    supervised === null
      ? `stop all members, move their files away, and start each as for a new cluster, with ${quotedCommand("--restore", location)}`
      : `stop the frontend, move raft_state away, and run ${quotedCommand("raftkv", "snapshot", "restore", location, "raft_state", "--servers", supervised)}`;
  return {
    statusCommand: quotedCommand("raftkv", "backup", "status", location, "--json"),
    howToRestoreText: `${restore} (add the agent's options for keys and S3)`,
  };
}

/** Returns the best member for --force-new-cluster after a loss of quorum, or null if all logs are empty. */
function bestSurvivor(statuses: readonly ServerStatus[]): ServerStatus | null {
  const candidates = statuses.filter(({ lastLogIndex }) => lastLogIndex > 0).toSorted((a, b) => a.id - b.id);
  return (
    rankSurvivors(Array.from(candidates, (status) => ({ ...rankCriteriaFromStatus(status), status })))[0]
      ?.status ?? null
  );
}

/**
 * Returns advice to inspect the members that cannot start because of damaged files. They report no log position, but
 * one of them may have the longest log.
 */
function damagedMembersAdvice(
  members: readonly MemberStatus[],
  survivor: ServerStatus | null,
  naming: MemberLabeler,
): string {
  const waiting = members.filter(({ waitsFor, supervised }) => waitsFor && !supervised).map(({ id }) => id);
  if (waiting.length === 0 || survivor?.lastLogTerm === undefined) return "";
  const end = `term ${survivor.lastLogTerm}, index ${survivor.lastLogIndex}`;
  return `But if ${offlineCommandText("inspect")} shows a survivor beyond ${end} in the directory of ${naming.shortLabelFor(waiting, " or ")}, force that one instead. `;
}

/** Returns advice for a member with damaged files, in case no other member can supply the data. */
export function damagedFilesAdvice(stateDirectory: string, stateFile: string): string {
  return (
    `If they are lost for good, stop all members, compare the survivor that ${quotedCommand("raftkv", "inspect", stateDirectory)} shows with theirs, ` +
    `and start the one with the highest term and index once with "--force-new-cluster". That sets the history aside, and loses the writes that it lacks. ${salvageAdvice(stateFile)}`
  );
}

export function salvageAdvice(stateFile: string): string {
  const salvage = offlineCommandText("salvage", stateFile, "salvaged.jsonl");
  return `As a last resort, ${salvage} exports the keys that it can still read, without users and history`;
}

/** Returns advice on replacing a member whose files must not be used again. */
export function discardFilesAdvice(situation: AdviceContext, id: number): string {
  const member = situation.members.find((each) => each.id === id);
  const loss = "It gets the data from the others, without anything that only its old files have.";
  const replacement = member === undefined ? null : adviceOnReplacingMemberFiles(situation, member, loss);
  if (replacement === null) return "It can be replaced only while a majority runs without it.";
  const setsAside = member?.supervised && situation.members.every((each) => each.id === id || canVote(each));
  return `When it has stopped, ${setsAside ? "" : "move its files away, and "}${replacement}`;
}

/**
 * Returns advice for a cluster that started empty, although the archive `name` holds the keys of the previous cluster.
 * `history` is the previous cluster's id in the archive.
 */
export function adviceForClusterThatStartedEmpty(
  name: string,
  history: string,
  flags: SuggestedConnectionFlags,
): string {
  const location = archiveLocationFromName(name);
  const source = ["--from-cluster", history];
  return (
    `If the old volumes exist, mount them. Otherwise stop all members, move their files away, and start each with ${quotedCommand("--restore", location, ...source)} ` +
    `and the agent's options for keys and S3. Under a frontend, run ${quotedCommand("raftkv", "snapshot", "restore", location, "raft_state", ...source)} instead. ` +
    `Either loses the writes of the new cluster. If it was meant to begin empty, run ${raftkvCommandText(flags, "backup", "forget", history)}, which deletes nothing.`
  );
}

/** Returns the status of the member that has applied the most. */
export function mostUpToDateStatus(members: readonly MemberStatus[]): ServerStatus | undefined {
  return members.flatMap(({ server }) => server ?? []).toSorted((a, b) => b.lastApplied - a.lastApplied)[0];
}
