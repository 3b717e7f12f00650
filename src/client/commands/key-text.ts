/** Converts keys and ranges to text for people, and to the fields of etcd's API. */
import { bytesToJson } from "../../base/json-bytes.ts";
import { escapeUnprintable } from "../../base/observability/printable.ts";
import { onlyKeyOf, prefixKeyRange, type KeyRange } from "../../engine/kv/key-range.ts";

/** Formats a key as one line of text. Control characters are escaped, and a key that is not text is shown as base64. */
export function keyToText(bytes: Buffer): string {
  const json = bytesToJson(bytes.toString("latin1"));
  return typeof json === "string" ? escapeUnprintable(json) : JSON.stringify(json);
}

/** Describes the keys that these fields of etcd's API select. */
export function describeKeys({
  key,
  range_end: end,
}: {
  readonly key: Buffer;
  readonly range_end: Buffer;
}): string {
  if (end.length === 0) return keyToText(key);
  const isToLast = end.equals(Buffer.of(0));
  if (isToLast && (key.length === 0 || key.equals(end))) return "all keys";
  if (isToLast) return `all keys from ${keyToText(key)} on`;
  const isPrefix = prefixKeyRange(key.toString("latin1")).end === end.toString("latin1");
  return isPrefix
    ? `all keys that begin with ${keyToText(key)}`
    : `all keys from ${keyToText(key)} to the last one before ${keyToText(end)}`;
}

/** Returns the fields with which a request of etcd's API selects a range. */
export function keyFieldsOf(range: KeyRange): { readonly key: Buffer; readonly range_end?: Buffer } {
  const only = onlyKeyOf(range);
  if (only !== null) return { key: Buffer.from(only, "latin1") };
  // In etcd's API, "\0" as the key is the lowest possible key, and as `range_end` it means no upper bound.
  return {
    key: Buffer.from(range.start || "\0", "latin1"),
    range_end: Buffer.from(range.end ?? "\0", "latin1"),
  };
}
