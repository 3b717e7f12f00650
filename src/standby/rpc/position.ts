/** How far the source has come, by figures that cost it nothing. */
import type { SourcePosition } from "../../net/wire/wire.ts";
import { latestRevision, STATUS_CALL } from "./calls.ts";
import { CALL_MS, type Link } from "./link.ts";

/** What a small revision costs a watch that catches up. */
const MIN_REVISION_BYTES = 1024;
/** For an estimate that the size of the database cannot confirm. */
const CAUTION = 4;

/** Rejects with SideError. */
export async function positionOf(source: Link): Promise<SourcePosition> {
  return { ...(await memberPositionOf(source, CALL_MS)), revision: await latestRevision(source) };
}

/** As `positionOf`, but the member does not ask its leader. */
export async function memberPositionOf(source: Link, timeoutMs: number): Promise<SourcePosition> {
  const { header, raftTerm, raftAppliedIndex, dbSizeInUse } = await source.call(STATUS_CALL, {}, timeoutMs);
  return {
    member: header?.member_id.toString(16) ?? "",
    term: Number(raftTerm),
    index: Number(raftAppliedIndex),
    bytes: Number(dbSizeInUse),
    revision: Number(header?.revision ?? 0),
  };
}

/** Estimates the bytes of the last `revisions` before `now`. `revisionBytes`: what one has had lately. */
export function backlogBytes(
  former: SourcePosition | null,
  now: SourcePosition,
  revisions: number,
  revisionBytes: number,
): number {
  if (revisions <= 0) return 0;
  const expected = revisions * Math.max(revisionBytes, MIN_REVISION_BYTES);
  // Members differ in size, and a compaction hides growth.
  if (former?.member !== now.member || now.bytes < former.bytes) return CAUTION * expected;
  return Math.max(expected, now.bytes - former.bytes);
}

/** A restore needs an election, so it is unlikely within one term. */
export function hasSameLeader(former: SourcePosition | null, now: SourcePosition): boolean {
  return former?.term === now.term && former.index <= now.index;
}
