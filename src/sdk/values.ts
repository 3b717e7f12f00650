/** The codecs that convert stored values to and from text, bytes and JSON. */
import { isUtf8 } from "node:buffer";
import type { KeyValue } from "../../proto/etcd/kv.ts";
import { describeError } from "../base/errors.ts";
import { parseBytesArgument, builtInTypeOf } from "./arguments.ts";
import { KvError, hasCode } from "../client-core/errors.ts";
import type { Bytes, Change, Entry, InvalidOptions, Schema } from "./types.ts";

export interface Codec<Value, Input> {
  encode(value: Input): Buffer | Promise<Buffer>;
  decode(bytes: Buffer): Value | Promise<Value>;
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

export function jsonCodec<Input, Output>(schema: Schema<Input, Output> | undefined): Codec<Output, Input> {
  const parse = async (json: string): Promise<Output> => {
    const value = JSON.parse(json);
    if (/\d{16}/.test(json)) requireExactIntegers(json);
    if (schema === undefined) return value;
    const result = await schema["~standard"].validate(value);
    if (result.issues === undefined) return result.value;
    const issues = result.issues.map(({ message, path = [] }) =>
      [...path.map((step) => String(typeof step === "object" ? step.key : step)), message].join(": "),
    );
    throw new Error(issues.join("; "), { cause: result.issues });
  };
  return {
    decode: (bytes) => parse(strictUtf8Decoder.decode(bytes)),
    async encode(value) {
      try {
        const json = JSON.stringify(value, rejectLossyJson);
        // Validate the value as readers will see it, after a round trip through JSON. A Date, for example, becomes a
        // string.
        await parse(json);
        return Buffer.from(json);
      } catch (cause) {
        throw new KvError("invalidValue", `the value is not written: ${describeError(cause)}`, { cause });
      }
    },
  };
}

/** Throws for a value that JSON.stringify would replace with null or {}. */
function rejectLossyJson(this: Readonly<Record<string, unknown>>, key: string, value: unknown): unknown {
  if (value === null && builtInTypeOf(this[key]) === "Date") throw new Error("JSON has no invalid Date");
  if (Array.isArray(this) && ["undefined", "function", "symbol"].includes(typeof value))
    throw new Error(`JSON has no ${typeof value} in an array`);
  if (typeof value === "number" && !Number.isFinite(value)) throw new Error(`JSON has no ${value}`);
  if (typeof value === "object" && !["Object", "Array", "Null"].includes(builtInTypeOf(value)))
    throw new Error(`JSON has no ${builtInTypeOf(value)}`);
  return value;
}

/** Throws if JSON.parse would round an integer, such as a 64-bit id. An update would otherwise write the rounded number back. */
function requireExactIntegers(json: string): void {
  for (const [token] of json.matchAll(/"[^"\\]*(?:\\.[^"\\]*)*"|\d[\d.eE+-]*/g))
    if (/^\d+$/.test(token) && String(Number(token)) !== token)
      throw new Error(`a number cannot hold the integer ${token}`);
}

/** Converts a key to a unique string. In a key that is not UTF-8, each byte from 0x80 on becomes a lone surrogate. */
export function keyToString(key: Buffer): string {
  if (isUtf8(key)) return key.toString();
  return Array.from(key, (byte) => String.fromCharCode(byte < 0x80 ? byte : 0xdc00 + byte)).join("");
}

export function invalidValue(kv: KeyValue, cause: unknown): KvError {
  const key = keyToString(kv.key);
  const message = `the value of ${JSON.stringify(key)} is not valid, and \`bytes\` reads it as it is: ${describeError(cause)}`;
  return new KvError("invalidValue", message, { cause, key, revision: Number(kv.mod_revision) });
}

/** Decodes a key-value pair. Rejects with KvError "invalidValue". */
export async function decodeKeyValue<Value>(kv: KeyValue, codec: Codec<Value, never>): Promise<Entry<Value>> {
  try {
    return withToJson({
      key: kv.key.toString(),
      keyBytes: new Uint8Array(kv.key),
      value: await codec.decode(kv.value),
      createRevision: Number(kv.create_revision),
      modRevision: Number(kv.mod_revision),
      version: Number(kv.version),
      lease: kv.lease === 0n ? undefined : kv.lease,
    });
  } catch (cause) {
    throw invalidValue(kv, cause);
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
  return { type: "delete", revision, key: kv.key.toString(), keyBytes: new Uint8Array(kv.key) };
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
