/** Decodes untrusted protobuf for display, with or without the names of its fields. */
import { formatSize } from "../../../base/config/amounts.ts";
import type { ByteString } from "../../../base/byte-string.ts";
import { editableText } from "../format.ts";
import type { ProtobufMessageSchema, KubernetesFieldType } from "./field-names.ts";

/**
 * A decoded field, with text or nested fields. Nested fields are decoded lazily, so fields that are never displayed
 * cost no work.
 */
export interface DisplayField {
  readonly name: string;
  readonly content: string | (() => readonly DisplayField[]);
}

/** A message with more than this many fields counts as malformed. */
const MAX_FIELDS = 100_000;

type WireValue = ByteString | bigint;

interface WireMessage {
  readonly fields: readonly (readonly [number: number, value: WireValue])[];
  /** False if the message is malformed. `fields` then holds the fields before the error. */
  readonly isWellFormed: boolean;
}

/** Splits a message into varint and length-delimited fields. Kubernetes' built-in kinds use no other wire types. */
export function parseWireMessage(bytes: ByteString): WireMessage {
  const fields: [number, WireValue][] = [];
  let at = 0;
  const varint = (): bigint | null => {
    for (let value = 0n, shift = 0n; at < bytes.length && shift < 70n; shift += 7n) {
      const byte = bytes.charCodeAt(at++);
      value |= BigInt(byte & 0x7f) << shift;
      if (byte < 0x80) return value;
    }
    return null;
  };
  while (at < bytes.length) {
    const [tag, value] = [Number(varint() ?? 0), varint()];
    if (tag < 8 || tag >= 2 ** 32 || value === null || fields.length === MAX_FIELDS)
      return { fields, isWellFormed: false };
    if (tag % 8 === 0) fields.push([tag >>> 3, BigInt.asIntN(64, value)]);
    else if (tag % 8 === 2) {
      fields.push([tag >>> 3, bytes.slice(at, at + Number(value))]);
      at += Number(value);
    } else return { fields, isWellFormed: false };
  }
  return { fields, isWellFormed: at === bytes.length };
}

/** Follows a path of field numbers through nested messages, and returns the last field's bytes, or "" if it is missing. */
export function bytesAtFieldPath(message: ByteString, ...path: readonly number[]): ByteString {
  return path.reduce((bytes, wanted) => {
    const value = parseWireMessage(bytes).fields.findLast(([number]) => number === wanted)?.[1];
    return typeof value === "string" ? value : "";
  }, message);
}

export function textOrSize(bytes: ByteString): string {
  return editableText(bytes) ?? `(${formatSize(bytes.length)} that are not text)`;
}

/**
 * Decodes a message for display. Kubernetes encodes unset fields as empty or zero, so empty fields are omitted. A zero
 * is shown only if its field is in `names`.
 */
export function protobufToDisplayFields(
  message: ByteString,
  names: ProtobufMessageSchema,
): readonly DisplayField[] {
  const { fields, isWellFormed } = parseWireMessage(message);
  const result: DisplayField[] = [];
  const maps = new Set<number>();
  for (const [number, value] of fields) {
    const known = names[number];
    const [name, shape] =
      typeof known === "string" ? [known, "text" as const] : (known ?? [`#${number}`, null]);
    if (value === "" || shape === "omitted" || maps.has(number)) continue;
    if (value === 0n && shape === null) continue;
    if (shape === "map" || shape === "quantities") {
      maps.add(number);
      const entries = fields.filter(([other]) => other === number);
      result.push({ name, content: () => entries.map(([, entry]) => decodeMapEntry(String(entry), shape)) });
    } else result.push({ name, content: formatFieldValue(value, shape) });
  }
  return isWellFormed ? result : [...result, { name: "(malformed)", content: "the rest cannot be read" }];
}

function decodeMapEntry(entry: ByteString, shape: KubernetesFieldType): DisplayField {
  const value = shape === "map" ? bytesAtFieldPath(entry, 2) : bytesAtFieldPath(entry, 2, 1);
  return { name: textOrSize(bytesAtFieldPath(entry, 1)), content: textOrSize(value) };
}

function formatFieldValue(value: WireValue, shape: KubernetesFieldType | null): DisplayField["content"] {
  if (typeof value === "bigint") return String(shape === "boolean" ? value !== 0n : value);
  if (shape === "time") {
    const seconds = parseWireMessage(value).fields.find(([number]) => number === 1)?.[1] ?? 0n;
    const time = new Date(Number(seconds) * 1000);
    return Number.isNaN(time.getTime()) ? "(not a time)" : time.toISOString().replace(".000", "");
  }
  if (typeof shape === "string") return textOrSize(value);
  // Without a schema, strings and nested messages look alike. Guess that the value is a message if it parses as one and
  // has an unprintable byte near its start, as nearly every message does.
  const isMessage =
    shape !== null || (/[^ -~\x80-\xff]/.test(value.slice(0, 64)) && parseWireMessage(value).isWellFormed);
  return isMessage ? () => protobufToDisplayFields(value, shape ?? {}) : textOrSize(value);
}
