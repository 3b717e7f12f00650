/**
 * Derives a cluster's problems from its members' statuses, and describes them for operators. `raftkv check`, `raftkv
 * status`, the dashboard and all health probes use this module, so it must also run in a browser.
 */
import { leaderOf } from "../net/wire/leader-of.ts";
import type { ClusterStatus, MemberStatus, ServerStatus, MemberVerdict } from "../net/wire/wire.ts";
import { OLD_RELEASE_ADVICE, whyClusterVersionIsTooOld, whyReleaseIsTooOld } from "../net/old-release.ts";
import { clockWarnings } from "./clocks.ts";
import { hasDnsTlsOrAddressFault, peerConnectionWarnings } from "./connections.ts";
import { peerAccessWarnings } from "./peer-access.ts";
import { distanceNotes, sicknessWarnings } from "./placement.ts";
import { resourceWarnings } from "./vital-warnings.ts";
import { mergeArchiveStatuses, archiveWarnings, describeArchiveGaps } from "./archives.ts";
import { standbySummaryLines, standbyProblems } from "./standby.ts";
import {
  unreachableMemberText,
  canVote,
  discardFilesAdvice,
  mostUpToDateStatus,
  lostQuorumAdvice,
  countVotersAboveQuorum,
  type AdviceContext,
} from "./advice.ts";
import {
  NO_CONNECTION_FLAGS,
  raftkvCommandText,
  freeSpaceAdvice,
  type SuggestedConnectionFlags,
} from "./command-text.ts";
import { incidentNotes, incidentWarnings } from "./incidents.ts";
import { createLabelerShowingIds, type MemberLabeler } from "./naming.ts";

/** All problem kinds, the most severe first. "error" means that writes fail on one server or on all. */
const PROBLEM_KINDS = {
  oldRelease: { severity: "error", title: "Release too old" },
  noMajority: { severity: "error", title: "No majority" },
  corrupt: { severity: "error", title: "Alarm CORRUPT" },
  noSpace: { severity: "error", title: "Alarm NOSPACE" },
  diskHangs: { severity: "error", title: "Disk hangs" },
  diskFull: { severity: "error", title: "Disk full" },
  diskShort: { severity: "error", title: "Disk full" },
  commitHangs: { severity: "error", title: "Writes hang" },
  indexFull: { severity: "error", title: "Memory full" },
  noLeader: { severity: "error", title: "No leader" },
  certificateExpired: { severity: "error", title: "Certificate expired" },
  standby: { severity: "error", title: "Standby" },
  sourceFenced: { severity: "error", title: "Takeover unfinished" },
  sourceRuns: { severity: "error", title: "Former source runs" },
  standbyDiffers: { severity: "warning", title: "Standby differs" },
  standbyBehind: { severity: "warning", title: "Standby behind" },
  standbyUnproven: { severity: "warning", title: "Standby unproven" },
  standbyUsers: { severity: "warning", title: "Standby lacks users" },
  clusterEmptied: { severity: "warning", title: "Data missing" },
  writesLost: { severity: "warning", title: "Data missing" },
  writesSetAside: { severity: "warning", title: "Writes set aside" },
  otherCluster: { severity: "warning", title: "Two clusters" },
  passwordUnused: { severity: "warning", title: "No login needed" },
  peersUnproven: { severity: "warning", title: "Peer port open" },
  restoreUndone: { severity: "warning", title: "Not restored" },
  otherHistory: { severity: "warning", title: "Disks rolled back" },
  keysDiffer: { severity: "warning", title: "Members differ" },
  diverged: { severity: "warning", title: "Alarm CORRUPT" },
  damagedValues: { severity: "warning", title: "Damaged values" },
  limitRefuses: { severity: "warning", title: "Limit refuses writes" },
  diskFailing: { severity: "warning", title: "Disk failing" },
  diskLow: { severity: "warning", title: "Disk almost full" },
  quotaLow: { severity: "warning", title: "Quota almost reached" },
  indexLow: { severity: "warning", title: "Memory almost full" },
  memoryLow: { severity: "warning", title: "Memory almost full" },
  largeCallsWait: { severity: "warning", title: "Large calls wait" },
  descriptorsLow: { severity: "warning", title: "Many connections" },
  backupFailing: { severity: "warning", title: "Backup failing" },
  backupSilent: { severity: "warning", title: "No backup agent" },
  backupBehind: { severity: "warning", title: "Backup behind" },
  unreachable: { severity: "warning", title: "Degraded" },
  needsThirdMember: { severity: "warning", title: "Degraded" },
  cutOff: { severity: "warning", title: "Degraded" },
  catchingUp: { severity: "warning", title: "Degraded" },
  behind: { severity: "warning", title: "Degraded" },
  crashing: { severity: "warning", title: "Crashes" },
  clockWrong: { severity: "warning", title: "Wrong clock" },
  notCompared: { severity: "warning", title: "Not compared" },
  linkNarrow: { severity: "warning", title: "Narrow link" },
  pausing: { severity: "warning", title: "Member pauses" },
  diskSlow: { severity: "warning", title: "Slow disk" },
  certificateExpires: { severity: "warning", title: "Certificate expires" },
  repaired: { severity: "warning", title: "Damage repaired" },
  backupAmbiguous: { severity: "warning", title: "Restore needs a choice" },
  twoVoters: { severity: "warning", title: "Two voters" },
  upgradeRefuses: { severity: "warning", title: "Not ready for the upgrade" },
  oldClusterVersion: { severity: "warning", title: "Cluster version too old" },
  mixedVersions: { severity: "warning", title: "Mixed versions" },
} as const;

export type ProblemKind = keyof typeof PROBLEM_KINDS;

export interface Problem {
  readonly kind: ProblemKind;
  readonly severity: "error" | "warning";
  /** The headline shown for the cluster when this is its most severe problem. */
  readonly title: string;
  /** The affected server, or null for a cluster-wide problem. */
  readonly serverId: number | null;
  /** What is wrong, and what to do. */
  readonly text: string;
  /** A short form of `text` with only the safe cure. Present if `text` also has advice that loses data and may be needless. */
  readonly summary?: string;
}

/** The fields of a server's status from which its problems are derived. */
export type ServerHealth = Pick<
  ServerStatus,
  | "id"
  | "leaderId"
  | "diskFull"
  | "diskShort"
  | "stall"
  | "abstains"
  | "alarms"
  | "diverged"
  | "forked"
  | "indexFull"
  | "repairs"
  | "diskFailing"
  | "damagedValues"
  | "standby"
  | "takenOver"
>;

/** Problems that deleting keys can fix. Only the most severe one gets the advice on freeing space. */
const SPACE_PROBLEM_KINDS: ReadonlySet<ProblemKind> = new Set([
  "noSpace",
  "diskFull",
  "diskShort",
  "indexFull",
  "quotaLow",
  "indexLow",
]);

/**
 * A member counts as behind if it lags by at least this many entries. Smaller differences are normal under load,
 * because members report their statuses at slightly different times.
 */
const LAG_WARNING_ENTRIES = 10_000;

export const NO_LEADER_PROBLEM: Problem = problem(
  "noLeader",
  null,
  "There is no leader, so writes wait for an election.",
);

const THIRD_MEMBER_PROBLEM: Problem = problem(
  "needsThirdMember",
  null,
  "The cluster has one voter, so a write may be on one disk only. Its learner is not promoted, because two voters would tolerate no failure either. " +
    "Start a third member with --auto-join, or find out why its pod does not run. Both then become voters.",
);

/** Returns the problems that affect the clients of this one server. */
export function serverProblems(server: ServerHealth): readonly Problem[] {
  const naming = createLabelerShowingIds([]);
  const leader = server.leaderId === undefined ? [NO_LEADER_PROBLEM] : [];
  return sortedBySeverity([
    ...leader,
    ...(server.standby ? [problem("standby", null, "A standby takes no writes.")] : []),
    ...alarmProblems(server, naming, { members: [], connectionFlags: NO_CONNECTION_FLAGS }),
    ...forkedHistoryProblems(server, naming),
    ...memberLocalProblems(server, naming),
  ]);
}

/**
 * Returns all problems of a cluster, the most severe first; none means healthy. `callerMs` is the caller's wall-clock
 * time, against which the members' clocks are checked.
 */
export function clusterProblems(
  members: readonly MemberStatus[],
  callerMs: number | null = null,
  /** The results of `compareDataAcrossMembers`, if it has run. */
  verdicts?: readonly MemberVerdict[],
  flags: SuggestedConnectionFlags = NO_CONNECTION_FLAGS,
  naming: MemberLabeler = createLabelerShowingIds(members),
): readonly Problem[] {
  const leaderId = leaderOf({ members });
  const servers = members.flatMap(({ server }) => server ?? []);
  // A refused member looks as if it were down or cut off, and the advice for that, such as a force, would do harm.
  const tooOld = members.flatMap((member) => oldReleaseProblems(member, naming));
  if (tooOld.length > 0) return tooOld;
  const successor = memberWhoseAddressHasSuccessor(members);
  if (successor !== undefined) return [replacedClusterProblem(successor)];
  // Take alarms from the most up-to-date server, because a lagging one may still show a disarmed alarm.
  const latest = mostUpToDateStatus(members);
  const situation = { members, connectionFlags: flags };
  const memberProblems = (member: MemberStatus): readonly Problem[] => {
    const { id, address, server } = member;
    if (server === null) {
      // A member whose data has diverged refuses to start. Give no advice for it here, because `alarmProblems` already
      // reports its CORRUPT alarm with advice.
      const hasAlarm = latest?.diverged?.some((each) => each.id === id) === true;
      const text = hasAlarm ? `does not serve at ${address}.` : unreachableMemberText(situation, member);
      return [problem("unreachable", id, `${naming.labelAtSentenceStart(id)} ${text}`)];
    }
    const isCutOff = leaderId !== null && leaderId !== id && leaderId !== server.leaderId;
    const cutOff = `${naming.labelAtSentenceStart(id)} has no contact with the leader. If that lasts, check the network between them.`;
    const lag = (latest?.lastApplied ?? 0) - server.lastApplied;
    const isBehind = lag >= LAG_WARNING_ENTRIES && !isCutOff && !server.abstains;
    const behind = `${naming.labelAtSentenceStart(id)} is ${lag} entries behind. If that lasts, check its disk, its CPU and its network.`;
    return [
      ...(isCutOff ? [problem("cutOff", id, cutOff)] : []),
      ...peerConnectionWarnings(server, members, naming).map((text) =>
        problem("cutOff", id, `${naming.labelAtSentenceStart(id)} ${text}`),
      ),
      ...(isBehind ? [problem("behind", id, behind)] : []),
      ...[...resourceWarnings(server), ...sicknessWarnings(server)].map(([kind, text]) =>
        problem(kind, id, `${naming.labelAtSentenceStart(id)} ${text}`),
      ),
      ...incidentWarnings(server, flags, address).map(([kind, text]) =>
        problem(kind, id, `${naming.labelAtSentenceStart(id)} ${text}`),
      ),
      ...clockWarnings(server, servers, callerMs).map((text) =>
        problem("clockWrong", id, `${naming.labelAtSentenceStart(id)} ${text}`),
      ),
      ...memberLocalProblems(server, naming),
      ...(leaderId === null || leaderId === id ? forkedHistoryProblems(server, naming) : []),
      ...(verdicts === undefined ? [] : dataComparisonProblems(id, verdicts, naming)),
    ];
  };
  const standby = latest?.standby ?? latest?.takenOver;
  const problems = sortedBySeverity([
    ...(leaderId === null ? [noLeaderProblem(situation, naming)] : []),
    ...(latest === undefined ? [] : alarmProblems(latest, naming, situation)),
    ...(servers.some(({ vitals }) => vitals?.hasRefusingQuota) ? [prefixQuotaProblem(flags)] : []),
    ...(servers.some(({ id, vitals }) => id === leaderId && vitals?.needsThirdMember)
      ? [THIRD_MEMBER_PROBLEM]
      : []),
    ...mergeArchiveStatuses(members)
      .flatMap((archive) => archiveWarnings(archive, flags))
      .map(([kind, text]) => problem(kind, null, text)),
    ...(standby ? standbyProblems(standby, flags) : []).map(({ kind, text }) => problem(kind, null, text)),
    ...peerAccessWarnings(members, naming).map((text) => problem("peersUnproven", null, text)),
    ...clusterVersionProblems(servers),
    ...versionProblems(servers, naming),
    ...members.flatMap(memberProblems),
  ]);
  const first = problems.find(({ kind }) => SPACE_PROBLEM_KINDS.has(kind));
  if (first === undefined) return problems;
  const text = `${first.text} ${freeSpaceAdvice(flags)}`;
  return problems.with(problems.indexOf(first), { ...first, text });
}

function oldReleaseProblems(
  { id, address, server, failure }: MemberStatus,
  naming: MemberLabeler,
): readonly Problem[] {
  const why = failure?.cause === "oldRelease" ? failure.detail : whyReleaseIsTooOld(server?.version ?? "");
  if (why === null) return [];
  const text = `${naming.labelAtSentenceStart(id)} at ${address} is too old: ${why}. ${OLD_RELEASE_ADVICE}.`;
  return [problem("oldRelease", id, text)];
}

/**
 * Returns a member at whose address another cluster answers, if no member runs. Only a frontend that has outlived its
 * cluster reports that.
 */
function memberWhoseAddressHasSuccessor(members: readonly MemberStatus[]): MemberStatus | undefined {
  const isGone = members.every(({ server, waitsFor }) => server === null && !waitsFor);
  return isGone ? members.find(({ otherServer, supervised }) => otherServer && !supervised) : undefined;
}

function replacedClusterProblem({ address, otherServer }: MemberStatus): Problem {
  const text =
    `No member of this frontend's cluster answers, but ${otherServer} answers at ${address}. ` +
    "If that cluster has replaced the former one, as after a restore or a force, restart the frontend. " +
    "Otherwise start the members with their own data directories.";
  return problem("noMajority", null, text);
}

function prefixQuotaProblem(flags: SuggestedConnectionFlags): Problem {
  const text = `The quota of a limit has refused writes within the last minute. ${raftkvCommandText(flags, "limit", "list")} shows which. Delete keys under its prefix, or raise that limit.`;
  return problem("limitRefuses", null, text);
}

/** Returns notes that need no action, such as a rate limit that is delaying calls as intended. */
export function informationalClusterNotices(
  members: readonly MemberStatus[],
  flags: SuggestedConnectionFlags = NO_CONNECTION_FLAGS,
  naming: MemberLabeler = createLabelerShowingIds(members),
): readonly string[] {
  const isDelaying = members.some(({ server }) => server?.vitals?.hasDelayingRate);
  const delays = `The rate of a limit has delayed calls within the last minute. ${raftkvCommandText(flags, "limit", "list")} shows which, and ${raftkvCommandText(flags, "top")} shows the clients. If they need more, raise that limit.`;
  const incidents = members.flatMap(({ id, server }) =>
    server === null
      ? []
      : incidentNotes(server, flags).map((text) => `${naming.labelAtSentenceStart(id)} ${text}`),
  );
  return [
    ...standbySummaryLines(members),
    ...describeArchiveGaps(members),
    ...(isDelaying ? [delays] : []),
    ...incidents,
    ...distanceNotes(members, naming),
  ];
}

/**
 * Returns the largest lag of any backup archive, or null if there is no archive. The lag is the age of the oldest write
 * that is not archived yet.
 */
export function maxBackupLagMs(members: readonly MemberStatus[]): number | null {
  const lags = mergeArchiveStatuses(members).map(({ lagMs }) => lagMs);
  return lags.length === 0 ? null : Math.max(...lags);
}

/** The highest version counts, because a member that catches up may not have applied it yet. */
function clusterVersionProblems(servers: readonly ServerStatus[]): readonly Problem[] {
  const versions = servers.flatMap(({ clusterVersion }) => clusterVersion ?? []);
  const why = versions.length === 0 ? null : whyClusterVersionIsTooOld(Math.max(...versions));
  return why === null ? [] : [problem("oldClusterVersion", null, `${why}.`)];
}

function versionProblems(servers: readonly ServerStatus[], naming: MemberLabeler): readonly Problem[] {
  const releases = Map.groupBy(
    servers,
    ({ version, supportedVersion }) => `${version} (up to cluster version ${supportedVersion || 1})`,
  );
  if (releases.size < 2) return [];
  const each = Array.from(
    releases,
    ([release, all]) => `${release} at ${naming.shortLabelFor(all.map(({ id }) => id))}`,
  );
  return [
    problem(
      "mixedVersions",
      null,
      `The members run different releases: ${each.join("; ")}. Upgrade the others, or go back with all.`,
    ),
  ];
}

/**
 * Returns whether gRPC's health service should report NOT_SERVING. It should if the member's disk hangs, if the member
 * leads but cannot commit, or if the cluster is a standby.
 */
export function isNotServing(problems: readonly Problem[]): boolean {
  return problems.some(({ kind }) => kind === "diskHangs" || kind === "commitHangs" || kind === "standby");
}

function noLeaderProblem(situation: AdviceContext, naming: MemberLabeler): Problem {
  const spare = countVotersAboveQuorum(situation.members);
  if (spare >= 0) return NO_LEADER_PROBLEM;
  const slow = situation.members.find((member) => mayBeSlowLeader(member, situation));
  if (slow !== undefined) {
    const text = `No leader has answered in time, but a voter still follows ${naming.shortLabelFor([slow.id])}. The members may only be slow: check their load and their network, and ask again.`;
    return problem("noLeader", null, text);
  }
  const missing = `${-spare} more ${spare === -1 ? "server" : "servers"}`;
  const led = situation.members.find((member) => canVote(member) && member.server?.leaderId !== undefined);
  const caveat =
    led === undefined
      ? ""
      : `${naming.labelAtSentenceStart(led.id)} still has a leader. If that lasts, the other members are only out of reach from here: force nothing, and check at ${led.address}. `;
  const fault = `There is no majority. Writes need ${missing}. ${caveat}`;
  const found = problem("noMajority", null, `${fault}${lostQuorumAdvice(situation, naming)}`);
  if (situation.members.filter(mayBeStoppedVoter).length < -spare) return found;
  const check = raftkvCommandText(situation.connectionFlags, "check");
  const cure = `Start the members that are down: with their files, that loses nothing. If their files are lost, ${check} shows how to recover.`;
  return { ...found, summary: fault + cure };
}

function mayBeStoppedVoter(member: MemberStatus): boolean {
  const { voter, server, waitsFor, otherServer } = member;
  return voter && server === null && !waitsFor && !otherServer && !hasDnsTlsOrAddressFault(member);
}

/**
 * Returns whether an unresponsive member may just be a slow leader. The evidence is that a voter still follows it.
 * Voters soon stop following a leader that has died or lost its quorum.
 */
function mayBeSlowLeader(
  { id, server, failure, waitsFor, otherServer }: MemberStatus,
  { members }: AdviceContext,
): boolean {
  if (server !== null || waitsFor || otherServer || (failure && failure.cause !== "silent")) return false;
  return members.some((each) => canVote(each) && each.server?.leaderId === id);
}

/** The cluster found at one of the addresses given to a command. */
export interface ClusterFoundAtAddress extends Pick<ClusterStatus, "clusterId" | "members"> {
  readonly address: string;
}

/** Returns the problem to report when two addresses serve different clusters. `flags` are the connection flags for `other`. */
export function clusterMismatchProblem(
  main: ClusterFoundAtAddress,
  other: ClusterFoundAtAddress,
  flags: SuggestedConnectionFlags,
): Problem {
  const serves = ({ address, clusterId, members }: ClusterFoundAtAddress): string =>
    `${address} serves cluster ${clusterId} (members: ${members.length}, keys: ${mostUpToDateStatus(members)?.keys ?? "unknown"})`;
  const save = raftkvCommandText(flags, "snapshot", "save", `${other.clusterId}.backup`);
  return problem(
    "otherCluster",
    null,
    `${serves(other)}, but ${serves(main)}, so clients of both see different data. Only the latter is checked. ` +
      `Correct the addresses, or run ${save} and stop the former: its writes are not in the other cluster.`,
  );
}

function alarmProblems(
  { alarms = [], diverged = [], forked = [], standby }: ServerHealth,
  naming: MemberLabeler,
  situation: AdviceContext,
): readonly Problem[] {
  const disarm = raftkvCommandText(situation.connectionFlags, "alarm", "disarm");
  const disarmCorrupt = raftkvCommandText(situation.connectionFlags, "alarm", "disarm", "--corrupt");
  const corrupt = `The alarm CORRUPT refuses all writes: the data of the members differs, or a client has raised it. If no member differs, run ${disarmCorrupt}. Otherwise see "The alarm CORRUPT" in the manual. Do not disarm the fence of "raftkv follow": repeat that command with --abort.`;
  const noSpace = standby
    ? 'The alarm NOSPACE stops the standby. Raise its quota, or delete keys at the source and run "raftkv follow run --reload". The agent then ends the alarm.'
    : `The alarm NOSPACE refuses puts and new leases. Delete keys and compact, or raise the quota. Then run ${disarm}.`;
  return [
    ...(alarms.includes("CORRUPT") ? [problem("corrupt", null, corrupt)] : []),
    ...(alarms.includes("NOSPACE") ? [problem("noSpace", null, noSpace)] : []),
    ...diverged
      .filter(({ id }) => !forked.some((each) => each.id === id))
      .map(({ id }) =>
        problem(
          "diverged",
          id,
          `${naming.labelAtSentenceStart(id)} has the alarm CORRUPT: its data differs from that of the majority. ${discardFilesAdvice(situation, id)}`,
        ),
      ),
  ];
}

const ROLLBACK_ADVICE =
  'Disks were rolled back, and it may have the only copy of acknowledged writes. Save its data before you replace it: see its log, and "Disks that were rolled back" in the manual.';

function forkedHistoryProblems(
  { id: own, forked = [] }: ServerHealth,
  naming: MemberLabeler,
): readonly Problem[] {
  return forked.map(({ id }) =>
    problem(
      "otherHistory",
      id,
      `${naming.labelAtSentenceStart(id)} has another history than ${naming.shortLabelFor([own])}. ${ROLLBACK_ADVICE}`,
    ),
  );
}

function dataComparisonProblems(
  id: number,
  verdicts: readonly MemberVerdict[],
  naming: MemberLabeler,
): readonly Problem[] {
  const { state, why = "it did not respond" } = verdicts.find((each) => each.id === id) ?? {};
  if (state === "equal") return [];
  const differs = `${naming.labelAtSentenceStart(id)} differs from other members: ${why}. Save the data of each, and see "The alarm CORRUPT" in the manual.`;
  const unknown = `${naming.labelAtSentenceStart(id)} was not compared with the others: ${why}. If that lasts, read its log.`;
  return [state === "differs" ? problem("keysDiffer", id, differs) : problem("notCompared", id, unknown)];
}

function memberLocalProblems(
  {
    id,
    diskFull,
    diskShort,
    stall,
    indexFull,
    abstains,
    repairs,
    diskFailing,
    damagedValues = 0,
  }: ServerHealth,
  naming: MemberLabeler,
): readonly Problem[] {
  const all: readonly (readonly [boolean, ProblemKind, string])[] = [
    [stall === "disk", "diskHangs", "waits for a write to its disk, which hangs. Check the disk."],
    [
      stall === "commit",
      "commitHangs",
      "leads, but no majority saves its writes. Check its network, and the disks of the others.",
    ],
    [
      diskFull,
      "diskFull",
      "has a full disk, and saves no writes. It continues when you free disk space. If the data does not fit, enlarge its disk, or delete keys and compact.",
    ],
    [
      diskShort === true && !diskFull,
      "diskShort",
      "has a full disk, except for its reserve. Puts need a majority with room. Delete keys and compact, or free disk space.",
    ],
    [indexFull === true, "indexFull", "has no memory for new keys. Delete keys and compact, or add memory."],
    [
      diskFailing === true,
      "diskFailing",
      `has repaired damage in its files ${repairs} times. Replace its disk.`,
    ],
    [
      damagedValues > 0,
      "damagedValues",
      `has damaged values without a copy so far: ${damagedValues}. Its log names the keys, and says whether another member may have them.`,
    ],
    [abstains, "catchingUp", "is catching up, and does not vote until then."],
  ];
  return all
    .filter(([applies]) => applies)
    .map(([, kind, text]) => problem(kind, id, `${naming.labelAtSentenceStart(id)} ${text}`));
}

export function problem(kind: ProblemKind, serverId: number | null, text: string): Problem {
  return { kind, ...PROBLEM_KINDS[kind], serverId, text };
}

function sortedBySeverity(problems: readonly Problem[]): readonly Problem[] {
  const order = Object.keys(PROBLEM_KINDS);
  return problems.toSorted((a, b) => order.indexOf(a.kind) - order.indexOf(b.kind));
}
