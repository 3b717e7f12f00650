/** Parses keys from arguments, and formats keys and values for output. */
import { bytesFromBase64, bytesToJson, type TextOrBase64 } from "../../base/json-bytes.ts";
import { prefixKeyRange } from "../../engine/kv/key-range.ts";
import { booleanFlag } from "./command.ts";
import { UsageError } from "./result.ts";
import { keyToText } from "../../client/commands/key-text.ts";

/** The --base64 flag, shared by the commands that take keys as arguments. */
export const BASE64_OPTION = {
  base64: booleanFlag('The key is given in base64. --json shows keys that are not text as {"base64":"…"}'),
};

/** Returns the bytes of an argument. Throws UsageError if it must be base64 and is not. */
export function argumentBytes(text: string, isBase64: boolean): Buffer {
  if (!isBase64) return Buffer.from(text);
  const bytes = bytesFromBase64(text);
  if (bytes === null) throw new UsageError(`with --base64, ${JSON.stringify(text)} must be base64`);
  return Buffer.from(bytes, "latin1");
}

/** Returns the fields of a request that select one key, or all keys with a prefix. An empty prefix selects all keys. */
export function toKeyAndRangeEnd(
  key: Buffer,
  isPrefix: boolean,
): { readonly key: Buffer; readonly range_end?: Buffer } {
  if (!isPrefix) return { key };
  const { end } = prefixKeyRange(key.toString("latin1"));
  // In etcd's API, "\0" as the key is the lowest possible key, and as `range_end` it means no upper bound.
  return { key: key.length === 0 ? Buffer.of(0) : key, range_end: Buffer.from(end ?? "\0", "latin1") };
}

export function keyToJson(bytes: Buffer): TextOrBase64 {
  return bytesToJson(bytes.toString("latin1"));
}

export { keyToText };

const MAX_SHOWN_VALUE_CHARS = 60;

/** Returns the beginning of a value, escaped like a key. */
export function valueToText(value: Buffer): string {
  const line = keyToText(value);
  if (line.length <= MAX_SHOWN_VALUE_CHARS) return line;
  // Copy the text through a Buffer, because a string slice would keep the whole value in memory. If the cut splits a
  // surrogate pair, the copy also replaces the leftover half with U+FFFD.
  return Buffer.from(`${line.slice(0, MAX_SHOWN_VALUE_CHARS)}…`).toString();
}
