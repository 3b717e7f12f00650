/**
 * Computes etcd's HashKV for a RaftKV store. etcd defines it as a CRC-32C over the bbolt bucket named "key", so the
 * store's key versions are encoded as they would be in that bucket.
 */
import { crc32c } from "../base/crc/crc32c.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import type { StateReader } from "../engine/kv/state-reader.ts";
import { BYTES_PER_WORK_UNIT, type WorkBudget, type Steps } from "../engine/kv/steps.ts";
import { asRepairableDamageOrRethrow } from "../engine/kv/damaged-values.ts";
import { FULL_KEY_RANGE } from "../engine/kv/store/revision-store.ts";
import type { StoreReader, VersionId } from "../engine/kv/store/store-reader.ts";
import type { FrozenStore } from "../engine/kv/store/frozen-store.ts";
import type { BoltEntryToWrite } from "./bbolt/tree-layout.ts";
import { keyBucketEntries } from "./key-entries.ts";
import { BUCKETS } from "./schema.ts";

const INITIAL_BUFFER_BYTES = 8 * 1024;
const MAX_BUFFER_BYTES = 256 * 1024;

/**
 * Computes HashKV for the key versions up to `revision`, which must still be readable when the generator starts. Throws
 * RaftKvError if a value is corrupt.
 *
 * Some versions at or below the compacted revision survive compaction. As in etcd, a surviving version is skipped if
 * its key was overwritten or deleted at or before `revision`. etcd has one exception, which is copied here: if no key at all
 * exists at `revision`, all surviving versions except tombstones are hashed.
 */
export function* computeEtcdHashKv(
  machine: StateReader,
  revision: Revision,
  pace: WorkBudget,
): Steps<number> {
  const { store } = machine;
  const frozen = machine.openFrozenViewOfStore();
  try {
    // The first step only freezes the store. The caller may run this step while it applies a compaction, which must not
    // wait for the hashing.
    yield;
    const { compactedRevision } = frozen;
    const hasKeys = compactedRevision > 0 && (yield* store.countKeysAt(FULL_KEY_RANGE, revision, pace)) > 0;
    const isReplaced = yield* findSupersededVersions(store, frozen, hasKeys ? revision : 0, pace);
    const entries = keyBucketEntries(frozen, yield* frozen.versionIdsSurvivingCompaction(pace));
    const hash = new BufferedEntryHasher();
    for (const entry of entries) {
      if (entry.revision > revision) break;
      const isKept =
        entry.revision > compactedRevision || (entry.versionId !== null && !isReplaced(entry.versionId));
      for (let isAdded = !isKept; !isAdded;) {
        try {
          hash.add(entry);
          isAdded = true;
        } catch (error) {
          yield asRepairableDamageOrRethrow(error);
        }
      }
      if (pace.chargeAndCheckExhausted((1 + entry.valueByteLength / BYTES_PER_WORK_UNIT) / 8)) yield;
    }
    return hash.digest();
  } finally {
    frozen.release();
  }
}

/** Buffers entries before hashing them, because one large CRC call is much faster than many small ones. */
class BufferedEntryHasher {
  #hash = crc32c(Buffer.from(BUCKETS.key));
  #bytes = Buffer.allocUnsafeSlow(INITIAL_BUFFER_BYTES);
  #usedBytes = 0;

  /** Adds an entry to the hash. If this throws DamagedValueError, the hash is unchanged. */
  add(entry: BoltEntryToWrite): void {
    const length = entry.keyByteLength + entry.valueByteLength;
    if (this.#usedBytes + length > this.#bytes.length) {
      this.digest();
      const wanted = Math.max(length, Math.min(MAX_BUFFER_BYTES, 8 * this.#bytes.length));
      if (wanted > this.#bytes.length) this.#bytes = Buffer.allocUnsafeSlow(wanted);
    }
    entry.writeKey(this.#bytes, this.#usedBytes);
    entry.writeValue(this.#bytes, this.#usedBytes + entry.keyByteLength);
    this.#usedBytes += length;
  }

  digest(): number {
    this.#hash = crc32c(this.#bytes.subarray(0, this.#usedBytes), this.#hash);
    this.#usedBytes = 0;
    return this.#hash;
  }
}

/** Returns a predicate for the versions that were overwritten or deleted at or before `revision`. */
function* findSupersededVersions(
  store: StoreReader,
  frozen: FrozenStore,
  revision: Revision,
  pace: WorkBudget,
): Steps<(id: VersionId) => boolean> {
  let bits = new Uint8Array(1024);
  for (const change of frozen.versionIdsOfChanges()) {
    if (store.numericField(change, "modRevision") > revision) break;
    const id = store.previousVersionId(change) ?? 0;
    if (id >>> 3 >= bits.length) {
      const larger = new Uint8Array(2 * (id >>> 3));
      larger.set(bits);
      bits = larger;
    }
    (bits[id >>> 3] as number) |= 1 << (id & 7);
    if (pace.chargeAndCheckExhausted(1 / 8)) yield;
  }
  return (id) => id >>> 3 < bits.length && (((bits[id >>> 3] as number) >> (id & 7)) & 1) === 1;
}
