/** What can be asked about the past of a store, and the answers. The service History of raft.proto carries them. */
import type { ByteString } from "../../../base/byte-string.ts";
import type { KeyRange } from "../key-range.ts";
import type { LeaseId, Revision } from "../key-version.ts";

/** When a revision was committed, and by whom. */
export interface Stamp {
  /** Since the epoch. A later revision has an earlier time only if the clocks were set back. */
  readonly timeMs: number;
  /** As text. "": the caller was no user, or a lease has expired. */
  readonly user: string;
  /** The client's IP address. "": a lease has expired, or the reader may not see addresses. */
  readonly address: string;
  /** The lease whose end has deleted the keys; NO_LEASE for any other write. */
  readonly lease: LeaseId;
  /** The lease ran out of time. Otherwise the caller has revoked it. */
  readonly isExpiry: boolean;
}

export interface ChangesQuery {
  readonly range: KeyRange;
  /** Default: the compacted revision. For a single key, the version that it had then is included, however old it is. */
  readonly firstRevision?: Revision;
  /** Default: the present revision. */
  readonly lastRevision?: Revision;
  readonly newestFirst?: boolean;
  readonly withValues?: boolean;
  readonly withPrevious?: boolean;
  /** The most changes in a page. Default: as many as fit. */
  readonly limit?: number;
  /** Of the page before, which had the same query. */
  readonly cursor?: string;
}

export interface PastVersion {
  readonly revision: Revision;
  /** 0 for a deletion, as is `version`. */
  readonly createRevision: Revision;
  readonly version: number;
  readonly lease: LeaseId;
  /** "" for a deletion, and without `withValues`. */
  readonly value: ByteString;
  readonly valueLength: number;
}

export interface Change extends PastVersion {
  readonly key: ByteString;
  readonly isDeletion: boolean;
  /** null: unknown, because an earlier release or etcd has written the revision. */
  readonly stamp: Stamp | null;
  /** With `withPrevious`: the key before this revision. null: it did not exist, unless `isPreviousCompacted`. */
  readonly previous: PastVersion | null;
  readonly isPreviousCompacted: boolean;
}

export interface ChangesPage {
  /** Can be empty although more pages follow. */
  readonly changes: readonly Change[];
  /** Continues the query, also at another member. "": this is the last page. */
  readonly cursor: string;
  /** The present revision. */
  readonly revision: Revision;
  readonly compactedRevision: Revision;
  /** The caller may read only a part of the range, and gets the changes of that part. */
  readonly isPartial: boolean;
}

export type MomentQuery = { readonly timeMs: number } | { readonly revision: Revision };

/**
 * A revision and its time. For a time that was asked, it is the last revision at or before that time.
 *
 *   found       `revision` is the answer. Its `timeMs` is 0 if that is unknown.
 *   compacted   the answer is compacted. `revision` is the oldest that can be read.
 *   unknown     the time is before the first revision with a time, which is `revision`; 0 if there is none.
 *   future      the time or revision has not come yet. `revision` is the present one.
 *   ambiguous   a clock was wrong around that time. The answer is one of the revisions from `revision` to `lastCandidate`.
 */
export interface Moment {
  readonly outcome: "found" | "compacted" | "unknown" | "future" | "ambiguous";
  readonly revision: Revision;
  /** Of `revision`. 0: unknown. */
  readonly timeMs: number;
  readonly lastCandidate?: Revision;
  /** If a cluster was asked for a time: its time of day. Release 0.3 leaves it out. */
  readonly clockMs?: number;
}
