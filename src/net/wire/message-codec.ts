/**
 * Encodes and decodes protobuf messages as plain objects with all their fields. protobufjs creates several objects for each
 * message and each 64-bit integer, which took a server 1.2 µs longer for a small call.
 *
 * An encoded field is a tag, which is the field number times 8 plus the wire type, and its value.
 */
import protobuf from "protobufjs";
import { assert } from "../../base/assert.ts";
import type { ByteChain } from "../../base/byte-chain.ts";
import { RaftKvError } from "../../base/errors.ts";
import { ChainWriter } from "../../base/protobuf/chain-writer.ts";
import { MessageCursor } from "../../base/protobuf/message-cursor.ts";
import { part } from "../../base/part.ts";
import { writePrefix } from "../grpc/message.ts";
import type { ListWriter } from "./wire.ts";

/** The wire types in use: integers, and everything that begins with its length. */
const INTEGER = 0;
const WITH_LENGTH = 2;

/**
 * Of one message; each element of a repeated field counts. Valid messages have at most 5,000. A million empty entries in an
 * AppendEntries took 0.7 s and 370 MB, and 8 million fit into a message.
 */
const MAX_FIELDS = 10_000;
const TOO_MANY_FIELDS = `a message has more than ${MAX_FIELDS} fields`;

/** The option of a field of type bytes that is received as a MessageCursor, which spares a copy. */
export const AS_CURSOR = "asCursor";

type Message = Record<string, unknown>;

type Kind = "int64" | "bool" | "enum" | "string" | "bytes" | "cursor" | "message";

/** What a received message has in place of an absent field. */
const ABSENT: Readonly<Record<Kind, unknown>> = {
  int64: 0,
  bool: false,
  enum: 0,
  string: "",
  bytes: Buffer.alloc(0),
  cursor: null,
  message: null,
};

interface Field {
  readonly name: string;
  readonly tag: number;
  readonly kind: Kind;
  readonly isRepeated: boolean;
  /** What a received message has if the field is absent. undefined: the message lacks the field, too. */
  readonly absent: unknown;
  /** Of an enum. */
  readonly names: Readonly<Record<number, string>>;
  readonly numbers: Readonly<Record<string, number>>;
  /** Of a message. */
  readonly message: MessageCodec | null;
}

/** Used for every message: encoding one never calls anything that encodes another one. */
const writer = new ChainWriter();

export class MessageCodec {
  /** In the order in which they are written: the highest number first. */
  readonly #fields: readonly Field[];
  readonly #byNumber: readonly (Field | undefined)[];
  readonly #absent: Readonly<Message>;

  constructor(type: protobuf.Type) {
    this.#fields = type.fieldsArray.map(fieldOf).toSorted((a, b) => b.tag - a.tag);
    const byNumber: Field[] = [];
    for (const field of this.#fields) byNumber[field.tag >>> 3] = field;
    this.#byNumber = byNumber;
    this.#absent = Object.fromEntries(
      this.#fields.filter(({ absent }) => absent !== undefined).map(({ name, absent }) => [name, absent]),
    );
  }

  /** The message begins after `freeBytes` that the caller must fill. */
  encode(message: object, freeBytes = 0): Buffer {
    writer.clear();
    this.#write(message as Message);
    return writer.toBuffer(freeBytes);
  }

  /** Returns the message with its prefix (grpc/message.ts). Long values of type bytes are not copied, and must stay as they are. */
  frameShared(message: object): Buffer | ByteChain {
    writer.clear();
    this.#write(message as Message);
    writePrefix(writer);
    return writer.toChain();
  }

  /** Long values of type bytes are views of `bytes`. Throws if `bytes` is not a valid message. */
  decode(bytes: Buffer): object {
    return this.#read(new MessageCursor(bytes, 0, bytes.length));
  }

  #write(message: Message): void {
    for (const field of this.#fields) {
      const value = message[field.name];
      if (value === undefined || value === field.absent) continue;
      if (!field.isRepeated) this.#writeField(field, value);
      else if (typeof value === "function") (value as ListWriter)(writer, field.tag >>> 3);
      else for (const element of (value as unknown[]).toReversed()) this.#writeField(field, element);
    }
  }

  #writeField(field: Field, value: unknown): void {
    const before = writer.byteLength;
    switch (field.kind) {
      case "int64":
        writer.integer(value as number);
        break;
      case "bool":
        writer.integer(value === true ? 1 : 0);
        break;
      case "enum":
        writer.integer(field.numbers[value as string] ?? Number(value));
        break;
      case "string":
        writer.text(value as string);
        break;
      case "bytes":
      case "cursor":
        if (typeof value === "string") writer.byteString(value);
        else writer.bytes(value as Uint8Array);
        break;
      case "message":
        if (field.message !== null) field.message.#write(value as Message);
    }
    if ((field.tag & 7) === WITH_LENGTH) writer.integer(writer.byteLength - before);
    writer.integer(field.tag);
  }

  #read(cursor: MessageCursor): Message {
    const message: Message = { ...this.#absent };
    for (let fields = 0; cursor.at < cursor.end; fields++) {
      if (fields === MAX_FIELDS) throw new RaftKvError("invalidArgument", TOO_MANY_FIELDS);
      const tag = cursor.integer();
      const field = this.#byNumber[tag >>> 3];
      if (field?.tag !== tag) cursor.skip(tag & 7);
      else if (!field.isRepeated) message[field.name] = this.#readField(field, cursor);
      else if (message[field.name] === field.absent) message[field.name] = [this.#readField(field, cursor)];
      else (message[field.name] as unknown[]).push(this.#readField(field, cursor));
    }
    return message;
  }

  #readField(field: Field, cursor: MessageCursor): unknown {
    const value = cursor.integer();
    switch (field.kind) {
      case "int64":
        return value;
      case "bool":
        return value !== 0;
      case "enum":
        return field.names[value] ?? value;
      default:
    }
    const start = cursor.at;
    cursor.advance(value);
    if (field.kind === "string") return cursor.bytes.toString("utf8", start, cursor.at);
    if (field.kind === "bytes") return part(cursor.bytes, start, cursor.at);
    if (field.kind === "cursor") return new MessageCursor(cursor.bytes, start, cursor.at);
    return field.message === null
      ? null
      : field.message.#read(new MessageCursor(cursor.bytes, start, cursor.at));
  }
}

function fieldOf(field: protobuf.Field): Field {
  const type = field.resolve().resolvedType;
  const values = type instanceof protobuf.Enum ? type : null;
  const message = type instanceof protobuf.Type ? new MessageCodec(type) : null;
  let kind = field.type as Kind;
  if (values !== null) kind = "enum";
  if (message !== null) kind = "message";
  if (field.getOption(AS_CURSOR) === true) kind = "cursor";
  const hasLength = kind === "string" || kind === "bytes" || kind === "cursor" || kind === "message";
  assert(kind in ABSENT && (hasLength || !field.repeated), `${field.fullName} has an unsupported type`);
  const names = values?.valuesById ?? {};
  let absent = kind === "enum" ? names[0] : ABSENT[kind];
  if (field.repeated) absent = NONE;
  // "optional" in proto3.
  else if (field.partOf !== null) absent = undefined;
  return {
    name: field.name,
    tag: 8 * field.id + (hasLength ? WITH_LENGTH : INTEGER),
    kind,
    isRepeated: field.repeated,
    absent,
    names,
    numbers: values?.values ?? {},
    message,
  };
}

const NONE: readonly unknown[] = [];
