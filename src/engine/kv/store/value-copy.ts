/** Looks up a value by key, revision and checksum, to repair another member's damaged copy. */
import type { ByteString } from "../../../base/byte-string.ts";
import type { KeyVersion, Revision } from "../key-version.ts";
import { DamagedValue, type ValueIdentity } from "../damaged-values.ts";
import { CHECKSUM, PREVIOUS, MOD, NO_VERSION } from "./version-table.ts";
import type { RevisionStore } from "./revision-store.ts";

/**
 * Returns a value that another member needs for a repair, or null if the store lacks it. Compacted values are found
 * until they are freed.
 */
export function copyOf(
  store: RevisionStore,
  { key, modRevision, valueLength, valueChecksum }: ValueIdentity,
): Buffer | DamagedValue | null {
  const keyless =
    key === "" ? (store.staged.recordWith(valueChecksum) ?? store.stamps.recordOf(modRevision)) : null;
  const version =
    keyless?.valueChecksum === valueChecksum ? keyless : versionWith(store, key, modRevision, valueChecksum);
  if (version?.modRevision !== modRevision) return null;
  if (version.valueLength !== valueLength) return null;
  const bytes = Buffer.allocUnsafe(valueLength);
  try {
    version.readValue(bytes, 0);
    return bytes;
  } catch (error) {
    if (error instanceof DamagedValue) return error;
    throw error;
  }
}

/** Finds a version by revision and checksum, even if a later write in the same revision has replaced it. */
function versionWith(
  store: RevisionStore,
  key: ByteString,
  modRevision: Revision,
  checksum: number,
): KeyVersion | null {
  const { versions } = store;
  let id = store.index.latest(key);
  for (; id !== NO_VERSION && versions.wide(id, MOD) >= modRevision; id = versions.get(id, PREVIOUS))
    if (versions.wide(id, MOD) === modRevision && versions.get(id, CHECKSUM) === checksum)
      return store.version(id);
  return null;
}
