/** Tells from the index how large a slot of the gate a read needs, before the read begins. */
import { BYTES_PER_RESULT_KEY, maxResultKeysInMemory } from "../../../engine/kv/commands/admission.ts";
import { onlyKeyOf } from "../../../engine/kv/key-range.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import type { StoreReader } from "../../../engine/kv/store/store-reader.ts";
import { canStopScanAtLimit } from "../../../engine/kv/txn/range-read.ts";
import type { KvOperation, RangeOperation } from "../../../engine/kv/txn/transaction.ts";
import type { SlotSize } from "../../../net/grpc/gate.ts";

/** What a sort needs for each key in its range, until the sort is done. */
const SORT_BYTES_PER_KEY = 32;
const VALUE_SORT_BYTES_PER_KEY = 96;

/** A list of up to this many keys takes no more memory than every call has reserved. */
const MAX_KEYS_WITHOUT_SLOT = 512;

/** A chunk may hold a whole large value. */
const CHUNK_BYTES = 1024 * 1024;

export interface ReadSize {
  /** The most keys that the read lists. */
  readonly keys: number;
  readonly sortBytes: number;
}

const NOTHING: ReadSize = { keys: 0, sortBytes: 0 };

/** Returns the slot for a read, or null if it is small. Its answer then takes a slot when it is encoded. */
export function slotForRead({ keys, sortBytes }: ReadSize): SlotSize | null {
  if (keys <= MAX_KEYS_WITHOUT_SLOT) return null;
  return { keptBytes: BYTES_PER_RESULT_KEY * keys + sortBytes, chunkBytes: CHUNK_BYTES };
}

/** Returns an upper bound for a range or a read-only transaction. `present` is the revision that it reads by default. */
export function sizeOfRead(store: StoreReader, operation: KvOperation, present: Revision): ReadSize {
  if (operation.kind === "range") return sizeOfRange(store, operation, present);
  if (operation.kind !== "transaction") return NOTHING;
  let keys = 0;
  let sortBytes = 0;
  for (const branch of [operation.success, operation.failure]) {
    let branchKeys = 0;
    for (const inner of branch) {
      const size = sizeOfRead(store, inner, present);
      branchKeys += size.keys;
      // The sorts of a transaction run one after the other.
      sortBytes = Math.max(sortBytes, size.sortBytes);
    }
    keys = Math.max(keys, branchKeys);
  }
  // A larger result is refused before it is listed.
  return { keys: Math.min(keys, maxResultKeysInMemory()), sortBytes };
}

function sizeOfRange(store: StoreReader, operation: RangeOperation, present: Revision): ReadSize {
  const { range, limit, countOnly, sortBy } = operation;
  if (countOnly) return NOTHING;
  if (onlyKeyOf(range) !== null) return { keys: 1, sortBytes: 0 };
  const maxKeys = limit > 0 && canStopScanAtLimit(operation) ? limit : Infinity;
  const keys =
    maxKeys <= MAX_KEYS_WITHOUT_SLOT ? maxKeys : Math.min(maxKeys, maxKeysInRange(store, operation, present));
  if (sortBy === "key") return { keys, sortBytes: 0 };
  return { keys, sortBytes: keys * (sortBy === "value" ? VALUE_SORT_BYTES_PER_KEY : SORT_BYTES_PER_KEY) };
}

function maxKeysInRange(store: StoreReader, { range, revision }: RangeOperation, present: Revision): number {
  const { history } = store;
  const laterChanges = history.end - history.firstChangeSince((revision > 0 ? revision : present) + 1);
  if (laterChanges === 0) return store.count(range);
  // The index counts only the keys that exist now. Each later change may have deleted one more.
  return store.latestVersionIds(range, MAX_KEYS_WITHOUT_SLOT)?.length ?? store.count(range) + laterChanges;
}
