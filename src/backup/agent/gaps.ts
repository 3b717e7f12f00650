/** Decides which gaps of its history an agent reports, and describes them (K2). */
import type { LogIndex } from "../../engine/raft/entry.ts";
import type { Gap } from "../archive/catalogue.ts";
import { markText, timeText } from "../archive/coverage-text.ts";

/** A report names so many gaps, and counts the earlier ones. */
const NAMED_GAPS = 3;
/** The latest time that a Date can have. */
const MAX_TIME_MS = 8.64e15;

/**
 * Returns the gaps that no outstanding upload explains. A listing may have a base or a hash, and lack the log that was stored just
 * before. `neededIndex` is the first entry that was not uploaded when the listing began; 0: unknown. Another agent may still be
 * uploading the entries up to `sharedIndex`.
 */
export function certainGaps(
  gaps: readonly Gap[],
  neededIndex: LogIndex,
  sharedIndex: LogIndex,
): readonly Gap[] {
  return gaps.filter(
    ({ missing }) => missing === null || (sharedIndex < missing[0] && missing[0] < (neededIndex || Infinity)),
  );
}

/**
 * Returns what follows "The archive"; null if no gap reaches into the kept period. Older gaps do not count, because the removal of
 * expired objects leaves such gaps while it runs, and for as long as the storage refuses some deletes.
 */
export function gapsText(all: readonly Gap[], nowMs: number, keepMs: number): string | null {
  const gaps = all.filter((gap) => nowMs < endMs(gap) + keepMs);
  if (gaps.length === 0) return null;
  const count = gaps.length === 1 ? "a gap" : `${gaps.length} gaps`;
  const named = gaps.slice(-NAMED_GAPS).map(statesText).join(", ");
  const others = gaps.length > NAMED_GAPS ? ", and some earlier ones" : "";
  const lastMs = gaps.reduce((most, gap) => Math.max(most, endMs(gap)), 0);
  const end =
    lastMs === Infinity
      ? "when --keep has passed after the next base"
      : `at ${timeText(Math.min(MAX_TIME_MS, lastMs + keepMs))}, when --keep has passed`;
  return `has ${count}: it cannot restore ${named}${others}. This report ends ${end}`;
}

/** The clocks may have jumped back within a gap. */
function endMs({ after, before }: Gap): number {
  return before === null ? Infinity : Math.max(before.timeMs, after?.timeMs ?? 0);
}

function statesText({ after, before }: Gap): string {
  const ends = [
    ...(after === null ? [] : [`after ${markText(after)}`]),
    ...(before === null ? [] : [`before ${markText(before)}`]),
  ];
  return ends.length === 0 ? "any state" : `the states ${ends.join(" and ")}`;
}
