/**
 * Converts JSON requests to protobuf (https://protobuf.dev/programming-guides/json/). As in etcd, unknown fields are
 * ignored. An unknown enum name is refused: ignoring it would, for example, make a transaction compare the wrong thing.
 *
 * protobufjs's `fromObject` is not used, because it accepts malformed values: it converts "zz" to 0, and "false" to
 * true.
 */
import { isUtf8 } from "node:buffer";
import protobuf from "protobufjs";
import { requireDefined } from "../../base/assert.ts";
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

const fieldsByTypeAndName = new Map<protobuf.Type, Map<string, protobuf.Field>>();

const writer = new MessageWriter();

/**
 * Converts each JSON object in an HTTP body to a protobuf message. An empty body becomes one empty message. Throws
 * RaftKvError "invalidArgument".
 */
export function jsonToProtobuf(
  type: protobuf.Type,
  body: Buffer,
  refusesUnknownFields: boolean = false,
): readonly Buffer[] {
  if (!isUtf8(body)) throw invalidArgumentError("the request is not valid UTF-8");
  const values = parseJsonSequence(body.toString());
  if (values.length === 0) return [Buffer.alloc(0)];
  return values.map((json) => {
    if (refusesUnknownFields) requireKnownFields(type, json);
    writer.clear();
    writeJsonObjectAsProtobuf(type, json, "");
    return writer.toBuffer(0);
  });
}

/** Checks the top-level fields of a request. A put must state its value, so that a mistake does not empty the key. */
function requireKnownFields(type: protobuf.Type, json: Json): void {
  if (json.kind !== "object") return;
  for (const [name] of json.members)
    if (findFieldByName(type, name) === undefined)
      throw invalidArgumentError(
        `${JSON.stringify(name.slice(0, MAX_SHOWN_NAME_LENGTH))} is not a field of ${type.name}: see raft.proto`,
      );
  const hasValue = json.members.some(([name, value]) => name === "value" && value.kind !== "null");
  if (!hasValue && findFieldByName(type, "value") !== undefined)
    throw invalidArgumentError('"value" is missing');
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
    if (field === undefined) continue;
    const fieldPath = path === "" ? name : `${path}.${name}`;
    if (seen.has(field)) throw invalidArgumentError(`${fieldPath} is given twice`);
    seen.add(field);
    if (value.kind === "null") continue;
    if (field.partOf !== null) {
      const other = chosen.get(field.partOf);
      if (other !== undefined)
        throw invalidArgumentError(`${fieldPath} cannot be given together with ${other}`);
      chosen.set(field.partOf, name);
    }
    if (field.repeated) writeRepeatedField(field, value, fieldPath);
    else writeValue(field, value, fieldPath);
  }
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
