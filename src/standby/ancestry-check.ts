/**
 * Decides whether a snapshot of the source descends from the standby's data (rule Y4). The check is needed when the
 * source has compacted the standby's revision, so that their histories cannot be compared directly. If a key's mod
 * revision in the snapshot is at most the standby's revision, the standby must have the same version of that key.
 *
 * Example: the standby is at revision 100, and has version 3 of a key, written at revision 90. If the snapshot has
 * - version 4 from revision 120, it is consistent with the standby.
 * - version 2 from revision 80, the source has lost a write.
 * - version 9 from revision 102, the histories have diverged, because six puts do not fit into two revisions.
 */
import { crc32 } from "node:zlib";
import type { KeyRecordHeader } from "../engine/kv/store/value-segment.ts";
import { RPCS } from "../client/core/rpcs.ts";
import { ALL_KEYS_REQUEST, countKeysAtRevision } from "./rpc/calls.ts";
import type { StandbyWriter } from "./claim.ts";
import { fetchLastChangedKeys } from "./continuation.ts";
import { BULK_DATA_CALL_TIMEOUT_MS } from "./rpc/link.ts";
import type { SourceSnapshot } from "./snapshot.ts";

/**
 * The sample of the source's snapshot has up to this many key versions that the standby should already have, and up to
 * this many newer ones. The standby's most recently changed keys are sampled even beyond these limits.
 */
const SAMPLED_KEY_COUNT = 256;
/** This many keys fit into one response even if all have values of the maximum size. */
const KEYS_PER_PAGE = 16;

interface SampledKeyVersion extends Pick<
  KeyRecordHeader,
  "createRevision" | "modRevision" | "version" | "valueChecksum"
> {
  readonly key: string;
}

interface SampleOfSnapshotKeys {
  readonly keyVersions: readonly SampledKeyVersion[];
  /** Among the create revisions and mod revisions in the snapshot, the highest that does not exceed the standby's revision. */
  readonly newestKeyRevisionStandbyReached: number;
}

/**
 * Whether a snapshot of the source descends from the standby's data:
 * - "kin": it does.
 * - "other": it does not.
 * - "unproven": the snapshot lacks one of the standby's newest keys, which the source may have deleted or lost.
 * - "disjoint": the snapshot lacks all of the standby's keys. A source that has deleted them looks the same as one that
 *   was wiped and filled again, which can even have the same cluster id and term.
 */
type SnapshotAncestry = "kin" | "unproven" | "disjoint" | "other";

/** Checks whether the snapshot shows a later state of the same history that the standby has copied. Rejects with RaftKvError. */
export async function checkSnapshotDescendsFromStandby(
  snapshot: SourceSnapshot,
  writer: StandbyWriter,
): Promise<SnapshotAncestry> {
  const { keyVersions, newestKeyRevisionStandbyReached } = await sampleSnapshotKeys(snapshot, writer);
  if (keyVersions.length === 0 && (await countKeysAtRevision(writer.standby, 0)) > 0) return "disjoint";
  if (!(await sampledKeyVersionsMatchStandby(keyVersions, writer))) return "other";
  const { keys, hasNewKey } = await keysChangedAfter(newestKeyRevisionStandbyReached, writer);
  // The standby has a put after `newestKeyRevisionStandbyReached` for each of `keys`. If the snapshot has only an older version of
  // such a key, the source has lost that put.
  for await (const [{ key, version, modRevision }] of snapshot.keyVersions())
    if (version > 0 && modRevision <= newestKeyRevisionStandbyReached && keys.has(key.toString("latin1")))
      return "other";
  return hasNewKey ? "unproven" : "kin";
}

/**
 * Resolves to the standby's keys that were put after `revision`. `hasNewKey` is true if any of these keys was created
 * after `revision` and has no lease.
 */
async function keysChangedAfter(
  revision: number,
  { standby }: StandbyWriter,
): Promise<{ readonly keys: ReadonlySet<string>; readonly hasNewKey: boolean }> {
  const found = { keys: new Set<string>(), hasNewKey: false };
  const page = {
    ...ALL_KEYS_REQUEST,
    min_mod_revision: revision + 1,
    limit: KEYS_PER_PAGE,
    serializable: true,
  };
  for (;;) {
    const { kvs, more } = await standby.call(RPCS.range, page, BULK_DATA_CALL_TIMEOUT_MS);
    for (const { key, lease, create_revision: created } of kvs) {
      found.keys.add(key.toString("latin1"));
      found.hasNewKey ||= created > revision && lease === 0n;
      page.key = Buffer.concat([key, Buffer.of(0)]);
    }
    if (!more) return found;
  }
}

async function sampledKeyVersionsMatchStandby(
  samples: readonly SampledKeyVersion[],
  { standby, state }: StandbyWriter,
): Promise<boolean> {
  for (const { key, createRevision, modRevision, version, valueChecksum } of samples) {
    const [own] = (await standby.call(RPCS.range, { key: Buffer.from(key, "latin1"), serializable: true }))
      .kvs;
    if (own === undefined || Number(own.create_revision) !== createRevision) return false;
    const isSame = Number(own.mod_revision) === modRevision && crc32(own.value) === valueChecksum;
    // A key's version grows by at most one per revision. For example, if the standby is at revision 100 and the
    // snapshot's key was modified at 103, its version can be at most 3 higher than in the standby. A larger difference
    // means that the source has rewritten earlier history.
    const [puts, revisions] = [version - Number(own.version), modRevision - state.revision];
    if (!(revisions > 0 ? puts > 0 && puts <= revisions : isSame)) return false;
  }
  return true;
}

/**
 * Chooses the snapshot's keys to compare with the standby, which is at revision R. Only keys that were created at or
 * before R qualify, because the standby cannot have newer ones. Among these, it picks:
 * - the keys with the highest mod revisions up to R
 * - the keys with the lowest mod revisions above R
 * - the keys that changed most recently in the standby
 */
async function sampleSnapshotKeys(
  snapshot: SourceSnapshot,
  writer: StandbyWriter,
): Promise<SampleOfSnapshotKeys> {
  const { revision } = writer.state;
  const changed = new Set((await fetchLastChangedKeys(writer)).map(({ key }) => key.toString("latin1")));
  const deletedAt = await lastDeletionsUpTo(snapshot, revision);
  const samples = new Map<string, SampledKeyVersion>();
  const nearest = new Set<string>();
  let [later, common] = [0, 1];
  for await (const [head] of snapshot.keyVersions()) {
    const { createRevision, modRevision, version, valueChecksum } = head;
    const key = head.key.toString("latin1");
    // The snapshot can contain old versions, because etcd removes compacted versions slowly. Versions of keys that
    // were deleted before the standby's revision must not push the other keys out of the sample.
    if (modRevision < (deletedAt.get(key) ?? 0)) continue;
    // Versions arrive in revision order. If the standby should have this version, drop any older sample of the key,
    // which would no longer match.
    if (modRevision <= revision) {
      samples.delete(key);
      nearest.delete(key);
    }
    if (version === 0 || createRevision > revision || samples.has(key)) continue;
    common = Math.max(common, modRevision > revision ? createRevision : modRevision);
    if (modRevision > revision && later++ >= SAMPLED_KEY_COUNT && !changed.has(key)) continue;
    samples.set(key, { key, createRevision, modRevision, version, valueChecksum });
    if (modRevision <= revision && !changed.has(key)) nearest.add(key);
    const [oldest = ""] = nearest;
    if (nearest.size > SAMPLED_KEY_COUNT && nearest.delete(oldest)) samples.delete(oldest);
  }
  return { keyVersions: [...samples.values()], newestKeyRevisionStandbyReached: common };
}

/** Resolves to the revision of each key's last deletion, among the snapshot's deletions up to `revision`. */
async function lastDeletionsUpTo(
  snapshot: SourceSnapshot,
  revision: number,
): Promise<ReadonlyMap<string, number>> {
  const deletedAt = new Map<string, number>();
  for await (const [{ key, version, modRevision }] of snapshot.keyVersions()) {
    if (modRevision > revision) break;
    if (version === 0) deletedAt.set(key.toString("latin1"), modRevision);
  }
  return deletedAt;
}
