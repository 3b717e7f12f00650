/** The codec of `Client.json`. */
import { isDeepStrictEqual } from "node:util";
import { describeError } from "../../../base/errors.ts";
import { KvError } from "../../core/errors.ts";
import { builtInTypeOf } from "../arguments.ts";
import type { Schema } from "../types.ts";
import { TEXT_CODEC, isDeletion, type Codec } from "../values.ts";
import { JsonMerge, recordOrigins, type OriginsByIdentity } from "./merge.ts";
import type { Origin } from "./origin.ts";
import { JSON_TOKEN_PATTERN, parseJsonTree } from "./tree.ts";

type Parse<Output> = (json: string) => Promise<Output>;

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
    decode: async (bytes) => parse(await TEXT_CODEC.decode(bytes)),
    encode: (value) => stringify(value, parse).then((json) => Buffer.from(json), refuseToWrite),
    beginChange(stored, seen) {
      const merge = prepareMerge(
        stored.map((bytes) => bytes?.toString()),
        seen,
        parse,
      );
      return async (changed) => {
        const merged = await merge(changed).catch(refuseToWrite);
        return merged.map((json, at) => (isDeletion(changed[at]) ? null : Buffer.from(json)));
      };
    },
  };
}

function refuseToWrite(cause: unknown): never {
  throw new KvError("invalidValue", `the value is not written: ${describeError(cause)}`, { cause });
}

async function stringify(value: unknown, parse: Parse<unknown>): Promise<string> {
  const json = JSON.stringify(value, rejectLossyJson);
  // Validate the value as readers will see it, after a round trip through JSON. A Date, for example, becomes a string.
  await parse(json);
  return json;
}

/**
 * Returns the function that converts changed values to JSON, and keeps the parts of `stored` that were not changed. A
 * deletion is merged as null, which the schema does not get to see.
 */
function prepareMerge(
  stored: readonly (string | undefined)[],
  seen: readonly unknown[],
  parse: Parse<unknown>,
): (changed: readonly unknown[]) => Promise<readonly string[]> {
  const stringifyAll = (changed: readonly unknown[]): Promise<string[]> =>
    Promise.all(Array.from(changed, (value) => (isDeletion(value) ? "null" : stringify(value, parse))));
  const seenJson = seen.map(describeOutput);
  if (stored.every((json, at) => json === undefined || json === seenJson[at])) return stringifyAll;
  const origins: OriginsByIdentity = new Map();
  const roots = stored.map((json, at): Origin | undefined => {
    if (json === undefined) return undefined;
    const root = { stored: parseJsonTree(json), seen: parseJsonTree(seenJson[at] ?? "null") };
    recordOrigins(origins, seen[at], root);
    return root;
  });
  return async (changed) => {
    const wanted = await stringifyAll(changed);
    const written = wanted.map((json, at) => ({ value: changed[at], node: parseJsonTree(json) }));
    // A default that differs at each read, such as a random id, must be stored.
    for (const writesDefaults of [false, true]) {
      const merged = new JsonMerge(origins, writesDefaults).run(roots, written);
      const checks = wanted.map(
        (json, at) => isDeletion(changed[at]) || readsTheSame(merged[at] ?? json, json, parse),
      );
      // An unchanged value keeps its white space, so that the update need not write it.
      if ((await Promise.all(checks)).every(Boolean))
        return merged.map((json, at) => (json === roots[at]?.stored.text ? (stored[at] ?? json) : json));
    }
    throw new Error(
      "the fields that the function cannot see would change how the schema reads the new value: use `put` to replace them",
    );
  };
}

/** Returns whether readers with the schema get the same from the merged JSON as from the function's own result. */
async function readsTheSame(merged: string, wanted: string, parse: Parse<unknown>): Promise<boolean> {
  if (merged === wanted) return true;
  const read = async (json: string): Promise<unknown> => JSON.parse(describeOutput(await parse(json)));
  return Promise.all([read(merged), read(wanted)]).then(
    ([a, b]) => isDeepStrictEqual(a, b),
    () => false,
  );
}

/** Converts the output of a schema to JSON, also if it has values that cannot be stored. */
function describeOutput(output: unknown): string {
  const json: string | undefined = JSON.stringify(output, (_, value: unknown) => {
    if (typeof value === "bigint") return String(value);
    if (value instanceof Map) return Object.fromEntries(value);
    return value instanceof Set ? [...value] : value;
  });
  return json ?? "null";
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
  for (const [token] of json.matchAll(JSON_TOKEN_PATTERN))
    if (/^-?[1-9]\d*$/.test(token) && String(Number(token)) !== token)
      throw new Error(`a number cannot hold the integer ${token}`);
}
