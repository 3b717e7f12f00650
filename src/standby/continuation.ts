/**
 * Checks on each new connection that the source continues the standby's history (rule Y3). The cluster id is not
 * enough, because a restore of etcd can keep it.
 *
 * Example: the standby is at revision 1000. The source is restored to 990, and new writes take it to 1020. The check
 * samples the changes in the standby's last 64 revisions. If revision 995 changed key k, it reads k at revision 995
 * from both clusters. The results differ, so the histories have diverged ("parted").
 */
import { isCompacted } from "../client/core/classify.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import { decodeCopiedVersionsAndLeases } from "../engine/kv/standby/items.ts";
import { RPCS } from "../client/core/rpcs.ts";
import { fetchLatestRevision } from "./rpc/calls.ts";
import { changesAfter, WatchCompactedError } from "./rpc/changes.ts";
import type { StandbyWriter } from "./claim.ts";
import { KeyspaceComparison } from "./comparison.ts";
import type { ClusterLink } from "./rpc/link.ts";
import { hasSameLeader, readSourcePosition } from "./rpc/position.ts";

/** How many revisions are compared with the source, counting back from the standby's current revision. */
const REVISIONS_CHECKED_FOR_DIVERGENCE = 64;
/**
 * How many keys of each revision are compared. One is not enough: two different transactions may both set a counter to
 * 5, and differ only in their other keys.
 */
const COMPARED_KEYS_PER_REVISION = 4;
/**
 * The time limit for comparing the standby's last revisions with the source, key by key. That is slow with large values
 * or a rate limit. A restore from a backup causes an election, so a source with a new leader needs a more thorough
 * check. `otherLeader` is long enough to finish the comparison even at a round trip of 50 ms.
 */
const HISTORY_COMPARISON_TIMEOUT_MS = { sameLeader: 500, otherLeader: 15_000 } as const;

/**
 * How the source's history relates to the standby's:
 * - "continued": the source has the standby's history.
 * - "compacted": the source has compacted the standby's revision.
 * - "parted": the histories have diverged.
 * - "different": the standby's newest revisions match the source's, so the history seems the same, yet some keys differ.
 */
export type HistoryComparisonResult = "continued" | "compacted" | "parted" | "different";

interface ChangedKey {
  readonly key: Buffer;
  readonly revision: Revision;
}

/** Compares the source's history with the standby's. Rejects with RaftKvError. */
export async function compareHistories(
  source: ClusterLink,
  writer: StandbyWriter,
): Promise<HistoryComparisonResult> {
  const { standby, state, notes } = writer;
  const latest = await fetchLatestRevision(source);
  if (source.clusterId !== notes.source.clusterId || latest < state.revision) return "parted";
  const now = await readSourcePosition(source);
  const isSuspect = writer.phase.name === "held" || !hasSameLeader(notes.progress.sourcePosition, now);
  const overlap = await compareLastChangesWithSource(
    source,
    writer,
    HISTORY_COMPARISON_TIMEOUT_MS[isSuspect ? "otherLeader" : "sameLeader"],
  );
  if (overlap === "differs") return "parted";
  const comparison = new KeyspaceComparison(source, standby);
  try {
    const needsAllKeys = overlap === "short" && isSuspect;
    if (await comparison.compareForEquality(state.revision, needsAllKeys ? "all" : "first"))
      return "continued";
    return overlap === "short" ? "parted" : "different";
  } catch (error) {
    if (!isCompacted(error)) throw error;
    const hasGoneBack =
      now.index - latest < notes.progress.indexMinusRevision ||
      now.term < (notes.progress.sourcePosition?.term ?? 0);
    return hasGoneBack ? "parted" : "compacted";
  }
}

/**
 * Compares the standby's last changes with the source, and resolves to:
 * - "differs" if a change does not match.
 * - "short" if they match, but fewer than `REVISIONS_CHECKED_FOR_DIVERGENCE` revisions were available.
 * - "long" otherwise.
 *
 * The keys are read one by one, because a watch of these revisions would make etcd decode all later revisions too.
 */
async function compareLastChangesWithSource(
  source: ClusterLink,
  writer: StandbyWriter,
  ms: number,
): Promise<"long" | "short" | "differs"> {
  const changed = await fetchLastChangedKeys(writer);
  const endMs = writer.standbyWallClockMs + ms;
  let hasHitCompaction = false;
  for (const [count, { key, revision }] of changed.entries()) {
    const isSame: boolean | null = hasHitCompaction
      ? null
      : await isKeySameInBothClusters(source, writer, { key, revision });
    hasHitCompaction = isSame === null;
    // If the revision of this change has been compacted, compare the key at the standby's current revision instead.
    const outcome =
      isSame ?? (await isKeySameInBothClusters(source, writer, { key, revision: writer.state.revision }));
    if (outcome === false) return "differs";
    if (
      outcome === null ||
      (count >= REVISIONS_CHECKED_FOR_DIVERGENCE / 8 && writer.standbyWallClockMs > endMs)
    )
      break;
  }
  return hasHitCompaction ||
    new Set(changed.map(({ revision }) => revision)).size < REVISIONS_CHECKED_FOR_DIVERGENCE
    ? "short"
    : "long";
}

/** Resolves to whether both clusters have the same version of the key, or to null if the revision is compacted. */
async function isKeySameInBothClusters(
  source: ClusterLink,
  { standby }: StandbyWriter,
  changed: ChangedKey,
): Promise<boolean | null> {
  const request = { ...changed, serializable: true };
  try {
    const [theirs, own] = await Promise.all([
      source.readRangeThrottled(request),
      standby.call(RPCS.range, request),
    ]);
    return Bun.deepEquals(theirs, own.kvs);
  } catch (error) {
    if (isCompacted(error)) return null;
    throw error;
  }
}

/** Samples the keys that changed in the standby's most recent revisions, a few per revision. The newest change comes first. */
export function fetchLastChangedKeys({ standby, state }: StandbyWriter): Promise<readonly ChangedKey[]> {
  const after = Math.max(1, state.revision - REVISIONS_CHECKED_FOR_DIVERGENCE, state.compactedRevision);
  return standby.withMemberConnection(async (link) => {
    const changed: ChangedKey[] = [];
    if (after >= state.revision) return changed;
    try {
      for await (const { revision, encodedKeyVersions } of changesAfter(link, after, true)) {
        for (const item of decodeCopiedVersionsAndLeases(
          Buffer.concat(encodedKeyVersions.slice(-COMPARED_KEYS_PER_REVISION)),
        ))
          if ("key" in item) changed.unshift({ key: Buffer.from(item.key, "latin1"), revision });
        if (revision >= state.revision) break;
      }
    } catch (error) {
      if (!(error instanceof WatchCompactedError)) throw error;
    }
    return changed;
  });
}
