/** The number of etcd's HashKV: a CRC-32C of the bucket "key", as a snapshot of this store has it. */
import { crc32c } from "../base/crc/crc32c.ts";
import type { LiveVersion, Revision } from "../engine/kv/key-version.ts";
import type { StateReader } from "../engine/kv/state-reader.ts";
import { BYTES_PER_KEY, type Pace, type Steps } from "../engine/kv/steps.ts";
import { patiently } from "../engine/kv/damaged-values.ts";
import { ALL_KEYS } from "../engine/kv/store/revision-store.ts";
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
    const hasKeys = (yield* store.countAt(ALL_KEYS, revision, pace)) > 0;
    const isKept = (version: LiveVersion | null): boolean =>
      version !== null && (!hasKeys || store.at(version.key, revision)?.id === version.id);
    let hash = crc32c(Buffer.from(BUCKETS.key));
    let bytes = Buffer.allocUnsafe(0);
    for (const entry of keyEntries(frozen, yield* frozen.baseVersions(pace))) {
      if (entry.revision > revision) break;
      const length = entry.keyBytes + entry.valueBytes;
      if (entry.revision > frozen.compactedRevision || isKept(entry.version)) {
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
