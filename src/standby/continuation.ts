/** Finds out whether a new connection to the source continues the history of the standby (Y3). A restore of etcd can keep its cluster id. */
import type { Revision } from "../engine/kv/key-version.ts";
import { itemsIn } from "../engine/kv/standby/items.ts";
import { RPCS } from "../sdk/rpcs.ts";
import { isCompacted, latestRevision } from "./calling/calls.ts";
import { changesAfter, Compacted } from "./calling/changes.ts";
import type { Claim } from "./claim.ts";
import { Comparison } from "./comparison.ts";
import type { Link } from "./calling/link.ts";
import { hasSameLeader, positionOf } from "./calling/position.ts";

/** So many of the last revisions must have the same changes. */
const OVERLAP = 64;
/** Larger changes prove as much with fewer revisions. */
const OVERLAP_MS = 500;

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
  if (source.clusterId !== notes.sourceClusterId || latest < state.revision) return "parted";
  const now = await positionOf(source);
  const overlap = await overlapOf(source, claim);
  if (overlap === "differs") return "parted";
  const comparison = new Comparison(source, standby);
  try {
    const needsAllKeys = overlap === "short" && !hasSameLeader(notes.position, now);
    if (await comparison.isEqual(state.revision, needsAllKeys ? "all" : "first")) return "continued";
    return overlap === "short" ? "parted" : "different";
  } catch (error) {
    if (!isCompacted(error)) throw error;
    const hasGoneBack = now.index - latest < notes.surplusEntries || now.term < (notes.position?.term ?? 0);
    return hasGoneBack ? "parted" : "compacted";
  }
}

/** Reads single keys, because a watch of these revisions would make etcd decode all later ones, too. */
async function overlapOf(source: Link, claim: Claim): Promise<"long" | "short" | "differs"> {
  const changed = await lastChangedKeys(claim);
  const endMs = claim.timeMs + OVERLAP_MS;
  try {
    for (const [count, { key, revision }] of changed.entries()) {
      const request = { key, revision, serializable: true };
      const [theirs, own] = await Promise.all([
        source.read(request),
        claim.standby.call(RPCS.range, request),
      ]);
      if (!Bun.deepEquals(theirs, own.kvs)) return "differs";
      if (count >= OVERLAP / 8 && claim.timeMs > endMs) break;
    }
  } catch (error) {
    if (isCompacted(error)) return "short";
    throw error;
  }
  return changed.length < OVERLAP ? "short" : "long";
}

/** Resolves to one key of each of the standby's last revisions, the newest first. */
export function lastChangedKeys({ standby, state }: Claim): Promise<readonly ChangedKey[]> {
  const after = Math.max(1, state.revision - OVERLAP, state.compactedRevision);
  return standby.atMember(async (link) => {
    const changed: ChangedKey[] = [];
    if (after >= state.revision) return changed;
    try {
      for await (const { revision, items } of changesAfter(link, after, true)) {
        const [item] = itemsIn(items.at(-1) ?? Buffer.alloc(0));
        if (item && "key" in item) changed.unshift({ key: Buffer.from(item.key, "latin1"), revision });
        if (revision >= state.revision) break;
      }
    } catch (error) {
      if (!(error instanceof Compacted)) throw error;
    }
    return changed;
  });
}
