/** Transactions of the simulated clients, as those of etcd's clients usually are: compare, then put, else get. */
import { bytesTag, integerTag, MessageCursor } from "../../base/message-cursor.ts";
import { singleKey } from "../../engine/kv/key-range.ts";
import { NO_LEASE } from "../../engine/kv/key-version.ts";
import type { Comparison, RangeOperation, Transaction } from "../../engine/kv/transaction.ts";
import type { Value } from "../linearizability/history.ts";

/** Returns a transaction that sets the key to `value` if it has the value `expected`, and otherwise reads it. */
export function swap(key: string, expected: Value, value: string): Transaction {
  const range = singleKey(key);
  const comparison: Comparison =
    expected === null
      ? { range, field: "createRevision", relation: "equal", operand: 0 }
      : { range, field: "value", relation: "equal", operand: expected };
  return {
    kind: "transaction",
    compare: [comparison],
    success: [{ kind: "put", key, value, lease: NO_LEASE, wantsFormer: false }],
    failure: [readOf(key)],
  };
}

/** Returns a read of one key. */
export function readOf(key: string): RangeOperation {
  return {
    kind: "range",
    range: singleKey(key),
    revision: 0,
    limit: 0,
    order: "none",
    sortBy: "key",
    serializable: false,
    countOnly: false,
    keysOnly: false,
    minModRevision: 0,
    maxModRevision: 0,
    minCreateRevision: 0,
    maxCreateRevision: 0,
  };
}

/** What the response to a swap says. `value` is what the key had instead of the expected one. */
export type SwapAnswer = { readonly swapped: true } | { readonly swapped: false; readonly value: Value };

/** Decodes a TxnResponse. */
export function decodeSwap(response: string): SwapAnswer {
  let [swapped, value]: [boolean, Value] = [false, null];
  const cursor = new MessageCursor(Buffer.from(response, "latin1"));
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === integerTag(2)) swapped = cursor.integer() !== 0;
    else if (tag === bytesTag(3)) value = valueIn(cursor.message(), [1, 2, 5]);
    else cursor.skip(tag & 7);
  }
  return swapped ? { swapped } : { swapped, value };
}

/** Follows fields that are messages down to one of type bytes. An empty value is left out, like a missing one. */
function valueIn(cursor: MessageCursor, [field = 0, ...inner]: readonly number[]): Value {
  let value: Value = inner.length === 0 ? "" : null;
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag !== bytesTag(field)) cursor.skip(tag & 7);
    else value = inner.length === 0 ? cursor.byteString() : valueIn(cursor.message(), inner);
  }
  return value;
}
