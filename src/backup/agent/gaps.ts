/** Decides which gaps (ranges of the log that cannot be restored) a backup agent reports, and describes them (rule K2). */
import type { LogIndex } from "../../engine/raft/entry.ts";
import type { ArchiveGap } from "../archive/catalogue.ts";
import type { BackupAgentDependencies } from "./agent-parts.ts";
import { archivePositionText, isoTimeText } from "../archive/coverage-text.ts";
import { MAX_DATE_MS } from "../../base/time.ts";

/** A report lists at most this many of the latest gaps. Earlier gaps are only counted. */
const MAX_LISTED_GAPS = 3;

/**
 * If two agents share an archive, the other one may still be uploading the entries before this agent's first base
 * snapshot. So this agent waits for one upload interval plus this time before it reports those entries as a gap.
 */
const OTHER_AGENT_UPLOAD_GRACE_MS = 3000;

/** Tracks the gaps in one archive folder. A gap is a range of the log that cannot be restored. */
export class ArchiveGapTracker {
  /**
   * Whether the agent has listed the folder since it got a usable base snapshot. Only that listing can reveal a gap
   * between the folder's older objects and the base.
   */
  hasCheckedForGaps = false;
  readonly #dependencies: BackupAgentDependencies;
  #gaps: readonly ArchiveGap[] = [];
  /** The log index and the time at which this agent began to archive into a new folder. */
  #archivingStart = { index: 0, atMs: -Infinity };

  constructor(parts: BackupAgentDependencies) {
    this.#dependencies = parts;
  }

  /**
   * The log index at which this agent began to archive. Another agent that shares the archive may still be uploading
   * the entries up to it. Becomes 0 once that agent has had time to finish (see OTHER_AGENT_UPLOAD_GRACE_MS).
   */
  get lastIndexOtherAgentMayUpload(): LogIndex {
    const { clock, uploadIntervalMs } = this.#dependencies;
    return clock.nowMs() < this.#archivingStart.atMs + uploadIntervalMs + OTHER_AGENT_UPLOAD_GRACE_MS
      ? this.#archivingStart.index
      : 0;
  }

  recordArchivingStart(index: LogIndex): void {
    this.#archivingStart = { index, atMs: this.#dependencies.clock.nowMs() };
  }

  recordGapsFromListing(gaps: readonly ArchiveGap[], hasBase: boolean): void {
    this.#gaps = gaps;
    this.hasCheckedForGaps ||= hasBase;
  }

  /**
   * Returns the `gaps` field of the agent's progress report. Gaps older than the retention period are omitted. Their
   * age is measured by the earlier of the agent's and the member's clocks, so that one fast clock cannot hide a gap.
   */
  progressReportFields(memberTimeMs: number): { readonly gaps?: string } {
    const { wallMs, retentionMs } = this.#dependencies;
    const gaps = gapsText(this.#gaps, Math.min(wallMs(), memberTimeMs), retentionMs);
    return gaps === null ? {} : { gaps };
  }
}

/**
 * Removes the gaps that may only be unfinished uploads, which a listing does not show:
 * - This agent may be uploading the entries from `neededIndex` on (0 if unknown).
 * - Another agent may be uploading the entries up to `sharedIndex`.
 */
export function excludeGapsStillUploading(
  gaps: readonly ArchiveGap[],
  neededIndex: LogIndex,
  sharedIndex: LogIndex,
): readonly ArchiveGap[] {
  return gaps.filter(
    ({ missingIndexRange }) =>
      missingIndexRange === null ||
      (sharedIndex < missingIndexRange[0] && missingIndexRange[0] < (neededIndex || Infinity)),
  );
}

/**
 * Describes the gaps within the retention period, as text that completes the sentence "The archive …". Returns null if
 * there are none.
 *
 * Older gaps are normal. Deleting expired objects leaves holes while it is in progress, or if the storage refuses to
 * delete some.
 */
function gapsText(all: readonly ArchiveGap[], nowMs: number, keepMs: number): string | null {
  const gaps = all.filter((gap) => nowMs < gapEndTimeMs(gap) + keepMs);
  if (gaps.length === 0) return null;
  const count = gaps.length === 1 ? "a gap" : `${gaps.length} gaps`;
  const named = gaps.slice(-MAX_LISTED_GAPS).map(gapRangeText).join(", ");
  const others = gaps.length > MAX_LISTED_GAPS ? ", and some earlier ones" : "";
  const lastMs = gaps.reduce((most, gap) => Math.max(most, gapEndTimeMs(gap)), 0);
  const end =
    lastMs === Infinity
      ? "when --keep has passed after the next base"
      : `at ${isoTimeText(Math.min(MAX_DATE_MS, lastMs + keepMs))}, when --keep has passed`;
  return `has ${count}: it cannot restore ${named}${others}. This report ends ${end}`;
}

/**
 * Returns the time at which a gap ends. If the clock jumped back during the gap, the gap can seem to end before it
 * starts. The start time is then returned instead.
 */
function gapEndTimeMs({ lastRestorableBefore, firstRestorableAfter }: ArchiveGap): number {
  return firstRestorableAfter === null
    ? Infinity
    : Math.max(firstRestorableAfter.timeMs, lastRestorableBefore?.timeMs ?? 0);
}

function gapRangeText({ lastRestorableBefore, firstRestorableAfter }: ArchiveGap): string {
  const ends = [
    ...(lastRestorableBefore === null ? [] : [`after ${archivePositionText(lastRestorableBefore)}`]),
    ...(firstRestorableAfter === null ? [] : [`before ${archivePositionText(firstRestorableAfter)}`]),
  ];
  return ends.length === 0 ? "any state" : `the states ${ends.join(" and ")}`;
}
