import type { KeyRange } from "../../../src/engine/kv/key-range.ts";
import type { KeyVersionWithValue, Revision } from "../../../src/engine/kv/key-version.ts";
import type { StoreReader } from "../../../src/engine/kv/store/store-reader.ts";

/** Calls `found` for each key of the range, in order, with its version at `revision`, at most the present one. */
export function scan(
  store: StoreReader,
  range: KeyRange,
  revision: Revision,
  found: (version: KeyVersionWithValue) => void,
): void {
  for (const version of store.versionsAt(range, Math.min(revision, store.revision))) {
    if (version !== null) found(version);
  }
}
