/** Finds out whether a new connection to the source continues the history of the standby (Y3). A restore of etcd can keep its cluster id. */
import { isCompacted } from "../client-core/meaning.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import { itemsIn } from "../engine/kv/standby/items.ts";
import { RPCS } from "../client-core/rpcs.ts";
import { latestRevision } from "./rpc/calls.ts";
import { changesAfter, Compacted } from "./rpc/changes.ts";
import type { Claim } from "./claim.ts";
import { Comparison } from "./comparison.ts";
import type { Link } from "./rpc/link.ts";
import { hasSameLeader, positionOf } from "./rpc/position.ts";

/** So many of the last revisions must have the same changes. */
const OVERLAP = 64;
/** Of each revision. Two transactions can have a key in common, such as a counter. */
const KEYS_PER_REVISION = 4;
/**
 * Large values or a rate limit end the overlap early. A restore needs an election, so after one there is time for all of its reads,
 * also at a source that is 50 ms away.
 */
const OVERLAP_MS = { sameLeader: 500, otherLeader: 15_000 } as const;

/** "compacted": the standby's revision is gone. "parted": it is another history. "different": the same changes have led to other keys. */
export type Continuation = "continued" | "compacted" | "parted" | "different";

interface ChangedKey {
  readonly key: Buffer;
  readonly revision: Revision;
}

/** Rejects with RaftKvError. */
export async function continuationOf(source: Link, claim: Claim): Promise<Continuation> {
  const { standby, state, notes } = claim;
  const latest = await latestRevision(source);
  if (source.clusterId !== notes.source.clusterId || latest < state.revision) return "parted";
  const now = await positionOf(source);
  const isSuspect = claim.phase.name === "held" || !hasSameLeader(notes.progress.position, now);
  const overlap = await overlapOf(source, claim, OVERLAP_MS[isSuspect ? "otherLeader" : "sameLeader"]);
  if (overlap === "differs") return "parted";
  const comparison = new Comparison(source, standby);
  try {
    const needsAllKeys = overlap === "short" && isSuspect;
    if (await comparison.isEqual(state.revision, needsAllKeys ? "all" : "first")) return "continued";
    return overlap === "short" ? "parted" : "different";
  } catch (error) {
    if (!isCompacted(error)) throw error;
    const hasGoneBack =
      now.index - latest < notes.progress.surplusEntries || now.term < (notes.progress.position?.term ?? 0);
    return hasGoneBack ? "parted" : "compacted";
  }
}

/** Reads single keys, because a watch of these revisions would make etcd decode all later ones, too. */
async function overlapOf(source: Link, claim: Claim, ms: number): Promise<"long" | "short" | "differs"> {
  const changed = await lastChangedKeys(claim);
  const endMs = claim.timeMs + ms;
  let isCut = false;
  for (const [count, { key, revision }] of changed.entries()) {
    const isSame: boolean | null = isCut ? null : await isSameAt(source, claim, { key, revision });
    isCut = isSame === null;
    // What is left of a compacted change is its outcome.
    const outcome = isSame ?? (await isSameAt(source, claim, { key, revision: claim.state.revision }));
    if (outcome === false) return "differs";
    if (outcome === null || (count >= OVERLAP / 8 && claim.timeMs > endMs)) break;
  }
  return isCut || new Set(changed.map(({ revision }) => revision)).size < OVERLAP ? "short" : "long";
}

/** Resolves to null if the revision is compacted. */
async function isSameAt(source: Link, { standby }: Claim, changed: ChangedKey): Promise<boolean | null> {
  const request = { ...changed, serializable: true };
  try {
    const [theirs, own] = await Promise.all([source.read(request), standby.call(RPCS.range, request)]);
    return Bun.deepEquals(theirs, own.kvs);
  } catch (error) {
    if (isCompacted(error)) return null;
    throw error;
  }
}

/** Resolves to some keys of each of the standby's last revisions, the newest first. */
export function lastChangedKeys({ standby, state }: Claim): Promise<readonly ChangedKey[]> {
  const after = Math.max(1, state.revision - OVERLAP, state.compactedRevision);
  return standby.atMember(async (link) => {
    const changed: ChangedKey[] = [];
    if (after >= state.revision) return changed;
    try {
      for await (const { revision, items } of changesAfter(link, after, true)) {
        for (const item of itemsIn(Buffer.concat(items.slice(-KEYS_PER_REVISION))))
          if ("key" in item) changed.unshift({ key: Buffer.from(item.key, "latin1"), revision });
        if (revision >= state.revision) break;
      }
    } catch (error) {
      if (!(error instanceof Compacted)) throw error;
    }
    return changed;
  });
}
