/** What the consensus core reports about itself. */
import type { Configuration } from "./configuration.ts";
import type { LogIndex, MemberId, Term } from "./entry.ts";
import type { Role } from "./role.ts";

/** A server's state at one moment. */
export interface RaftStatus {
  readonly id: MemberId;
  readonly role: Role["kind"];
  readonly currentTerm: Term;
  readonly votedFor: MemberId | null;
  readonly leaderId: MemberId | null;
  readonly commitIndex: LogIndex;
  /** The first entry that the log still holds. Earlier ones were discarded, because the snapshot replaces them. */
  readonly firstLogIndex: LogIndex;
  /**
   * The first log index that is cached in memory. All earlier entries have been applied, unless the log is still being
   * replayed after a restart.
   */
  readonly firstCachedIndex: LogIndex;
  readonly lastLogIndex: LogIndex;
  /** The highest log index that is durable on this server. */
  readonly durableIndex: LogIndex;
  /**
   * On a leader, the index of its no-op entry; otherwise null. Once the leader has applied that entry, its state
   * includes everything that earlier leaders committed.
   */
  readonly noopIndex: LogIndex | null;
  /** The position of the newest snapshot; 0 if there is none. */
  readonly snapshotIndex: LogIndex;
  readonly diskFull: boolean;
  readonly diskStalled: boolean;
  /** Whether this server has lost data or is new, and stays out of elections until it has caught up. */
  readonly abstains: boolean;
  /** Whether this server has just given up leadership, and may not campaign yet. */
  readonly hasRecentlyResigned: boolean;
  /** The latest configuration in the log, committed or not. Empty: the server waits to be added to a cluster. */
  readonly configuration: Configuration;
  /** The log index of the latest configuration, or 0 for the server's initial configuration. */
  readonly configurationIndex: LogIndex;
  /** The server to which this leader is transferring leadership, or null. */
  readonly leaderTransferTarget: MemberId | null;
}
