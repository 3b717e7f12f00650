/** Formats the descriptions of events. They are needed both when a member records an event and when journals are merged. */
import type { JournalEvent } from "../../net/wire/wire.ts";
import { formatDuration } from "../../base/format.ts";

/**
 * The possible causes of an election. The new leader observes the first five itself. The others come from the former
 * leader's journal.
 */
const ELECTION_CAUSE_TEXTS = {
  start: "it knew no leader since its start",
  gone: "the former leader's port was closed",
  silent: "the former leader did not respond",
  transfer: "the former leader transferred its leadership",
  noMajority: "the former leader could not reach a majority",
  crashed: "the former leader crashed",
  stopped: "the former leader was stopped",
  killed: "the former leader was killed",
  failed: "the former leader ended with an error",
  paused: "the former leader's process was paused",
  partition: "the former leader was cut off by a network partition",
  requested: "a transfer was requested",
  diskFull: "the former leader's disk was full",
  diskStalled: "the former leader's disk hung",
  unfit: "the former leader's links to its followers failed",
  outranked: "another member serves the clients better",
  removed: "the former leader was removed",
} as const;

export type ElectionCause = keyof typeof ELECTION_CAUSE_TEXTS;

export function electionCauseText(cause: string): string {
  return ELECTION_CAUSE_TEXTS[cause as ElectionCause] ?? cause;
}

export function electionText({
  term,
  cause,
  leaderlessMs,
}: Pick<JournalEvent, "term" | "cause" | "leaderlessMs">): string {
  const gap = leaderlessMs === undefined ? "" : `, after ${formatDuration(leaderlessMs)} without a leader`;
  return `was elected in term ${term}${gap}: ${electionCauseText(cause)}`;
}
