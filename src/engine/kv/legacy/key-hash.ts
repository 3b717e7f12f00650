/** Computes HashKV below cluster version 3, where the hash must match that of earlier releases. */
import { crc32 } from "node:zlib";
import type { Revision } from "../key-version.ts";
import type { StateReader } from "../state-reader.ts";
import { BYTES_PER_WORK_UNIT, type WorkBudget, type Steps } from "../steps.ts";
import { retryAfterRepair } from "../damaged-values.ts";
import { FULL_KEY_RANGE } from "../store/revision-store.ts";

/**
 * Hashes the keys at `revision`. The revision must still be readable at the start, and is pinned from then on. Throws
 * RaftKvError if a value is damaged.
 */
export function* legacyHashOfKeysAndValues(
  { store }: StateReader,
  revision: Revision,
  pace: WorkBudget,
): Steps<number> {
  let checksum = crc32(String(revision));
  const release = store.pin(revision);
  try {
    for (const found of store.versionsAt(FULL_KEY_RANGE, revision)) {
      if (pace.chargeAndCheckExhausted(1 + (2 * (found?.valueLength ?? 0)) / BYTES_PER_WORK_UNIT)) yield;
      if (found === null) continue;
      const { key, lease, version, createRevision, modRevision } = found;
      const value = yield* retryAfterRepair(() => found.value);
      const numbers = [key.length, value.length, lease, version, createRevision, modRevision].join(" ");
      checksum = crc32(`${numbers} ${key}${value}`, checksum);
    }
  } finally {
    release();
  }
  // Never return 0, which some clients interpret as "no hash".
  return checksum || 1;
}
