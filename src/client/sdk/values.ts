/** The codecs that convert stored values to and from text and bytes. json/ has the codec for JSON. */
import { isUtf8 } from "node:buffer";
import type { KeyValue } from "../../../proto/etcd/kv.ts";
import { describeError } from "../../base/errors.ts";
import { parseBytesArgument, storedKey } from "./arguments.ts";
import { KvError, hasCode, invalidArgument } from "../core/errors.ts";
import type { Bytes, Change, Deletion, Entry, InvalidOptions } from "./types.ts";

/** The function of an `update` returns this instead of a value to delete the key. */
export const DELETE: Deletion = Symbol.for("raftkv.delete") as Deletion;

export interface Codec<Value, Input> {
  /** Set in a view under a prefix. The stored keys begin with it, and the program's keys lack it. */
  readonly keyPrefix?: Buffer | undefined;
  encode(value: Input): Buffer | Promise<Buffer>;
  decode(bytes: Buffer): Value | Promise<Value>;
  /**
   * Set if decoding can lose a part of a value. Takes the stored values and their decoded forms. Returns a function that
   * encodes changed values, and keeps what they have not changed. That function returns null for DELETE, and rejects
   * with KvError "invalidValue".
   */
  beginChange?(
    stored: readonly (Buffer | undefined)[],
    seen: readonly (Value | undefined)[],
  ): (changed: readonly (Input | Deletion)[]) => Promise<readonly (Buffer | null)[]>;
}

const strictUtf8Decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export const BYTES_CODEC: Codec<Uint8Array, Bytes> = {
  encode: (value) => parseBytesArgument(value, "a value"),
  // The bytes are copied, because a view would keep the whole response in memory.
  decode: (bytes) => new Uint8Array(bytes),
};

export const TEXT_CODEC: Codec<string, Bytes> = {
  encode: BYTES_CODEC.encode,
  decode: (bytes) => strictUtf8Decoder.decode(bytes),
};

export function isDeletion(value: unknown): value is Deletion {
  return value === DELETE;
}

/** Returns the codec of a view under `prefix`. */
export function withKeyPrefix<Value, Input>(codec: Codec<Value, Input>, prefix: Bytes): Codec<Value, Input> {
  const bytes = parseBytesArgument(prefix, "a prefix");
  // Clearing such a view, for example that of a tenant whose name is missing, would delete the keys of all others.
  if (bytes.length === 0) throw invalidArgument("the prefix of a view must not be empty");
  return { ...codec, keyPrefix: storedKey(bytes, codec.keyPrefix) };
}

/** Returns the key without the prefix of the view. */
export function keyInView({ key }: KeyValue, { keyPrefix }: Codec<unknown, never>): Buffer {
  return keyPrefix === undefined ? key : key.subarray(keyPrefix.length);
}

/** Converts a key to a unique string. In a key that is not UTF-8, each byte from 0x80 on becomes a lone surrogate. */
export function keyToString(key: Buffer): string {
  if (isUtf8(key)) return key.toString();
  return Array.from(key, (byte) => String.fromCharCode(byte < 0x80 ? byte : 0xdc00 + byte)).join("");
}

export function invalidValue(kv: KeyValue, codec: Codec<unknown, never>, cause: unknown): KvError {
  const key = keyToString(keyInView(kv, codec));
  const message = `the value of ${JSON.stringify(keyToString(kv.key))} is not valid, and \`bytes\` reads it as it is: ${describeError(cause)}`;
  return new KvError("invalidValue", message, { cause, key, revision: Number(kv.mod_revision) });
}

/** Decodes a key-value pair. Rejects with KvError "invalidValue". */
export async function decodeKeyValue<Value>(kv: KeyValue, codec: Codec<Value, never>): Promise<Entry<Value>> {
  const key = keyInView(kv, codec);
  try {
    return withToJson({
      key: key.toString(),
      keyBytes: new Uint8Array(key),
      value: await codec.decode(kv.value),
      createRevision: Number(kv.create_revision),
      modRevision: Number(kv.mod_revision),
      version: Number(kv.version),
      lease: kv.lease === 0n ? undefined : kv.lease,
    });
  } catch (cause) {
    throw invalidValue(kv, codec, cause);
  }
}

/** Decodes the key-value pair of an event, in which version 0 means a deletion. */
export async function decodeKeyChange<Value>(
  kv: KeyValue,
  codec: Codec<Value, never>,
): Promise<Change<Value>> {
  const revision = Number(kv.mod_revision);
  if (kv.version > 0n)
    return withToJson({ type: "put" as const, revision, ...(await decodeKeyValue(kv, codec)) });
  const key = keyInView(kv, codec);
  return { type: "delete", revision, key: key.toString(), keyBytes: new Uint8Array(key) };
}

/** Resolves to the decoded item. If the value is invalid and `onInvalid` is set, calls it and resolves to undefined. */
export function skipIfInvalidValue<Item>(
  decoded: Promise<Item>,
  { onInvalid }: InvalidOptions,
): Promise<Item | undefined> {
  if (onInvalid === undefined) return decoded;
  return decoded.catch(async (error: unknown) => {
    if (!hasCode(error, "invalidValue")) throw error;
    await onInvalid(error);
    return undefined;
  });
}

/**
 * Adds a `toJSON` method, because JSON.stringify throws on the bigint `lease`. The method is not enumerable, so clones
 * and comparisons ignore it.
 */
function withToJson<Item extends Entry<unknown>>(entry: Item): Item {
  return entry.lease === undefined ? entry : Object.defineProperty(entry, "toJSON", { value: entryToJson });
}

function entryToJson(this: Entry<unknown>): object {
  return { ...this, lease: this.lease?.toString() };
}
