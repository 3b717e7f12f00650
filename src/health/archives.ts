/**
 * Derives the health of continuous-backup archives from the members' reports. If the state of an archive is unknown,
 * that is reported as a problem too.
 */
import { ADVICE_FOR_FULL_ARCHIVE, type ArchiveStatus } from "../engine/node/feed/archive-progress.ts";
import type { MemberStatus } from "../net/wire/wire.ts";
import { NO_CONNECTION_FLAGS, raftkvCommandText, type SuggestedConnectionFlags } from "./command-text.ts";
import { adviceForClusterThatStartedEmpty } from "./advice.ts";
import { isAgentSilent } from "./archive-choice.ts";
import { formatDuration } from "../base/format.ts";

/**
 * An archive counts as behind when its lag exceeds the backup interval by this much. A healthy agent exceeds the
 * interval by a second or two at most.
 */
const LAG_WARNING_MS = 10_000;

type ArchiveWarning = readonly [
  kind: "backupAmbiguous" | "backupBehind" | "backupFailing" | "backupSilent" | "clusterEmptied",
  text: string,
];

/** Merges the members' views into one status per archive, preferring members that have a leader and recent reports. */
export function mergeArchiveStatuses(members: readonly MemberStatus[]): readonly ArchiveStatus[] {
  const servers = members.flatMap(({ server }) => server ?? []);
  const reports = filterUnlessNoneMatch(servers, ({ leaderId }) => leaderId !== undefined).flatMap(
    ({ archives = [] }) => archives,
  );
  return Array.from(Map.groupBy(reports, ({ name }) => name).values(), (all) => {
    const withAgent = filterUnlessNoneMatch(all, (each) => !isAgentSilent(each));
    const withExactLag = filterUnlessNoneMatch(withAgent, ({ mayLagMore }) => !mayLagMore);
    // A member without recent reports may still know a gap that has ended.
    const gaps = withAgent.find((each) => each.gaps !== undefined)?.gaps;
    const latest = all.reduce((a, b) => ((b.reportAgeMs ?? Infinity) < (a.reportAgeMs ?? Infinity) ? b : a));
    // The lag and the age of the last test restore are taken from one member's report, so that they describe the same
    // moment.
    const { lagMs, mayLagMore, proofAgeMs } = [
      ...withExactLag,
      ...(latest.fault === "" ? [] : [latest]),
    ].reduce((a, b) => (b.lagMs > a.lagMs ? b : a));
    const { proofAgeMs: _, ...reported } = latest;
    return {
      ...reported,
      lagMs,
      mayLagMore,
      ...(proofAgeMs !== undefined && { proofAgeMs }),
      ...(gaps !== undefined && { gaps }),
    };
  });
}

export function archiveWarnings(
  archive: ArchiveStatus,
  flags: SuggestedConnectionFlags = NO_CONNECTION_FLAGS,
): readonly ArchiveWarning[] {
  const { name, lagMs, mayLagMore, intervalMs, fault, reportAgeMs } = archive;
  const subject = `The archive ${name}`;
  // The advice does not spell out the command that starts the backup agent, because members do not know the agent's
  // flags. An operator who copied an incomplete command would run the agent without its encryption keys and retention
  // settings.
  const advice = isAgentSilent(archive)
    ? " Read the log of its agent, and start that with its usual command if it has ended."
    : fault.includes(ADVICE_FOR_FULL_ARCHIVE)
      ? ""
      : " Read the log of its agent.";
  const warnings: ArchiveWarning[] = [];
  if (isAgentSilent(archive)) {
    const since =
      reportAgeMs === undefined ? "since the members started" : `for ${formatDuration(reportAgeMs)}`;
    const end = `run ${raftkvCommandText(flags, "backup", "forget", name)}, which deletes nothing`;
    warnings.push([
      "backupSilent",
      `${subject} has had no agent ${since}.${advice} If it is given up, ${end}.`,
    ]);
  } else if (fault !== "") warnings.push(["backupFailing", `${subject} ${fault}.${advice}`]);
  if (mayLagMore ? warnings.length === 0 : lagMs >= LAG_WARNING_MS + intervalMs) {
    const span = `${formatDuration(lagMs)}${mayLagMore ? " or more" : ""}`;
    warnings.push(["backupBehind", `${subject} lacks the writes of the last ${span}.${advice}`]);
  }
  if (archive.lostHistory)
    warnings.push([
      "clusterEmptied",
      `${subject} has keys of cluster ${archive.lostHistory}, but this cluster has begun empty in its place. ${adviceForClusterThatStartedEmpty(name, archive.lostHistory, flags)}`,
    ]);
  // If the archive holds backups of several clusters, `archive.choice` advises moving the old backups away. They may be
  // the only usable ones, so show this advice only after the current cluster's backup has passed a test restore.
  else if (archive.choice !== undefined && archive.proofAgeMs !== undefined && fault === "")
    warnings.push(["backupAmbiguous", `${subject} ${archive.choice}.`]);
  return warnings;
}

/**
 * Describes an archive's gaps, the past periods that it cannot restore. Returns null if there are none.
 *
 * A gap causes no warning, because it cannot be fixed and lasts for the whole retention period. A warning would make
 * `raftkv check` fail for days, and hide new problems. If the latest state cannot be restored, the agent reports that
 * separately as a fault.
 */
export function describeArchiveGap(archive: ArchiveStatus): string | null {
  if (archive.gaps === undefined) return null;
  const latest = isNewestStateKnownRestorable(archive) ? "can be restored" : "is not known to be restorable";
  return `The archive ${archive.name} ${archive.gaps}. Its latest state ${latest}.`;
}

export function describeArchiveGaps(members: readonly MemberStatus[]): readonly string[] {
  return mergeArchiveStatuses(members).flatMap((archive) => describeArchiveGap(archive) ?? []);
}

/** Returns one line with an archive's lag and its last test restore. */
export function archiveSummaryLine(archive: ArchiveStatus): string {
  const { name, proofAgeMs } = archive;
  const proof = proofAgeMs === undefined ? "no proof is known" : `proven ${formatDuration(proofAgeMs)} ago`;
  return `${lagText(archive)} (${name}, ${proof})`;
}

function lagText(archive: ArchiveStatus): string {
  const { lagMs, mayLagMore, gaps } = archive;
  const andGap = gaps === undefined ? "" : ", and with a gap";
  if (lagMs > 0 && !mayLagMore) return `${formatDuration(lagMs)} behind${andGap}`;
  if (!isNewestStateKnownRestorable(archive)) return `not known to be restorable${andGap}`;
  return gaps === undefined ? "the archive has every write" : "up to date, but with a gap";
}

/** Returns whether the newest state in the archive is known to be restorable. That state may still lag behind the cluster. */
function isNewestStateKnownRestorable(archive: ArchiveStatus): boolean {
  return !archive.mayLagMore && archive.fault === "" && !isAgentSilent(archive);
}

function filterUnlessNoneMatch<T>(all: readonly T[], isBetter: (each: T) => boolean): readonly T[] {
  return all.some(isBetter) ? all.filter(isBetter) : all;
}
