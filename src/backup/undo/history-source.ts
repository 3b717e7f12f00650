/** The interface through which `history`, `undo` and --at read past revisions, from a cluster or from an archive. */
import { unreachable } from "../../base/assert.ts";
import type { ByteString } from "../../base/byte-string.ts";
import { RaftKvError } from "../../base/errors.ts";
import type {
  ChangesPage,
  ChangesQuery,
  RevisionTimeLookupResult,
  RevisionTimeQuery,
} from "../../engine/kv/history/history-types.ts";
import { CLOCK_SKEW_TOLERANCE_MS } from "../../engine/kv/history/time-search.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import type { LeaseId, Revision } from "../../engine/kv/key-version.ts";
import { formatZonedTime, localTimeZone, type RevisionOrTime } from "./past-point.ts";

export interface StoredKeyValue {
  readonly key: ByteString;
  readonly value: ByteString;
  readonly lease: LeaseId;
  readonly modRevision: Revision;
}

export interface KeysQuery {
  readonly range: KeyRange;
  /** The revision to read; null for the newest. */
  readonly revision: Revision | null;
  /** The maximum number of keys to return. Unlimited by default. */
  readonly limit?: number;
  /** Whether the source may omit the values. */
  readonly keysOnly?: boolean;
  /** Whether a member may answer from its local state, which may be stale. */
  readonly serializable?: boolean;
  /** Whether a standby may answer, although its source may have newer writes. */
  readonly acceptsStandby?: boolean;
  /** If `revision` is null, the source reads at its newest revision, and reports that revision to this callback. */
  readonly onNewestRevisionResolved?: (revision: Revision) => void;
}

export interface ChangeBatch extends Pick<ChangesPage, "changes" | "isPartial"> {
  /** Whether the source lacks some of the requested revisions, as an archive with a gap does. */
  readonly hasGap?: boolean;
}

/** Read access to past revisions. All methods reject with RaftKvError. */
export interface RevisionHistorySource {
  readonly kind: "cluster" | "archive";
  lookUpRevisionTime(query: RevisionTimeQuery): Promise<RevisionTimeLookupResult>;
  /** Yields the keys at one revision, in sorted pages. */
  keys(query: KeysQuery): AsyncIterable<readonly StoredKeyValue[]>;
  /** Yields changes, the oldest first. */
  changes(query: Omit<ChangesQuery, "cursor" | "newestFirst" | "limit">): AsyncIterable<ChangeBatch>;
  /** Resolves to the seconds that a lease was granted for; null if it has ended. */
  grantedTtlSeconds(lease: LeaseId, revision: Revision): Promise<number | null>;
}

/** The revision that corresponds to a time or revision given by the user. */
export interface ResolvedRevision {
  readonly revision: Revision;
  /** When the revision was committed. null: unknown. */
  readonly timeMs: number | null;
  /** The requested time; null if a revision was requested. */
  readonly requestedTimeMs: number | null;
  readonly zone: string;
}

export const USE_ARCHIVE_HINT = "--from ARCHIVE reads older revisions from a continuous backup";

export async function newestRevision(past: RevisionHistorySource): Promise<Revision> {
  return (await past.lookUpRevisionTime({ revision: Number.MAX_SAFE_INTEGER })).revision;
}

/**
 * Looks up the revision from which to search for the changes at or after `since`:
 *
 * - If `since` is a revision, that revision.
 * - If `since` is a time, the last revision before that time.
 * - If `since` is null, the oldest revision.
 *
 * The result's `outcome` is "compacted" if some of the changes may no longer exist.
 */
export async function startRevisionForChanges(
  past: RevisionHistorySource,
  since: RevisionOrTime | null,
): Promise<RevisionTimeLookupResult> {
  if (since?.kind !== "time") return past.lookUpRevisionTime({ revision: since?.revision ?? 1 });
  const moment = await requireUniqueRevisionAtTime(past, since, since.timeMs - 1);
  if (moment.outcome !== "unknown") return moment;
  // The oldest revisions have no timestamps, as after a restore with --bump-revision, and `since` is before the first
  // timestamp. So any undated revision may have been written after `since`. If some of them were compacted, report that
  // changes may be missing.
  const oldest = await past.lookUpRevisionTime({ revision: 1 });
  return oldest.outcome === "compacted" ? oldest : moment;
}

/** Resolves to the revision at `timeMs`. Rejects, naming the candidates, if a wrong clock makes the time ambiguous. */
async function requireUniqueRevisionAtTime(
  past: RevisionHistorySource,
  asked: Extract<RevisionOrTime, { kind: "time" }>,
  timeMs: number,
  callerMs?: number,
): Promise<RevisionTimeLookupResult> {
  const moment = await past.lookUpRevisionTime({ timeMs });
  const nowMs = callerMs ?? Date.now();
  const { outcome, revision, lastCandidate = revision, clockMs } = moment;
  const text = (ms: number): string => formatZonedTime(ms, asked.zone);
  if (clockMs !== undefined && Math.abs(clockMs - nowMs) > CLOCK_SKEW_TOLERANCE_MS) {
    const why = `the cluster has the time ${text(clockMs)}, but this machine has ${text(nowMs)}`;
    const oldest = await past.lookUpRevisionTime({ revision: 1 });
    throw ambiguousTimeError(text(asked.timeMs), oldest.revision, await newestRevision(past), why);
  }
  if (outcome === "ambiguous") throw ambiguousTimeError(text(asked.timeMs), revision, lastCandidate);
  if (outcome === "found" && past.kind === "cluster" && clockMs === undefined) {
    // If the next revision is dated in the future, its timestamp is wrong, and it may really have been written before
    // the requested time. A member that reports no clock has not checked that.
    const next = await past.lookUpRevisionTime({ revision: revision + 1 });
    if (next.timeMs > nowMs + CLOCK_SKEW_TOLERANCE_MS)
      throw ambiguousTimeError(text(asked.timeMs), revision, await newestRevision(past));
  }
  return moment;
}

export function ambiguousTimeError(
  asked: string,
  first: Revision,
  last: Revision,
  why: string = "a clock was wrong around that time",
): RaftKvError {
  return preconditionError(
    `${asked} does not name one revision for certain: ${why}. The candidates are the revisions ${first} to ${last}. ` +
      `Give a revision instead; "raftkv history --prefix '' --since ${first}" shows their changes`,
  );
}

/**
 * Converts a time or revision from the user into a revision that can be read. If the point is compacted or in the
 * future, rejects with a RaftKvError that names the nearest readable revision.
 */
export async function resolvePastPoint(
  past: RevisionHistorySource,
  point: RevisionOrTime,
  callerMs?: number,
): Promise<ResolvedRevision> {
  const zone = point.kind === "time" ? point.zone : localTimeZone();
  const askedMs = point.kind === "time" ? point.timeMs : null;
  const moment = await (point.kind === "time"
    ? requireUniqueRevisionAtTime(past, point, point.timeMs, callerMs)
    : past.lookUpRevisionTime({ revision: point.revision }));
  const nowMs = callerMs ?? Date.now();
  const found = { revision: moment.revision, timeMs: moment.timeMs || null, requestedTimeMs: askedMs, zone };
  const asked = point.kind === "time" ? formatZonedTime(point.timeMs, zone) : `revision ${point.revision}`;
  const nearest = revisionText(found);
  const isCluster = past.kind === "cluster";
  switch (moment.outcome) {
    case "found":
      return found;
    case "future":
      if (!isCluster)
        throw preconditionError(`the archive ends before ${asked}: the newest that it has is ${nearest}`);
      // If the requested time is in the past by this machine's clock, it only seems to be in the future because the
      // leader's clock is behind. Then use the newest revision.
      if (askedMs !== null && askedMs <= nowMs) return found;
      throw preconditionError(
        `${asked} is in the future: the newest is ${nearest}${futureTimeHint(point, nowMs)}`,
      );
    case "compacted":
      throw preconditionError(
        isCluster
          ? `${asked} is compacted: the oldest that the cluster has is ${nearest}. ${USE_ARCHIVE_HINT}`
          : `the archive begins after ${asked}: the oldest that it has is ${nearest}`,
      );
    case "ambiguous":
    case "unknown": {
      // The revision to which a restore has jumped has no time, and the user cannot guess its number.
      const oldest = await past.lookUpRevisionTime({ revision: 1 });
      const example =
        oldest.outcome === "compacted" ? `, such as ${oldest.revision}, the oldest that can be read` : "";
      throw preconditionError(
        `the revision of ${asked} is unknown: ` +
          (moment.revision === 0
            ? "no readable revision has a time"
            : `the oldest with a time is ${nearest}`) +
          `. Give a revision instead${example}${isCluster ? `; ${USE_ARCHIVE_HINT}` : ""}`,
      );
    }
    default:
      return unreachable(moment.outcome);
  }
}

/** Returns "revision 7 of 2026-03-01T14:04:58.120+01:00", without the time if it is unknown. */
export function revisionText({ revision, timeMs, zone }: Omit<ResolvedRevision, "requestedTimeMs">): string {
  return `revision ${revision}${timeMs === null ? "" : ` of ${formatZonedTime(timeMs, zone)}`}`;
}

const YEAR_MS = 365 * 86_400_000;

function futureTimeHint(point: RevisionOrTime, nowMs: number): string {
  if (point.kind === "time")
    return '. A time without a day is of today; write "yesterday 14:05" for the day before';
  const isLikeTime = Math.abs(nowMs - 1000 * point.revision) < YEAR_MS;
  return isLikeTime ? `. For seconds since 1970, write @${point.revision}` : "";
}

function preconditionError(message: string): RaftKvError {
  return new RaftKvError("failedPrecondition", message);
}
