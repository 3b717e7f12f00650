/** Finds out whether a new connection to the source continues the history of the standby (Y3). A restore of etcd can keep its cluster id. */
import { createHash } from "node:crypto";
import type { Revision } from "../engine/kv/key-version.ts";
import { latestRevision, STATUS_CALL } from "./calls.ts";
import { changesAfter, Compacted } from "./changes.ts";
import type { Claim } from "./claim.ts";
import { lookEqual } from "./comparison.ts";
import { hasText, isTooLarge, type Link } from "./link.ts";

/** So many of the last revisions must have the same changes. */
const OVERLAP = 64;

/** "compacted": the standby's revision is gone. "parted": it is another history. "different": the same changes have led to other keys. */
export type Continuation = "continued" | "compacted" | "parted" | "different";

/** Rejects with RaftKvError. */
export async function continuationOf(source: Link, { standby, state, notes }: Claim): Promise<Continuation> {
  const { revision } = state;
  if (source.clusterId !== notes.sourceClusterId || (await latestRevision(source)) < revision)
    return "parted";
  let after = Math.max(1, revision - OVERLAP, state.compactedRevision);
  while (after < revision) {
    try {
      const theirs = await digestOf(source, after, revision);
      if (theirs !== (await standby.atMember((link) => digestOf(link, after, revision)))) return "parted";
      break;
    } catch (error) {
      if (!(error instanceof Compacted)) throw error;
      after = Math.max(after + 1, error.revision);
    }
  }
  // A short overlap proves little, so then all keys are compared.
  const isShort = revision - after < OVERLAP;
  try {
    if (await lookEqual(source, standby, revision, isShort ? Infinity : undefined)) return "continued";
  } catch (error) {
    if (hasText(error, "mvcc: required revision has been compacted"))
      return (await hasShorterLog(source, notes.surplusEntries)) ? "parted" : "compacted";
    throw error;
  }
  return isShort ? "parted" : "different";
}

/** The revision is read first, so writes in between only add to the surplus. */
async function hasShorterLog(source: Link, surplusEntries: number): Promise<boolean> {
  const revision = await latestRevision(source);
  return Number((await source.call(STATUS_CALL, {})).raftIndex) - revision < surplusEntries;
}

async function digestOf(
  link: Link,
  after: Revision,
  last: Revision,
  inFragments: boolean = false,
): Promise<string> {
  const hash = createHash("sha256");
  try {
    for await (const { revision, items } of changesAfter(link, after, inFragments)) {
      for (const item of items) hash.update(item);
      if (revision >= last) break;
    }
  } catch (error) {
    if (inFragments || !isTooLarge(error)) throw error;
    return digestOf(link, after, last, true);
  }
  return hash.digest("hex");
}
