/**
 * Decides whether a snapshot may replace the data of a standby without a person (Y4). It may if both have a common past, as after a restore.
 * A source that has lost its data has none, although it may have its old cluster id, and clients may have written to it since.
 */
import { crc32 } from "node:zlib";
import type { Revision } from "../engine/kv/key-version.ts";
import type { RecordHead } from "../engine/kv/store/value-segment.ts";
import { pause, type Clock } from "../engine/node/clock.ts";
import { versionsIn } from "../etcd-files/import-keys.ts";
import { RPCS } from "../sdk/rpcs.ts";
import { countKeys, ALL_KEYS } from "./calls.ts";
import type { Claim } from "./claim.ts";
import { type Link, LONG_CALL_MS } from "./link.ts";
import type { SourceSnapshot } from "./snapshot.ts";

const MAX_SAMPLES = 256;
const STEP_MS = 50;

interface Sample extends Pick<RecordHead, "createRevision" | "modRevision" | "valueChecksum"> {
  readonly key: Buffer;
}

/** Rejects with RaftKvError. */
export async function isKin(
  snapshot: SourceSnapshot,
  source: Link,
  claim: Claim,
  clock: Clock,
): Promise<boolean> {
  const { standby, state, notes } = claim;
  const { revision, compactedRevision } = state;
  /** The last revision at which both have made the same change. */
  let sameChange = 0;
  let [isContradicted, hasSurvivor] = [false, false];
  for (const { key, createRevision, modRevision, valueChecksum } of await samplesOf(
    snapshot,
    revision,
    clock,
  )) {
    const at = Math.min(revision, Math.max(modRevision, compactedRevision));
    const [own] = (await standby.call(RPCS.range, { key, revision: at, serializable: true })).kvs;
    hasSurvivor ||= Number(own?.create_revision) === createRevision;
    const ownRevision = Number(own?.mod_revision ?? Infinity);
    if (own !== undefined && ownRevision === modRevision && crc32(own.value) === valueChecksum)
      sameChange = modRevision;
    else if (at === modRevision || ownRevision === modRevision) isContradicted = true;
    else isContradicted ||= at < modRevision && Number(own?.create_revision) !== createRevision;
  }
  // A program begins alike in every empty store, so the common past must grow with the history that is at stake.
  if (sameChange >= Math.max(Math.sqrt(revision), notes.wasUnrelated ? revision / 2 : 0)) return true;
  if (isContradicted || notes.hasParted) return false;
  if (hasSurvivor || (await countKeys(standby, revision)) === 0) return true;
  // A compaction can remove all evidence, but hardly from a store that keeps its keys for long.
  const old = { ...ALL_KEYS, max_create_revision: Math.ceil(revision / 2) + 1, limit: 1, serializable: true };
  return (
    (await standby.call(RPCS.range, old, LONG_CALL_MS)).kvs.length === 0 && (await countKeys(source, 0)) > 0
  );
}

/** Resolves to evenly spread versions of the keys that were created up to a revision. */
async function samplesOf(
  { bolt }: SourceSnapshot,
  revision: Revision,
  clock: Clock,
): Promise<readonly Sample[]> {
  let samples: Sample[] = [];
  let [count, stride, stepEndMs] = [0, 1, clock.nowMs() + STEP_MS];
  for (const [{ key, version, createRevision, modRevision, valueChecksum }] of versionsIn(bolt)) {
    // Of two changes of a key in one revision, a read shows the second.
    const twin =
      samples.at(-1)?.modRevision === modRevision
        ? samples.findLastIndex((each) => each.key.equals(key))
        : -1;
    if (samples[twin]?.modRevision === modRevision) samples.splice(twin, 1);
    // Later versions are weak evidence, and must not displace the others.
    if (
      modRevision > revision &&
      samples.length === MAX_SAMPLES &&
      samples.at(-1)?.modRevision !== modRevision
    )
      break;
    const isWanted = version > 0 && createRevision <= revision && count++ % stride === 0;
    if (isWanted && samples.length === MAX_SAMPLES && modRevision <= revision)
      [samples, stride] = [samples.filter((_, at) => at % 2 === 0), 2 * stride];
    if (isWanted && samples.length < MAX_SAMPLES)
      samples.push({ key: Buffer.from(key), createRevision, modRevision, valueChecksum });
    if (clock.nowMs() < stepEndMs) continue;
    await pause(clock, 0);
    stepEndMs = clock.nowMs() + STEP_MS;
  }
  return samples;
}
