/**
 * Converts JSON requests to protobuf (https://protobuf.dev/programming-guides/json/). An unknown field is ignored
 * in etcd's messages, as etcd does, and refused in those of raft.proto.
 *
 * An unknown enum name is refused: ignoring it would, for example, make a transaction compare the wrong thing.
 *
 * protobufjs's `fromObject` is not used, because it accepts malformed values: it converts "zz" to 0, and "false" to
 * true.
 */
import { isUtf8 } from "node:buffer";
import protobuf from "protobufjs";
import { requireDefined } from "../../base/assert.ts";
import type { RaftKvError } from "../../base/errors.ts";
import { integerTag } from "../../base/protobuf/message-cursor.ts";
import { MessageWriter } from "../../base/protobuf/message-writer.ts";
import { invalidArgumentError } from "../../base/received.ts";
import { parseJsonSequence, type Json } from "./json-text.ts";

/** The value range of each integer type used in proto/. */
const INTEGER_TYPE_RANGES: Readonly<Record<string, readonly [min: bigint, max: bigint]>> = {
  int32: [-(2n ** 31n), 2n ** 31n - 1n],
  uint32: [0n, 2n ** 32n - 1n],
  int64: [-(2n ** 63n), 2n ** 63n - 1n],
  uint64: [0n, 2n ** 64n - 1n],
};

/** The number of decimal digits in 2^64. */
const MAX_UINT64_DIGITS = 20;
/** The most characters in a number, to bound the parsing work. It leaves room for spellings such as "1.000e3". */
const MAX_NUMBER_LENGTH = 100;
const NUMBER_PATTERN = /^(-?(?:0|[1-9]\d*))(?:\.(\d+))?(?:[eE]([+-]?\d+))?$/;

const MAX_SHOWN_NAME_LENGTH = 100;

const EMPTY_OBJECT: Json = { kind: "object", members: [] };

/** The default of these fields would let a mistake empty a key, or start or stop server 0. */
const REQUIRED_FIELDS: ReadonlySet<string> = new Set([
  ".raft.JsonPut.value",
  ".raft.IntegerArg.arg",
  ".raft.StopServerArgs.id",
]);

/** A script sends null for a variable that it has failed to set. That must not make a write unconditional. */
const FIELDS_THAT_REFUSE_NULL: ReadonlySet<string> = new Set([
  ...REQUIRED_FIELDS,
  ".raft.JsonPut.ifRevision",
  ".raft.JsonDelete.ifRevision",
]);

const requiredFieldsByType = new Map<protobuf.Type, readonly protobuf.Field[]>();
const fieldsByTypeAndName = new Map<protobuf.Type, Map<string, protobuf.Field>>();

const writer = new MessageWriter();

/**
 * Converts each JSON object in an HTTP body to a protobuf message. An empty body becomes one empty message. Throws
 * RaftKvError "invalidArgument".
 */
export function jsonToProtobuf(type: protobuf.Type, body: Buffer): readonly Buffer[] {
  if (!isUtf8(body)) throw invalidArgumentError("the request is not valid UTF-8");
  const values = parseJsonSequence(body.toString());
  return (values.length === 0 ? [EMPTY_OBJECT] : values).map((json) => {
    writer.clear();
    writeJsonObjectAsProtobuf(type, json, "");
    return writer.toBuffer(0);
  });
}

/** Returns whether a message is one of RaftKV's own API. */
function isNativeMessage(type: protobuf.Type): boolean {
  return type.fullName.startsWith(".raft.");
}

function unknownFieldError(type: protobuf.Type, path: string): RaftKvError {
  const known = type.fieldsArray.map(({ name }) => name).join(", ") || "none";
  const shown = JSON.stringify(path.slice(0, MAX_SHOWN_NAME_LENGTH));
  return invalidArgumentError(`${shown} is not a field of this call. Its fields are: ${known}`);
}

/**
 * Encodes one message. `path` is the message's location in the request, such as "success[0].request_put". Errors report
 * that path but never the value, which may be a password.
 */
function writeJsonObjectAsProtobuf(type: protobuf.Type, json: Json, path: string): void {
  if (json.kind !== "object") throw invalidArgumentError(`${path || "the request"} must be an object`);
  const seen = new Set<protobuf.Field>();
  const chosen = new Map<protobuf.OneOf, string>();
  for (const [name, value] of json.members.toReversed()) {
    const field = findFieldByName(type, name);
    const fieldPath = path === "" ? name : `${path}.${name}`;
    if (field === undefined) {
      if (isNativeMessage(type)) throw unknownFieldError(type, fieldPath);
      continue;
    }
    if (seen.has(field)) throw invalidArgumentError(`${fieldPath} is given twice`);
    seen.add(field);
    if (value.kind === "null") {
      if (FIELDS_THAT_REFUSE_NULL.has(field.fullName))
        throw invalidArgumentError(`${fieldPath} must not be null`);
      continue;
    }
    if (field.partOf !== null) {
      const other = chosen.get(field.partOf);
      if (other !== undefined)
        throw invalidArgumentError(`${fieldPath} cannot be given together with ${other}`);
      chosen.set(field.partOf, name);
    }
    if (field.repeated) writeRepeatedField(field, value, fieldPath);
    else writeValue(field, value, fieldPath);
  }
  const missing = requiredFieldsOf(type).find((field) => !seen.has(field));
  if (missing !== undefined) throw invalidArgumentError(`"${missing.name}" is missing`);
}

function requiredFieldsOf(type: protobuf.Type): readonly protobuf.Field[] {
  return requiredFieldsByType.getOrInsertComputed(type, () =>
    type.fieldsArray.filter(({ fullName }) => REQUIRED_FIELDS.has(fullName)),
  );
}

/** Accepts both names of each field: "range_end" and "rangeEnd". */
function findFieldByName(type: protobuf.Type, name: string): protobuf.Field | undefined {
  let fields = fieldsByTypeAndName.get(type);
  if (fields === undefined) {
    fields = new Map();
    for (const field of type.fieldsArray)
      fields.set(field.name, field.resolve()).set(protobuf.util.camelCase(field.name), field);
    fieldsByTypeAndName.set(type, fields);
  }
  return fields.get(name);
}

function writeRepeatedField(field: protobuf.Field, json: Json, path: string): void {
  if (json.kind !== "array") throw invalidArgumentError(`${path} must be an array`);
  for (const [at, item] of [...json.items.entries()].toReversed()) writeValue(field, item, `${path}[${at}]`);
}

function writeValue(field: protobuf.Field, json: Json, path: string): void {
  const { id, type, resolvedType } = field;
  if (resolvedType instanceof protobuf.Type)
    return writer.writeMessageField(id, () => writeJsonObjectAsProtobuf(resolvedType, json, path));
  if (json.kind === "object" || json.kind === "array")
    throw invalidArgumentError(`${path} must be a single value`);
  if (resolvedType instanceof protobuf.Enum) {
    if (json.kind === "number") return writeInteger(field, parseIntegerField("int32", json, path));
    const { values } = resolvedType;
    const name = json.kind === "string" ? json.text.toUpperCase() : null;
    const value = Object.entries(values).find(([each]) => each.toUpperCase() === name)?.[1];
    if (value === undefined)
      throw invalidArgumentError(`${path} must be one of ${Object.keys(values).join(", ")}`);
    return writeInteger(field, BigInt(value));
  }
  switch (type) {
    case "bytes":
      return writer.writeField(id, parseBase64(json, path));
    case "string":
      if (json.kind !== "string") throw invalidArgumentError(`${path} must be a string`);
      return writer.writeField(id, Buffer.from(json.text));
    case "bool":
      if (json.kind !== "true" && json.kind !== "false")
        throw invalidArgumentError(`${path} must be true or false, without quotes`);
      return writeInteger(field, BigInt(json.kind === "true"));
    default:
      return writeInteger(field, parseIntegerField(type, json, path));
  }
}

function writeInteger({ id, repeated, partOf }: protobuf.Field, value: bigint): void {
  // Omit a zero unless its presence matters: in a list, a oneof or an optional field (which is a synthetic oneof).
  if (value === 0n && !repeated && partOf === null) return;
  writer.writeBigInt(value);
  writer.writeInteger(integerTag(id));
}

/**
 * Decodes base64. Line breaks are accepted, because the `base64` command writes them. Spaces are rejected: they are
 * probably a "+" corrupted by URL decoding.
 */
function parseBase64(json: Json, path: string): Uint8Array {
  const problem = `${path} must be base64`;
  if (json.kind !== "string") throw invalidArgumentError(problem);
  const has = (character: string): boolean => json.text.includes(character);
  if ([" ", "\t", "\f"].some(has)) throw invalidArgumentError(problem);
  try {
    return Uint8Array.fromBase64(json.text, { alphabet: ["-", "_"].some(has) ? "base64url" : "base64" });
  } catch {
    throw invalidArgumentError(problem);
  }
}

function parseIntegerField(type: string, json: Json, path: string): bigint {
  const [min, max] = requireDefined(
    INTEGER_TYPE_RANGES[type],
    `JSON for the type ${type} is not implemented`,
  );
  const value = "text" in json ? parseExactInteger(json.text) : null;
  if (value === null || value < min || value > max)
    throw invalidArgumentError(`${path} must be a whole number from ${min} to ${max}`);
  return value;
}

/**
 * Parses "150", "150.0" or "1.5e2" without rounding. Returns null if the text is not an integer, or is far too large
 * for 64 bits.
 */
function parseExactInteger(text: string): bigint | null {
  const parts = text.length > MAX_NUMBER_LENGTH ? null : NUMBER_PATTERN.exec(text);
  if (parts === null) return null;
  const [, whole = "", fraction = "", exponent = "0"] = parts;
  const digits = BigInt(whole + fraction);
  const shift = Number(exponent) - fraction.length;
  if (digits === 0n || shift === 0) return digits;
  if (shift > MAX_UINT64_DIGITS || -shift > text.length) return null;
  const scale = 10n ** BigInt(Math.abs(shift));
  if (shift > 0) return digits * scale;
  return digits % scale === 0n ? digits / scale : null;
}
