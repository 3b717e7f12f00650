/** The number of etcd's HashKV: a CRC-32C of the bucket "key", as a snapshot of this store has it. */
import { crc32c } from "../base/crc/crc32c.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import type { StateReader } from "../engine/kv/state-reader.ts";
import { BYTES_PER_KEY, type Pace, type Steps } from "../engine/kv/steps.ts";
import { patiently } from "../engine/kv/damaged-values.ts";
import { ALL_KEYS } from "../engine/kv/store/revision-store.ts";
import type { StoreReader, VersionId } from "../engine/kv/store/store-reader.ts";
import { keyEntries } from "./key-entries.ts";
import { BUCKETS } from "./schema.ts";

/**
 * Hashes the changes up to a revision, which must be readable in the first step. Of those up to the compacted revision, etcd takes
 * the versions that `revision` still has. If it has no keys, etcd takes all but deletions. Throws RaftKvError if a value is damaged.
 */
export function* keyHash(machine: StateReader, revision: Revision, pace: Pace): Steps<number> {
  const { store } = machine;
  const frozen = machine.freezeStore();
  try {
    const present = frozen.compactedRevision > 0 ? yield* presentAt(store, revision, pace) : null;
    const isKept = (id: VersionId | null): boolean => id !== null && (present?.(id) ?? true);
    let hash = crc32c(Buffer.from(BUCKETS.key));
    let bytes = Buffer.allocUnsafe(0);
    for (const entry of keyEntries(frozen, yield* frozen.baseVersions(pace))) {
      if (entry.revision > revision) break;
      const length = entry.keyBytes + entry.valueBytes;
      if (entry.revision > frozen.compactedRevision || isKept(entry.id)) {
        if (length > bytes.length) bytes = Buffer.allocUnsafe(2 * length);
        entry.writeKey(bytes, 0);
        const target = bytes;
        yield* patiently(() => entry.writeValue(target, entry.keyBytes));
        hash = crc32c(bytes.subarray(0, length), hash);
      }
      if (pace.spend(2 + (2 * length) / BYTES_PER_KEY)) yield;
    }
    return hash;
  } finally {
    frozen.release();
  }
}

/**
 * Returns a function that tells the versions that a revision has; null if it has no keys. One pass in the
 * order of the keys costs a tenth of a search for each.
 */
function* presentAt(
  store: StoreReader,
  revision: Revision,
  pace: Pace,
): Steps<((id: VersionId) => boolean) | null> {
  let bits = new Uint8Array(0);
  yield* store.visitAt(ALL_KEYS, revision, false, pace, (id) => {
    if (id >>> 3 >= bits.length) {
      const larger = new Uint8Array(2 * (id >>> 3) + 1);
      larger.set(bits);
      bits = larger;
    }
    (bits[id >>> 3] as number) |= 1 << (id & 7);
    return true;
  });
  return bits.length > 0 ? (id) => (((bits[id >>> 3] ?? 0) >> (id & 7)) & 1) === 1 : null;
}
