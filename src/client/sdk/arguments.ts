/** Validates arguments at run time, because callers may use plain JavaScript. Every function throws KvError "invalidArgument". */
import { invalidArgument } from "../core/errors.ts";
import type { Bytes, Keys, Lease } from "./types.ts";

const ZERO_BYTE = Buffer.from([0]);

export interface Range {
  readonly key: Buffer;
  readonly range_end?: Buffer;
}

/** Converts a string or bytes to a new Buffer. Bytes are copied, because the caller may modify them before a write is retried. */
export function parseBytesArgument(given: Bytes, what: string): Buffer {
  if (given instanceof Uint8Array) return Buffer.from(given);
  if (typeof given !== "string")
    throw invalidArgument(`${what} must be a string or bytes, not ${typeof given}`);
  if (!given.isWellFormed())
    throw invalidArgument(`${what} has a lone surrogate, which UTF-8 cannot express`);
  return Buffer.from(given);
}

/** Returns the key as it is stored. `keyPrefix` is that of a view. */
export function parseKeyArgument(key: Bytes, keyPrefix?: Buffer): Buffer {
  const bytes = parseBytesArgument(key, "a key");
  if (bytes.length === 0) throw invalidArgument("a key must not be empty");
  return storedKey(bytes, keyPrefix);
}

export function storedKey(key: Buffer, keyPrefix: Buffer | undefined): Buffer {
  return keyPrefix === undefined ? key : Buffer.concat([keyPrefix, key]);
}

export function parseRangeArgument(keys: Bytes | Keys, keyPrefix?: Buffer): Range {
  if (typeof keys !== "object" || keys === null || keys instanceof Uint8Array)
    return { key: parseKeyArgument(keys, keyPrefix) };
  if ((keys.key === undefined) === (keys.prefix === undefined))
    throw invalidArgument("give either key or prefix");
  if (keys.key !== undefined) return { key: parseKeyArgument(keys.key, keyPrefix) };
  const given = parseBytesArgument(keys.prefix, "a prefix");
  const prefix = storedKey(given, keyPrefix);
  const last = prefix.findLastIndex((byte) => byte < 0xff);
  const end = last < 0 ? ZERO_BYTE : Buffer.from([...prefix.subarray(0, last), prefix.readUInt8(last) + 1]);
  // No key is empty, so a view does not contain the key that equals its prefix.
  return { key: given.length === 0 ? keyAfter(prefix) : prefix, range_end: end };
}

export function keyAfter(key: Uint8Array): Buffer {
  return Buffer.concat([key, ZERO_BYTE]);
}

/** Validates an optional integer argument. Returns 0 for undefined. */
export function parseIntegerArgument(given: number | undefined, name: string, least: number = 1): number {
  if (given === undefined || (Number.isSafeInteger(given) && given >= least)) return given ?? 0;
  throw invalidArgument(`${name} must be an integer from ${least} on, not ${String(given)}`);
}

/** Throws unless the argument is undefined or has this type. */
export function requireTypeIfDefined(given: unknown, type: "boolean" | "function", name: string): void {
  if (given !== undefined && typeof given !== type)
    throw invalidArgument(`${name} must be a ${type}, not ${typeof given}`);
}

export function leaseIdOf(lease: Lease | bigint | undefined): bigint {
  const id = typeof lease === "object" ? lease?.id : (lease ?? 0n);
  if (typeof id === "bigint" && BigInt.asIntN(64, id) === id) return id;
  throw invalidArgument("lease must be a Lease, or its id as a bigint");
}

/** Returns the built-in type, such as "Object", "Array", "Map" or "Promise". */
export function builtInTypeOf(given: unknown): string {
  return Object.prototype.toString.call(given).slice("[object ".length, -1);
}

/** Throws if the object has a property outside `names`, so that a misspelt `ttl` or `guard` is not silently ignored. */
export function rejectUnknownFields(given: object, ...names: readonly string[]): void {
  if (builtInTypeOf(given) !== "Object")
    throw invalidArgument(`expected an object with ${names.join(", ")}, not ${builtInTypeOf(given)}`);
  const unknown = Object.keys(given).find((name) => !names.includes(name));
  if (unknown !== undefined) throw invalidArgument(`${unknown} is unknown here: use ${names.join(", ")}`);
}

export function rejectUnknownOptions(options: object, ...names: readonly string[]): void {
  rejectUnknownFields(options, ...names, "timeoutMs", "signal");
}
