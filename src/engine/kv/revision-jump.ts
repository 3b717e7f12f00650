/**
 * Chooses the revision at which a cluster continues after it has given up writes (rule B2). These starts do that:
 *
 *   a restore, a force                   the new cluster's first checkpoint has the new revision
 *   a copy, files from etcdutl           the leader appends a jump, if its election needed such a member (node/checks/given-up-writes.ts)
 *   a takeover from a lost source        the entry that opens the standby has the new revision
 *
 * The lost writes keep their revisions, so the new revision must exceed all that
 * the former cluster gave out. Nobody knows those, and one backup can be restored twice. So the revision comes from the
 * clock, which counts faster than a cluster writes.
 *
 * One member chooses the revision for all. The earlier revisions also count as compacted in later snapshots and
 * backups. A survivor or a copy keeps its history on disk until space is short, because it may have the only one
 * (storage/rebuild/kept-history.ts).
 */
import { RaftKvError } from "../../base/errors.ts";
import type { ClusterInfo } from "./cluster-info.ts";
import type { Revision } from "./key-version.ts";
import type { StoreReader } from "./store/store-reader.ts";

/** The value of --bump-revision, which is added to the revision. 0 keeps the revisions, and null lets the clock decide. */
export type RevisionBump = number | null;

interface StateBeforeJump {
  readonly store: Pick<StoreReader, "revision" | "stamps">;
  /** Absent in a restore, which ends the role of a standby. */
  readonly clusterInfo?: Pick<ClusterInfo, "isStandby">;
}

/** JavaScript's integers are exact up to 2^53, so this leaves half of the range for later writes. */
export const MAX_BUMPED_REVISION = 2 ** 52;

export const REUSED_REVISIONS_WARNING =
  "with --bump-revision 0, the revisions of lost writes are used again for other writes. Watchers and caches that know them, " +
  "such as those of Kubernetes, miss changes without an error. Restart all clients";

/**
 * NEVER lower the rate or move the origin forward: a later restore would land below an earlier one. With these values,
 * a revision has at most 14 digits until 2052. Clients in Lua print longer numbers rounded.
 */
const REVISIONS_PER_MS = 100;
const CLOCK_ORIGIN_MS = 1_600_000_000_000;

/** More revisions than a busy cluster creates in a day. */
const MIN_JUMP_WITHOUT_CLOCK = 1_000_000_000;

/** Returns the revision that follows the loss of the writes after `revision`, which was current at `lastSeenMs` (0: unknown). */
export function revisionAfterLostWrites(revision: Revision, lastSeenMs: number, nowMs: number): Revision {
  const ofClock = Math.floor((nowMs - CLOCK_ORIGIN_MS) * REVISIONS_PER_MS);
  if (ofClock > revision) return ofClock;
  // The clock is behind, or an earlier jump went beyond it. The elapsed time still separates two restores of one backup.
  const elapsedMs = lastSeenMs === 0 ? 0 : Math.max(0, nowMs - lastSeenMs);
  return revision + MIN_JUMP_WITHOUT_CLOCK + Math.floor(elapsedMs * REVISIONS_PER_MS);
}

/**
 * Returns the revision at which a cluster continues with this state. Throws RaftKvError "invalidArgument" if `bump` is
 * too large.
 */
export function revisionAfterGivingUpWrites(
  { store: { revision, stamps }, clusterInfo }: StateBeforeJump,
  bump: RevisionBump,
  nowMs: number,
): Revision {
  // A standby gives out no revisions of its own, and copies the lost ones from its source again.
  if (bump === null && clusterInfo?.isStandby === true) return revision;
  if (bump === null) return revisionAfterLostWrites(revision, stamps.clusterTimeMs, nowMs);
  if (bump === 0 || revision + bump <= MAX_BUMPED_REVISION) return revision + bump;
  const why = `the revision is ${revision}, and the sum must be at most ${MAX_BUMPED_REVISION}`;
  throw new RaftKvError("invalidArgument", `--bump-revision ${bump} is too large: ${why}`);
}
