/**
 * After a loss of quorum, an operator can use --force-new-cluster or restore an archive. This module compares how much
 * data each choice would keep.
 */
import { type ArchiveStatus } from "../engine/node/feed/archive-progress.ts";

/** A backup agent counts as absent after this long without a report. It normally reports four times a second. */
const AGENT_REPORT_TIMEOUT_MS = 5000;

export interface SurvivingLog {
  readonly memberLabel: string;
  readonly lastIndex: number;
  readonly commitIndex: number;
}

/** The instructions for inspecting and restoring an archive. They depend on how the cluster is deployed. */
export interface ArchiveRestoreInstructions {
  /** The quoted command that prints the archive's status as JSON. */
  readonly statusCommand: string;
  /** How to restore the archive. The text is inserted mid-sentence, so it starts in lower case and has no period. */
  readonly howToRestoreText: string;
}

export type ArchiveProgressReport = Pick<ArchiveStatus, "name" | "fault" | "reportedIndex" | "reportAgeMs">;

export function isAgentSilent({ reportAgeMs = Infinity }: ArchiveProgressReport): boolean {
  return reportAgeMs >= AGENT_REPORT_TIMEOUT_MS;
}

/**
 * By default, an archive is named after its S3 URL or path. Returns that location, without any " at <endpoint>" suffix.
 * For a custom name (--name), returns the placeholder "ARCHIVE".
 */
export function archiveLocationFromName(name: string): string {
  const [, bucket] = /^(s3:\/\/.*?)(?: at \S+)?$/.exec(name) ?? [];
  return bucket ?? (name.startsWith("/") ? name : "ARCHIVE");
}

/** Explains whether the surviving log or an archive has more data. `reports` holds each member's view of each archive. */
export function adviceOnBestRecoverySource(
  survivor: SurvivingLog,
  reports: readonly ArchiveProgressReport[],
  stepsFor: (location: string) => ArchiveRestoreInstructions,
): string {
  const texts = Array.from(
    Map.groupBy(reports, ({ name }) => name),
    ([name, all]) => {
      const latest = all.reduce((a, b) =>
        (b.reportAgeMs ?? Infinity) < (a.reportAgeMs ?? Infinity) ? b : a,
      );
      return `${`The archive ${name}`.trim()} ${archiveVersusSurvivorText(survivor, latest, stepsFor(archiveLocationFromName(name)))}`;
    },
  );
  const archives = texts.join(" ") || "No archive is known that could have more.";
  return `A force keeps the log of ${survivor.memberLabel} up to entry ${survivor.lastIndex}. ${archives}`;
}

function archiveVersusSurvivorText(
  { memberLabel, lastIndex, commitIndex }: SurvivingLog,
  archive: ArchiveProgressReport,
  steps: ArchiveRestoreInstructions,
): string {
  const { reportedIndex: index = 0, fault } = archive;
  const warning = fault === "" ? "" : `Verify it before a restore, because it ${fault}. `;
  const restore = `${warning}To restore it instead, ${steps.howToRestoreText}.`;
  if (index > lastIndex)
    return `reaches entry ${index}${isAgentSilent(archive) ? " or further" : ""}, so a restore keeps more than a force. ${restore}`;
  if (index === 0 || isAgentSilent(archive))
    return `ends at an unknown entry, and may have more: ${steps.statusCommand} shows its last index. ${restore}`;
  if (index <= commitIndex) return `reaches entry ${index}, so a force keeps all that it has.`;
  // The member chosen for --force-new-cluster has a log at least as long as the archive. But its last entries are not
  // known to be committed. A later leader may have committed different entries at those indexes, and the archive may
  // hold them.
  return (
    `reaches entry ${index}, but ${memberLabel} knows only the entries up to ${commitIndex} to be committed. ` +
    `If the cluster went on without ${memberLabel}, a restore keeps more; otherwise a force keeps all. ${restore}`
  );
}
