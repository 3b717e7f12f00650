/** Looks up a value by key, revision and checksum, to repair another member's damaged copy. */
import type { ByteString } from "../../../base/byte-string.ts";
import type { KeyVersion, Revision } from "../key-version.ts";
import { DamagedValueError, type ValueIdentity } from "../damaged-values.ts";
import {
  VALUE_CHECKSUM_COLUMN,
  PREVIOUS_VERSION_ID_COLUMN,
  MOD_REVISION_COLUMN,
  NO_VERSION,
} from "./version-table.ts";
import type { RevisionStore } from "./revision-store.ts";

/**
 * Returns a value that another member needs for a repair, or null if this store lacks it. A compacted value can still
 * be returned if it has not been freed yet.
 */
export function readValueForRepair(
  store: RevisionStore,
  { key, modRevision, valueLength, valueChecksum }: ValueIdentity,
): Buffer | DamagedValueError | null {
  const keyless =
    key === ""
      ? (store.stagedStandbyChunks.findByChecksum(valueChecksum) ??
        store.stamps.storedStampBlockFor(modRevision))
      : null;
  const version =
    keyless?.valueChecksum === valueChecksum
      ? keyless
      : findVersionByChecksum(store, key, modRevision, valueChecksum);
  if (version?.modRevision !== modRevision) return null;
  if (version.valueLength !== valueLength) return null;
  const bytes = Buffer.allocUnsafe(valueLength);
  try {
    version.readValue(bytes, 0);
    return bytes;
  } catch (error) {
    if (error instanceof DamagedValueError) return error;
    throw error;
  }
}

/** Finds a version by revision and checksum, even if a later write in the same revision has replaced it. */
function findVersionByChecksum(
  store: RevisionStore,
  key: ByteString,
  modRevision: Revision,
  checksum: number,
): KeyVersion | null {
  const { versions } = store;
  let id = store.keyIndex.latestVersionIdOfKey(key);
  for (
    ;
    id !== NO_VERSION && versions.getFloat64(id, MOD_REVISION_COLUMN) >= modRevision;
    id = versions.get(id, PREVIOUS_VERSION_ID_COLUMN)
  )
    if (
      versions.getFloat64(id, MOD_REVISION_COLUMN) === modRevision &&
      versions.get(id, VALUE_CHECKSUM_COLUMN) === checksum
    )
      return store.keyVersionById(id);
  return null;
}
