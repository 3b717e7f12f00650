/** Query and result types of the History service in raft.proto. */
import type { ByteString } from "../../../base/byte-string.ts";
import type { KeyRange } from "../key-range.ts";
import type { LeaseId, Revision } from "../key-version.ts";

/** When a revision was committed, and by whom. */
export interface Stamp {
  /** The commit time, since the Unix epoch. It decreases between revisions only if the clocks were set back. */
  readonly timeMs: number;
  /** The user name. Empty for an unauthenticated caller or a lease expiry. */
  readonly user: string;
  /** The client's IP address. It is empty for a lease expiry, or if the reader may not see addresses. */
  readonly address: string;
  /** The lease whose expiry or revocation caused this revision's deletions, or NO_LEASE for any other write. */
  readonly lease: LeaseId;
  /** True if the lease expired, false if the caller revoked it. */
  readonly isExpiry: boolean;
}

export interface ChangesQuery {
  readonly range: KeyRange;
  /**
   * The first revision to list. If it is omitted, the list starts at the compacted revision. A query for a single key
   * then also returns the version that was current at the compacted revision, even if it was written earlier.
   */
  readonly firstRevision?: Revision;
  /** The last revision to list, by default the current one. */
  readonly lastRevision?: Revision;
  readonly newestFirst?: boolean;
  readonly withValues?: boolean;
  readonly withPrevious?: boolean;
  /** The maximum number of changes per page. By default, only the server's own limits on a page's size apply. */
  readonly limit?: number;
  /** The cursor from the previous page of the same query. */
  readonly cursor?: string;
}

export interface PastVersion {
  readonly revision: Revision;
  /** `createRevision` and `version` are 0 for a deletion. */
  readonly createRevision: Revision;
  readonly version: number;
  readonly lease: LeaseId;
  /** The value is empty for a deletion, or if the query did not set `withValues`. */
  readonly value: ByteString;
  readonly valueLength: number;
}

export interface HistoryChange extends PastVersion {
  readonly key: ByteString;
  readonly isDeletion: boolean;
  /** The time and author, or null if etcd or an earlier release wrote the revision. */
  readonly stamp: Stamp | null;
  /** The key's previous version, if `withPrevious` is set. Null if there was none, or if `isPreviousCompacted`. */
  readonly previous: PastVersion | null;
  readonly isPreviousCompacted: boolean;
}

export interface ChangesPage {
  /** The changes in this page. The list can be empty although more pages follow. */
  readonly changes: readonly HistoryChange[];
  /** The cursor for the next page, valid on any member. Empty on the last page. */
  readonly cursor: string;
  /** The present revision. */
  readonly revision: Revision;
  readonly compactedRevision: Revision;
  /** True if the caller lacks read permission for part of the key range. Changes in that part are omitted. */
  readonly isPartial: boolean;
}

export type RevisionTimeQuery = { readonly timeMs: number } | { readonly revision: Revision };

/**
 * The result of looking up a revision or a time. A query by time asks for the last revision at or before that time. The
 * meaning of `revision` depends on `outcome`:
 *
 *   found       `revision` is the answer.
 *   compacted   The answer has been compacted. `revision` is the oldest readable revision.
 *   unknown     No timestamps go back that far. `revision` is the first revision that has one, or 0 if none has.
 *   future      The queried time or revision is in the future. `revision` is the current revision.
 *   ambiguous   A clock was wrong around that time. The answer lies between `revision` and `lastCandidate`.
 */
export interface RevisionTimeLookupResult {
  readonly outcome: "found" | "compacted" | "unknown" | "future" | "ambiguous";
  readonly revision: Revision;
  /** The commit time of `revision`, or 0 if it is unknown. */
  readonly timeMs: number;
  /** Set if the outcome is "ambiguous": the revision at the queried time lies between `revision` and this one. */
  readonly lastCandidate?: Revision;
  /** The server's wall-clock time when it answered. Only queries by time return it. */
  readonly clockMs?: number;
}
