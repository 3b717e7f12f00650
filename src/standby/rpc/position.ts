/**
 * Reads the source's position (term, applied index, revision and database size) with cheap calls. Two positions give an
 * estimate of how many bytes were written between them.
 */
import type { SourcePosition } from "../../net/wire/wire.ts";
import { fetchLatestRevision, STATUS_RPC } from "./calls.ts";
import { DEFAULT_MEMBER_CALL_TIMEOUT_MS, type ClusterLink } from "./link.ts";

/** The minimum size assumed for a revision when estimating how many bytes a watch must catch up on. */
const MIN_ASSUMED_REVISION_BYTES = 1024;
/**
 * The backlog consists of the revisions that the standby has not received yet. Its size is the larger of two estimates:
 * the number of revisions times their mean size, and the growth of the source's database. If the growth is unknown, the
 * first estimate is multiplied by this factor.
 */
const BACKLOG_ESTIMATE_SAFETY_FACTOR = 4;

/**
 * Resolves to the source's term, applied index, database size and revision. The revision is read linearizably. Rejects
 * with ClusterCallError.
 */
export async function readSourcePosition(source: ClusterLink): Promise<SourcePosition> {
  return {
    ...(await fetchConnectedMemberPosition(source, DEFAULT_MEMBER_CALL_TIMEOUT_MS)),
    revision: await fetchLatestRevision(source),
  };
}

/** Resolves to the connected member's own term, applied index, database size and revision, which may be behind its leader's. */
export async function fetchConnectedMemberPosition(
  source: ClusterLink,
  timeoutMs: number,
): Promise<SourcePosition> {
  const { header, raftTerm, raftAppliedIndex, dbSizeInUse } = await source.call(STATUS_RPC, {}, timeoutMs);
  return {
    member: header?.member_id.toString(16) ?? "",
    term: Number(raftTerm),
    index: Number(raftAppliedIndex),
    bytes: Number(dbSizeInUse),
    revision: Number(header?.revision ?? 0),
  };
}

/**
 * Estimates the total size of the source's newest revisions, up to the position `now`. `revisions` is their number, and
 * `revisionBytes` is the mean size of recent revisions.
 */
export function estimateBacklogBytes(
  former: SourcePosition | null,
  now: SourcePosition,
  revisions: number,
  revisionBytes: number,
): number {
  if (revisions <= 0) return 0;
  const expected = revisions * Math.max(revisionBytes, MIN_ASSUMED_REVISION_BYTES);
  // `now.bytes - former.bytes` does not measure the new data if different members reported the two positions, or if a
  // compaction has shrunk the database.
  if (former?.member !== now.member || now.bytes < former.bytes)
    return BACKLOG_ESTIMATE_SAFETY_FACTOR * expected;
  return Math.max(expected, now.bytes - former.bytes);
}

/**
 * Returns whether the source is still in the same term. If so, the source has probably not been restored, because a
 * restore causes an election.
 */
export function hasSameLeader(former: SourcePosition | null, now: SourcePosition): boolean {
  return former?.term === now.term && former.index <= now.index;
}
