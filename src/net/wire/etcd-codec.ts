/**
 * Encodes and decodes the messages of proto/etcd by the names of their fields, for calls off the hot path. The codecs of protobufjs
 * would replace invalid UTF-8, and could not limit the work for a request. Here strings are bytes, and the caller brings the cursor.
 */
import type protobuf from "protobufjs";
import { AssertionError } from "../../base/assert.ts";
import type { ByteString } from "../../base/byte-string.ts";
import { bytesTag, integerTag, type MessageCursor } from "../../base/protobuf/message-cursor.ts";
import { MessageWriter } from "../../base/protobuf/message-writer.ts";
import { etcdSchema } from "./etcd-schema.ts";

/** A Uint8Array can be an encoded message. */
type Value = number | bigint | boolean | ByteString | Uint8Array | Fields;

/** The fields of a message, in the order in which they are sent. */
export interface Fields {
  readonly [name: string]: Value | readonly Value[];
}

/**
 * Stands for a field that is absent, and chooses how it is read: a bigint is exact, and a number only below 2^53. A message is read
 * as its bytes; null tells an absent one from an empty one.
 */
type Absent = number | bigint | boolean | ByteString | null | readonly ByteString[];

type Read<A> = A extends number
  ? number
  : A extends bigint
    ? bigint
    : A extends boolean
      ? boolean
      : A extends readonly unknown[]
        ? readonly ByteString[]
        : ByteString | (A & null);

export type Decode<R> = (cursor: MessageCursor) => R;

const writer = new MessageWriter();
const types = new Map<string, protobuf.Type>();
const tags = new Map<string, ReadonlyMap<number, protobuf.Field>>();

/** `type` is the name of a message in proto/etcd. As in proto3, 0, false and "" are left out. */
export function encodeFields(type: string, fields: Fields): Buffer {
  writer.clear();
  write(typeOf(type), fields);
  return writer.toBuffer(0);
}

/** Returns a decoder for the fields that `absent` has. Of a field that occurs twice, the last one counts. */
export function fieldsIn<A extends Readonly<Record<string, Absent>>>(
  type: string,
  absent: A,
): Decode<{ readonly [K in keyof A]: Read<A[K]> }> {
  return (cursor) => {
    const byTag = fieldsByTag(type);
    const message: Record<string, unknown> = { ...absent };
    for (const name in message) if (fieldOf(typeOf(type), name).repeated) message[name] = [];
    for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
      const field = byTag.get(tag);
      if (field === undefined || !Object.hasOwn(absent, field.name)) cursor.skip(tag & 7);
      else if (field.repeated) (message[field.name] as ByteString[]).push(cursor.byteString());
      else message[field.name] = read(cursor, field, absent[field.name]);
    }
    return message as { [K in keyof A]: Read<A[K]> };
  };
}

/** Returns a decoder for one field. It reads no further than to the first occurrence. */
export function fieldIn<A extends Exclude<Absent, object>>(
  type: string,
  name: string,
  absent: A,
): Decode<Read<A>> {
  return (cursor) => {
    const field = fieldOf(typeOf(type), name);
    return (cursor.find(tagOf(field)) ? read(cursor, field, absent) : absent) as Read<A>;
  };
}

export function fieldNumber(type: string, name: string): number {
  return fieldOf(typeOf(type), name).id;
}

function read(cursor: MessageCursor, { type }: protobuf.Field, absent: Absent | undefined): unknown {
  if (typeof absent === "number") return cursor.integer();
  if (typeof absent === "boolean") return cursor.integer() !== 0;
  if (typeof absent !== "bigint") return cursor.byteString();
  return type === "uint64" ? BigInt.asUintN(64, cursor.bigInteger()) : cursor.bigInteger();
}

function write(type: protobuf.Type, fields: Fields): void {
  const names = Object.keys(fields);
  for (let place = names.length - 1; place >= 0; place--) {
    const field = fieldOf(type, names[place] as string);
    const content = fields[field.name];
    if (!Array.isArray(content)) writeValue(field, content as Value);
    else for (let at = content.length - 1; at >= 0; at--) writeValue(field, content[at]);
  }
}

function writeValue({ id, resolvedType }: protobuf.Field, value: Value): void {
  if (typeof value === "boolean") return writer.field(id, Number(value));
  if (typeof value !== "object" || value instanceof Uint8Array) return writer.field(id, value);
  const before = writer.byteLength;
  write(resolvedType as protobuf.Type, value);
  writer.beginField(id, before);
}

function typeOf(name: string): protobuf.Type {
  return types.getOrInsertComputed(name, () => etcdSchema().lookupType(name));
}

function fieldsByTag(type: string): ReadonlyMap<number, protobuf.Field> {
  return tags.getOrInsertComputed(
    type,
    () => new Map(typeOf(type).fieldsArray.map((field) => [tagOf(field), field])),
  );
}

function fieldOf(type: protobuf.Type, name: string): protobuf.Field {
  const field = type.fields[name];
  if (field === undefined) throw new AssertionError(`proto/etcd has no ${type.name}.${name}`);
  return field;
}

function tagOf({ id, type, resolvedType }: protobuf.Field): number {
  const isMessage = resolvedType !== null && "fields" in resolvedType;
  return isMessage || type === "string" || type === "bytes" ? bytesTag(id) : integerTag(id);
}
