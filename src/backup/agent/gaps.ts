/** Decides which gaps (ranges of the log that cannot be restored) a backup agent reports, and describes them (rule K2). */
import type { LogIndex } from "../../engine/raft/entry.ts";
import type { Gap } from "../archive/catalogue.ts";
import type { AgentParts } from "./agent-parts.ts";
import { archivePositionText, isoTimeText } from "../archive/coverage-text.ts";
import { MAX_TIME_MS } from "../../base/time.ts";

/** A report names at most this many gaps, and counts the earlier ones. */
const MAX_LISTED_GAPS = 3;

/** The grace period, beyond one upload interval, for a concurrent agent to upload the log up to this agent's first base. */
const OTHER_AGENT_GRACE_MS = 3000;

/** Tracks the gaps (unrestorable ranges) found in the listings of one history. */
export class GapWatch {
  /**
   * Whether the folder was listed since the agent got a usable base snapshot. An earlier listing cannot show a gap
   * before that snapshot.
   */
  hasCheckedForGaps = false;
  readonly #parts: AgentParts;
  #gaps: readonly Gap[] = [];
  /** The log index and the time at which this agent began to archive a new history. */
  #historyStart = { index: 0, atMs: -Infinity };

  constructor(parts: AgentParts) {
    this.#parts = parts;
  }

  /** The last log index that a concurrent agent may still be uploading; 0 after the grace period. */
  get otherAgentUploadIndex(): LogIndex {
    const { clock, intervalMs } = this.#parts;
    return clock.nowMs() < this.#historyStart.atMs + intervalMs + OTHER_AGENT_GRACE_MS
      ? this.#historyStart.index
      : 0;
  }

  recordHistoryStart(index: LogIndex): void {
    this.#historyStart = { index, atMs: this.#parts.clock.nowMs() };
  }

  recordListing(gaps: readonly Gap[], hasBase: boolean): void {
    this.#gaps = gaps;
    this.hasCheckedForGaps ||= hasBase;
  }

  /**
   * Returns the report's `gaps` field. Uses the earlier of the agent's and the member's time, so one fast clock expires
   * no gap.
   */
  report(memberTimeMs: number): { readonly gaps?: string } {
    const { wallMs, keepMs } = this.#parts;
    const gaps = gapsText(this.#gaps, Math.min(wallMs(), memberTimeMs), keepMs);
    return gaps === null ? {} : { gaps };
  }
}

/**
 * Returns the gaps that are real, and not just uploads that the listing has missed. Entries may still be on their way
 * from `neededIndex` on (this agent's next upload when the listing began; 0 if unknown), and up to `sharedIndex`
 * (another agent's uploads).
 */
export function confirmedGaps(
  gaps: readonly Gap[],
  neededIndex: LogIndex,
  sharedIndex: LogIndex,
): readonly Gap[] {
  return gaps.filter(
    ({ missing }) => missing === null || (sharedIndex < missing[0] && missing[0] < (neededIndex || Infinity)),
  );
}

/**
 * Describes the gaps within the retention period, as text that completes "The archive …"; null if there are none. Older
 * gaps are ignored, because an unfinished or partly refused deletion of expired objects causes them.
 */
function gapsText(all: readonly Gap[], nowMs: number, keepMs: number): string | null {
  const gaps = all.filter((gap) => nowMs < gapEndTimeMs(gap) + keepMs);
  if (gaps.length === 0) return null;
  const count = gaps.length === 1 ? "a gap" : `${gaps.length} gaps`;
  const named = gaps.slice(-MAX_LISTED_GAPS).map(gapRangeText).join(", ");
  const others = gaps.length > MAX_LISTED_GAPS ? ", and some earlier ones" : "";
  const lastMs = gaps.reduce((most, gap) => Math.max(most, gapEndTimeMs(gap)), 0);
  const end =
    lastMs === Infinity
      ? "when --keep has passed after the next base"
      : `at ${isoTimeText(Math.min(MAX_TIME_MS, lastMs + keepMs))}, when --keep has passed`;
  return `has ${count}: it cannot restore ${named}${others}. This report ends ${end}`;
}

/** Returns when a gap ends: the later of its two bounds, because the clocks may have jumped back within it. */
function gapEndTimeMs({ after, before }: Gap): number {
  return before === null ? Infinity : Math.max(before.timeMs, after?.timeMs ?? 0);
}

function gapRangeText({ after, before }: Gap): string {
  const ends = [
    ...(after === null ? [] : [`after ${archivePositionText(after)}`]),
    ...(before === null ? [] : [`before ${archivePositionText(before)}`]),
  ];
  return ends.length === 0 ? "any state" : `the states ${ends.join(" and ")}`;
}
