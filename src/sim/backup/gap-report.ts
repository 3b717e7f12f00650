/** Checks that `raftkv check` reports exactly the gaps that an archive has (rule K7). */
import type { ArchiveGap } from "../../backup/archive/catalogue.ts";
import { archivePositionText } from "../../backup/archive/coverage-text.ts";
import { mergeArchiveStatuses, archiveSummaryLine } from "../../health/archives.ts";
import { informationalClusterNotices } from "../../health/problems.ts";
import { check } from "../checks/violation.ts";
import type { ClusterSite } from "../lifecycle/site.ts";
import { wallTimeWithoutDriftMs } from "../world/os/host-process.ts";
import type { RestoreAuditor } from "./auditor.ts";
import { memberStatuses } from "./check-command.ts";
import type { SimArchive } from "./sim-archive.ts";

/**
 * How long `raftkv check` may take to report a gap. The backup agent lists the archive four times within this limit.
 * Every retention period is longer than this limit, so a gap cannot expire before it is reported.
 */
const MAX_TIME_TO_REPORT_ARCHIVE_GAP_MS = 12_000;
const POLL_INTERVAL_MS = 1000;

/** Waits until `raftkv check` reports the archive's gaps correctly. No fault may be active, and no write in flight. */
export async function checkArchiveGapsAreReported(
  site: ClusterSite,
  auditor: RestoreAuditor,
  archive: SimArchive,
): Promise<void> {
  let mistake: string | null = null;
  const isRight = await site.pollUntil(async () => {
    mistake = await findMisreportedArchiveGap(site, auditor, archive);
    if (mistake !== null) await site.sleep(POLL_INTERVAL_MS);
    return mistake === null;
  }, MAX_TIME_TO_REPORT_ARCHIVE_GAP_MS);
  check("Gaps are reported", isRight, () => mistake ?? "");
}

/**
 * Resolves to a description of how `raftkv check` misreports the archive's gaps. Resolves to null if the report is
 * right, or if the archive has not caught up yet.
 */
async function findMisreportedArchiveGap(
  site: ClusterSite,
  auditor: RestoreAuditor,
  archive: SimArchive,
): Promise<string | null> {
  const history = await auditor.findCurrentHistory(archive.openCopy());
  if (history === null) return null;
  const members = await memberStatuses(site);
  const sinceMs =
    wallTimeWithoutDriftMs(site.environment.timeline) - Math.max(...archive.retentionMsOfRunningAgents);
  const isKept = ({ lastRestorableBefore, firstRestorableAfter }: ArchiveGap): boolean =>
    firstRestorableAfter === null ||
    firstRestorableAfter.timeMs > sinceMs ||
    (lastRestorableBefore?.timeMs ?? 0) > sinceMs;
  const gap = history.gaps.findLast(isKept);
  const note = informationalClusterNotices(members).find((text) =>
    text.startsWith(`The archive ${archive.name} `),
  );
  if (gap === undefined)
    return note === undefined ? null : `the kept period has no gap, but check says: ${note}`;
  const ends = [gap.lastRestorableBefore, gap.firstRestorableAfter].flatMap((mark) =>
    mark === null ? [] : archivePositionText(mark),
  );
  const lines = mergeArchiveStatuses(members)
    .filter(({ name }) => name === archive.name)
    .map(archiveSummaryLine);
  const isNamed = ends.every((end) => note?.includes(end)) && !lines.join().includes("every write");
  return isNamed ? null : `there is a gap at ${ends.join(" to ")}, but check says: ${note} ${lines.join()}`;
}
