/**
 * Decides whether a snapshot continues a standby whose revision the source has compacted (Y4). What the snapshot still has from before that
 * revision must be what the standby has. A source that has lost writes has older versions, or others in their place.
 */
import { crc32 } from "node:zlib";
import type { RecordHead } from "../engine/kv/store/value-segment.ts";
import { RPCS } from "../client-core/rpcs.ts";
import { ALL_KEYS, countKeys } from "./rpc/calls.ts";
import type { Claim } from "./claim.ts";
import { lastChangedKeys } from "./continuation.ts";
import { LONG_CALL_MS } from "./rpc/link.ts";
import type { SourceSnapshot } from "./snapshot.ts";

/** On each side of the standby's revision. */
const SAMPLES = 256;
/** So many of the largest values fit into an answer. */
const PAGE_KEYS = 16;

interface Sample extends Pick<RecordHead, "createRevision" | "modRevision" | "version" | "valueChecksum"> {
  readonly key: string;
}

interface Evidence {
  readonly samples: readonly Sample[];
  /** The last of the standby's revisions that has left a trace in the snapshot. */
  readonly common: number;
}

/** "unproven": nothing contradicts the standby, but one of its newest keys is gone, and may have been lost instead of deleted. */
type Kinship = "kin" | "unproven" | "other";

/** Rejects with RaftKvError. */
export async function kinshipOf(snapshot: SourceSnapshot, claim: Claim): Promise<Kinship> {
  const { samples, common } = await samplesOf(snapshot, claim);
  if (!(await fits(samples, snapshot, claim))) return "other";
  const { keys, hasNewKey } = await changedAfter(common, claim);
  // Such a version is from before `common`, so the source has lost the later one.
  for await (const [{ key, version, modRevision }] of snapshot.versions())
    if (version > 0 && modRevision <= common && keys.has(key.toString("latin1"))) return "other";
  return hasNewKey ? "unproven" : "kin";
}

/** Resolves to the standby's keys that were put after a revision, and to whether one without a lease was also created then. */
async function changedAfter(
  revision: number,
  { standby }: Claim,
): Promise<{ readonly keys: ReadonlySet<string>; readonly hasNewKey: boolean }> {
  const found = { keys: new Set<string>(), hasNewKey: false };
  const page = { ...ALL_KEYS, min_mod_revision: revision + 1, limit: PAGE_KEYS, serializable: true };
  for (;;) {
    const { kvs, more } = await standby.call(RPCS.range, page, LONG_CALL_MS);
    for (const { key, lease, create_revision: created } of kvs) {
      found.keys.add(key.toString("latin1"));
      found.hasNewKey ||= created > revision && lease === 0n;
      page.key = Buffer.concat([key, Buffer.of(0)]);
    }
    if (!more) return found;
  }
}

async function fits(
  samples: readonly Sample[],
  snapshot: SourceSnapshot,
  { standby, state }: Claim,
): Promise<boolean> {
  for (const { key, createRevision, modRevision, version, valueChecksum } of samples) {
    const [own] = (await standby.call(RPCS.range, { key: Buffer.from(key, "latin1"), serializable: true }))
      .kvs;
    if (own === undefined || Number(own.create_revision) !== createRevision) return false;
    const isSame = Number(own.mod_revision) === modRevision && crc32(own.value) === valueChecksum;
    // Each put needs a revision, so a surplus of puts has taken the place of lost writes.
    const [puts, revisions] = [version - Number(own.version), modRevision - state.revision];
    if (!(revisions > 0 ? puts > 0 && puts <= revisions : isSame)) return false;
  }
  if (samples.length > 0) return true;
  if (!(await hasKeys(snapshot))) return (await countKeys(standby, 0)) === 0;
  // A compaction can remove all evidence, but hardly from a store that keeps its keys for long.
  const old = {
    ...ALL_KEYS,
    max_create_revision: Math.ceil(state.revision / 2) + 1,
    limit: 1,
    serializable: true,
  };
  return (await standby.call(RPCS.range, old, LONG_CALL_MS)).kvs.length === 0;
}

async function hasKeys(snapshot: SourceSnapshot): Promise<boolean> {
  for await (const [{ version }] of snapshot.versions()) if (version > 0) return true;
  return false;
}

/** Resolves to versions of keys that the standby must have: those nearest to its revision, and those of the keys that it has changed last. */
async function samplesOf(snapshot: SourceSnapshot, claim: Claim): Promise<Evidence> {
  const { revision } = claim.state;
  const changed = new Set((await lastChangedKeys(claim)).map(({ key }) => key.toString("latin1")));
  const samples = new Map<string, Sample>();
  const nearest = new Set<string>();
  let [later, common] = [0, 1];
  for await (const [head] of snapshot.versions()) {
    const { createRevision, modRevision, version, valueChecksum } = head;
    const key = head.key.toString("latin1");
    // etcd removes compacted versions slowly, so a key may still have several.
    if (modRevision <= revision) samples.delete(key);
    if (version === 0 || createRevision > revision || samples.has(key)) continue;
    common = Math.max(common, modRevision > revision ? createRevision : modRevision);
    if (modRevision > revision && later++ >= SAMPLES && !changed.has(key)) continue;
    samples.set(key, { key, createRevision, modRevision, version, valueChecksum });
    if (modRevision <= revision && !changed.has(key)) nearest.add(key);
    const [oldest = ""] = nearest;
    if (nearest.size > SAMPLES && nearest.delete(oldest)) samples.delete(oldest);
  }
  return { samples: [...samples.values()], common };
}
