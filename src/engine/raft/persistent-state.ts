import type { Configuration } from "./configuration.ts";
import type { Entry, LogIndex } from "./entry.ts";
import type { HardState } from "./hard-state.ts";
import type { LogPosition } from "./snapshot-position.ts";
import { TermsByLogIndex } from "./term-runs.ts";

/** The log as recovered at startup. It reaches at least up to the snapshot. */
export interface SavedLog {
  /** The position just before the log's first entry. It is never later than the snapshot's position. */
  readonly base: LogPosition;
  /** The terms and configurations of the older, committed entries that are not loaded into memory. */
  readonly older?: { readonly terms: TermsByLogIndex; readonly configurations: readonly Entry[] };
  /** The entries loaded into memory, up to the end of the log. */
  readonly entries: readonly Entry[];
}

/** What a starting server recovered from its disk (Raft figure 2, "Persistent state", and §7). */
export interface PersistentState {
  readonly hardState: HardState;
  readonly log: SavedLog;
  /** The position of the newest snapshot, or LOG_ORIGIN if there is none. */
  readonly snapshot: LogPosition;
  /** The configuration in the snapshot or, if there is no snapshot, the configuration that the server was created with. */
  readonly configuration: Configuration;
  /**
   * Without a snapshot, `configuration` normally applies from the start of the log. A server whose disk was replaced is
   * different: it is given the current members, but receives the log from its beginning. This field is the log index
   * from which those members apply.
   */
  readonly configurationAppliesFromIndex?: LogIndex;
  /** The index up to which the log is known to be committed. */
  readonly commitIndex?: LogIndex;
}

/** Returns the terms of all entries of the log, as a new `TermsByLogIndex`. */
export function termsOf({ base, older, entries }: SavedLog): TermsByLogIndex {
  const terms = new TermsByLogIndex(base);
  if (older !== undefined) terms.extend(older.terms);
  for (const { index, term } of entries) terms.append(index, term);
  return terms;
}

/** Returns all configuration entries of the log. */
export function configurationEntriesOf({ older, entries }: SavedLog): readonly Entry[] {
  return [...(older?.configurations ?? []), ...entries.filter(isConfiguration)];
}

export function isConfiguration({ payload }: Entry): boolean {
  return payload.kind === "configuration";
}
