/** Tells how large a slot of the gate a list of leases, or of a lease's keys, needs. Such a list is built whole. */
import type { ByteString } from "../../../base/byte-string.ts";
import type { SlotSize } from "../../../net/grpc/gate.ts";

/** A list that takes less memory is small work. */
const MAX_BYTES_WITHOUT_SLOT = 8 * 1024;

/** A key stands in a list, and its bytes are copied three times on their way to the client. */
const LIST_BYTES_PER_KEY = 48;
const COPIES_OF_KEY = 3;

/** The length of a lease's keys is estimated from this many, because every waiting call makes the estimate. */
const SAMPLED_KEYS = 256;

/** Returns null for a short list. */
export function slotForLeaseList(count: number, bytesPerItem: number): SlotSize | null {
  const keptBytes = Math.ceil(count * bytesPerItem);
  return keptBytes > MAX_BYTES_WITHOUT_SLOT ? { keptBytes, chunkBytes: 0 } : null;
}

export function slotForLeaseKeys(keys: ReadonlySet<ByteString>): SlotSize | null {
  const sample = keys.values().take(SAMPLED_KEYS).toArray();
  const meanLength = sample.reduce((sum, { length }) => sum + length, 0) / Math.max(1, sample.length);
  return slotForLeaseList(keys.size, LIST_BYTES_PER_KEY + COPIES_OF_KEY * meanLength);
}
