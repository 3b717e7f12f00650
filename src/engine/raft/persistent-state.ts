import type { Configuration } from "./configuration.ts";
import type { Entry, LogIndex } from "./entry.ts";
import type { HardState } from "./hard-state.ts";
import type { SnapshotPosition } from "./snapshot-position.ts";

/** What a starting server recovered from its disk (Raft figure 2, "Persistent state", and §7). */
export interface PersistentState {
  readonly hardState: HardState;
  readonly log: {
    /** The entry before the first one in `entries`. It is at or before the snapshot. */
    readonly base: SnapshotPosition;
    /** Contiguous from base.index + 1, and at least up to the snapshot. */
    readonly entries: readonly Entry[];
  };
  /** The position of the newest snapshot, or ORIGIN without one. */
  readonly snapshot: SnapshotPosition;
  /** The configuration in the snapshot. Without a snapshot, the one that the server was created with. */
  readonly configuration: Configuration;
  /**
   * Without a snapshot: the first entry for which `configuration` is valid; absent means the first entry of all. A
   * server whose disk was replaced is created with today's configuration, but then receives the log from the beginning.
   */
  readonly configurationFrom?: LogIndex;
  /** An entry of the log that is known to be committed. */
  readonly commitIndex?: LogIndex;
}
