/**
 * The ancestry check decides whether a snapshot descends from the standby's data, when the source has compacted the
 * standby's revision (rule Y4). The snapshot's key versions from before that revision must match the standby. A source
 * that has lost writes has older or different versions.
 *
 * Example: the standby is at revision 100, and has version 3 of a key, written at revision 90. Version 4 from revision
 * 120 in the snapshot is consistent with that. Version 2 from revision 80 shows a lost write. Version 9 from revision
 * 102 shows another history, because six puts do not fit into two revisions.
 */
import { crc32 } from "node:zlib";
import type { KeyRecordHeader } from "../engine/kv/store/value-segment.ts";
import { RPCS } from "../client-core/rpcs.ts";
import { ALL_KEYS_REQUEST, countKeysAtRevision } from "./rpc/calls.ts";
import type { StandbyWriter } from "./claim.ts";
import { lastChangedKeys } from "./continuation.ts";
import { LONG_CALL_TIMEOUT_MS } from "./rpc/link.ts";
import type { SourceSnapshot } from "./snapshot.ts";

/** The number of key versions sampled before the standby's revision, and again after it. */
const SAMPLED_KEY_COUNT = 256;
/** This many keys fit into one response even if all have values of the maximum size. */
const PAGE_KEYS = 16;

interface Sample extends Pick<
  KeyRecordHeader,
  "createRevision" | "modRevision" | "version" | "valueChecksum"
> {
  readonly key: string;
}

interface SnapshotSamples {
  readonly samples: readonly Sample[];
  /** The highest revision, up to the standby's, at which a key in the snapshot was created or modified. */
  readonly lastCommonRevision: number;
}

/**
 * "kin": the snapshot descends from the standby's data. "other": it does not. "unproven": nothing contradicts the
 * standby, but one of its newest keys is missing, and may have been lost instead of deleted.
 */
type SnapshotAncestry = "kin" | "unproven" | "other";

/** Checks whether the snapshot descends from the standby's data. Rejects with RaftKvError. */
export async function checkSnapshotAncestry(
  snapshot: SourceSnapshot,
  writer: StandbyWriter,
): Promise<SnapshotAncestry> {
  const { samples, lastCommonRevision } = await sampleSnapshotKeys(snapshot, writer);
  if (!(await samplesMatchStandby(samples, snapshot, writer))) return "other";
  const { keys, hasNewKey } = await keysChangedAfter(lastCommonRevision, writer);
  // The standby has recent writes to these keys. If the snapshot has only an older version of one, the source has lost
  // that write.
  for await (const [{ key, version, modRevision }] of snapshot.versions())
    if (version > 0 && modRevision <= lastCommonRevision && keys.has(key.toString("latin1"))) return "other";
  return hasNewKey ? "unproven" : "kin";
}

/** Resolves to the standby's keys that were put after a revision, and to whether one without a lease was also created then. */
async function keysChangedAfter(
  revision: number,
  { standby }: StandbyWriter,
): Promise<{ readonly keys: ReadonlySet<string>; readonly hasNewKey: boolean }> {
  const found = { keys: new Set<string>(), hasNewKey: false };
  const page = { ...ALL_KEYS_REQUEST, min_mod_revision: revision + 1, limit: PAGE_KEYS, serializable: true };
  for (;;) {
    const { kvs, more } = await standby.call(RPCS.range, page, LONG_CALL_TIMEOUT_MS);
    for (const { key, lease, create_revision: created } of kvs) {
      found.keys.add(key.toString("latin1"));
      found.hasNewKey ||= created > revision && lease === 0n;
      page.key = Buffer.concat([key, Buffer.of(0)]);
    }
    if (!more) return found;
  }
}

async function samplesMatchStandby(
  samples: readonly Sample[],
  snapshot: SourceSnapshot,
  { standby, state }: StandbyWriter,
): Promise<boolean> {
  for (const { key, createRevision, modRevision, version, valueChecksum } of samples) {
    const [own] = (await standby.call(RPCS.range, { key: Buffer.from(key, "latin1"), serializable: true }))
      .kvs;
    if (own === undefined || Number(own.create_revision) !== createRevision) return false;
    const isSame = Number(own.mod_revision) === modRevision && crc32(own.value) === valueChecksum;
    // Each put needs a revision. More new puts than new revisions mean that the source has rewritten earlier history.
    const [puts, revisions] = [version - Number(own.version), modRevision - state.revision];
    if (!(revisions > 0 ? puts > 0 && puts <= revisions : isSame)) return false;
  }
  if (samples.length > 0) return true;
  if (!(await hasKeys(snapshot))) return (await countKeysAtRevision(standby, 0)) === 0;
  // A snapshot that shares no key with the standby is plausible only if keys are short-lived, so the standby must have
  // no key from the first half of its history.
  const old = {
    ...ALL_KEYS_REQUEST,
    max_create_revision: Math.ceil(state.revision / 2) + 1,
    limit: 1,
    serializable: true,
  };
  return (await standby.call(RPCS.range, old, LONG_CALL_TIMEOUT_MS)).kvs.length === 0;
}

async function hasKeys(snapshot: SourceSnapshot): Promise<boolean> {
  for await (const [{ version }] of snapshot.versions()) if (version > 0) return true;
  return false;
}

/**
 * Samples the snapshot's keys that the standby must also have: those modified nearest to the standby's revision, and
 * those that the standby changed last.
 */
async function sampleSnapshotKeys(snapshot: SourceSnapshot, writer: StandbyWriter): Promise<SnapshotSamples> {
  const { revision } = writer.state;
  const changed = new Set((await lastChangedKeys(writer)).map(({ key }) => key.toString("latin1")));
  const samples = new Map<string, Sample>();
  const nearest = new Set<string>();
  let [later, common] = [0, 1];
  for await (const [head] of snapshot.versions()) {
    const { createRevision, modRevision, version, valueChecksum } = head;
    const key = head.key.toString("latin1");
    // Keep only the key's newest version up to the standby's revision. Older ones can remain, because etcd removes
    // compacted versions slowly.
    if (modRevision <= revision) samples.delete(key);
    if (version === 0 || createRevision > revision || samples.has(key)) continue;
    common = Math.max(common, modRevision > revision ? createRevision : modRevision);
    if (modRevision > revision && later++ >= SAMPLED_KEY_COUNT && !changed.has(key)) continue;
    samples.set(key, { key, createRevision, modRevision, version, valueChecksum });
    if (modRevision <= revision && !changed.has(key)) nearest.add(key);
    const [oldest = ""] = nearest;
    if (nearest.size > SAMPLED_KEY_COUNT && nearest.delete(oldest)) samples.delete(oldest);
  }
  return { samples: [...samples.values()], lastCommonRevision: common };
}
