/**
 * Converts any protobuf message to and from a plain object. The codecs of protobufjs are not used, because they replace
 * invalid UTF-8, cannot limit the decoding work, and allocate an object for each 64-bit integer.
 *
 * An encoded field consists of a tag and a value. The tag is the field number times 8, plus the wire type.
 */
import protobuf from "protobufjs";
import { assert, requireDefined } from "../../base/assert.ts";
import type { ByteChain } from "../../base/byte-chain.ts";
import { ZeroCopyMessageWriter } from "../../base/protobuf/chain-writer.ts";
import { MessageCursor } from "../../base/protobuf/message-cursor.ts";
import { writeLengthPrefix } from "../grpc/message.ts";
import type { RepeatedFieldWriter, MessageToSend } from "./wire.ts";
import { invalidArgumentError } from "../../base/received.ts";

/** The two protobuf wire types that the schemas use. */
const VARINT_WIRE_TYPE = 0;
const LENGTH_DELIMITED = 2;

/** The name of a schema option for bytes fields. A field with this option is decoded as a MessageCursor, which avoids a copy. */
export const DECODE_AS_CURSOR_FIELD_OPTION = "asCursor";

type Message = Record<string, unknown>;

/**
 * How a decoded field is represented in TypeScript. "unsigned" is a non-negative bigint, and "decimal" is an integer as
 * a string of digits.
 */
type FieldRepresentation = IntegerKind | "string" | "byteString" | "bytes" | "cursor" | "message";

const INTEGER_KINDS = ["number", "bigint", "unsigned", "decimal", "bool", "enum"] as const;
type IntegerKind = (typeof INTEGER_KINDS)[number];

export interface CodecOptions {
  /** How each scalar protobuf type, and "enum", is represented in a decoded message. */
  readonly representationByType: Readonly<Record<string, FieldRepresentation>>;
  /** The maximum number of fields that the decoder accepts in a message. Each element of a repeated field counts. */
  readonly maxFieldsPerMessage: number;
}

/**
 * The codec options for raft.proto. `maxFieldsPerMessage` is twice the 5,000 fields that a valid message can have. Without the
 * limit, an AppendEntries could hold 8 million empty entries, and decoding each million would take 0.7 s and 370 MB.
 */
const RAFT_PROTO_CODEC_OPTIONS: CodecOptions = {
  representationByType: { int64: "number", bool: "bool", enum: "enum", string: "string", bytes: "bytes" },
  maxFieldsPerMessage: 10_000,
};

/** What a received message has in place of an absent field. */
const DEFAULT_VALUES: Readonly<Record<FieldRepresentation, unknown>> = {
  number: 0,
  bigint: 0n,
  unsigned: 0n,
  decimal: "0",
  bool: false,
  enum: 0,
  string: "",
  byteString: "",
  bytes: Buffer.alloc(0),
  cursor: null,
  message: null,
};

interface Field {
  readonly name: string;
  readonly tag: number;
  readonly kind: FieldRepresentation;
  readonly isRepeated: boolean;
  /** The decoded value of an absent field. If undefined, the property is omitted. */
  readonly defaultValue: unknown;
  /** For an enum field, the name of each numeric value. `enumNumbers` is the reverse mapping. */
  readonly enumNames: Readonly<Record<number, string>>;
  readonly enumNumbers: Readonly<Record<string, number>>;
  /** The codec of a nested message. */
  readonly nestedCodec: MessageCodec | null;
}

/** One writer is shared by all messages, which is safe because encoding is never re-entered. */
const writer = new ZeroCopyMessageWriter();

const codecs = new Map<CodecOptions, Map<protobuf.Type, MessageCodec>>();

export class MessageCodec<M extends object = object> {
  /** The fields in descending order of their numbers, because messages are written back to front. */
  readonly #fields: readonly Field[];
  readonly #fieldsByNumber: readonly (Field | undefined)[];
  readonly #defaults: Readonly<Message>;
  readonly #maxFieldsPerMessage: number;

  /** Returns the codec for the protobuf message `type`. `M` is the TypeScript type generated for that message. */
  static of<M extends object = object>(
    type: protobuf.Type,
    options: CodecOptions = RAFT_PROTO_CODEC_OPTIONS,
  ): MessageCodec<M> {
    return (codecs.get(options)?.get(type) ?? new MessageCodec(type, options)) as MessageCodec<M>;
  }

  private constructor(type: protobuf.Type, options: CodecOptions) {
    // Cache this codec before building those of its fields, so that a recursive message such as TxnRequest does not
    // recurse forever.
    codecs.set(options, (codecs.get(options) ?? new Map()).set(type, this));
    this.#maxFieldsPerMessage = options.maxFieldsPerMessage;
    this.#fields = type.fieldsArray
      .map((field) => buildFieldDescriptor(field, options))
      .toSorted((a, b) => b.tag - a.tag);
    const byNumber: Field[] = [];
    for (const field of this.#fields) byNumber[field.tag >>> 3] = field;
    this.#fieldsByNumber = byNumber;
    this.#defaults = Object.fromEntries(
      this.#fields
        .filter(({ defaultValue }) => defaultValue !== undefined)
        .map(({ name, defaultValue }) => [name, defaultValue]),
    );
  }

  /** Encodes a message, leaving `freeBytes` in front of it for the caller to fill. */
  encode(message: MessageToSend<M>, freeBytes = 0): Buffer {
    this.#writeTopLevelMessage(message);
    return writer.toBuffer(freeBytes);
  }

  /**
   * Encodes a message, preceded by gRPC's length prefix. Large bytes fields are referenced instead of copied, so the
   * caller must not modify them.
   */
  encodeLengthPrefixedZeroCopy(message: MessageToSend<M>): Buffer | ByteChain {
    this.#writeTopLevelMessage(message);
    writeLengthPrefix(writer);
    return writer.finishWithoutCopyingLongFields();
  }

  /** Decodes a message, or throws if it is malformed. Large binary fields are not copied: they share memory with the input. */
  decode(bytes: Buffer): M {
    return this.read(new MessageCursor(bytes, 0, bytes.length));
  }

  /**
   * Decodes the message at `cursor`. A cursor from `newRequestCursor` throws if the message has too many fields. If a
   * field that is not repeated occurs twice, the last value counts.
   */
  read(cursor: MessageCursor): M {
    const message: Message = { ...this.#defaults };
    for (let fields = 0; cursor.offset < cursor.end; fields++) {
      if (fields === this.#maxFieldsPerMessage)
        throw invalidArgumentError(`a message has more than ${fields} fields`);
      const tag = cursor.readInteger();
      const field = this.#fieldsByNumber[tag >>> 3];
      if (field?.tag !== tag) cursor.skip(tag & 7);
      else if (!field.isRepeated) message[field.name] = readValue(field, cursor);
      else if (message[field.name] === field.defaultValue) message[field.name] = [readValue(field, cursor)];
      else (message[field.name] as unknown[]).push(readValue(field, cursor));
    }
    return message as M;
  }

  /** Decodes the first occurrence of a field that is not repeated, and reads no further. */
  readFirstOccurrence<Name extends keyof M>(cursor: MessageCursor, name: Name): M[Name] {
    const field = this.#fieldByName(name);
    assert(!field.isRepeated, "a repeated field needs the whole message");
    return (cursor.seekToTag(field.tag) ? readValue(field, cursor) : field.defaultValue) as M[Name];
  }

  #fieldByName(name: PropertyKey): Field {
    return requireDefined(
      this.#fields.find((field) => field.name === name),
      "the generated types are stale",
    );
  }

  #writeTopLevelMessage(message: MessageToSend<M>): void {
    writer.clear();
    this.#write(message as Message);
  }

  #write(message: Message): void {
    for (const field of this.#fields) {
      const value = message[field.name];
      if (value === undefined || value === field.defaultValue) continue;
      if (!field.isRepeated) this.#writeField(field, value);
      else if (typeof value === "function") (value as RepeatedFieldWriter)(writer, field.tag >>> 3);
      else for (const element of (value as unknown[]).toReversed()) this.#writeField(field, element);
    }
  }

  #writeField(field: Field, value: unknown): void {
    const before = writer.byteLength;
    switch (field.kind) {
      case "number":
        writer.writeInteger(value as number);
        break;
      case "bigint":
      case "unsigned":
      case "decimal":
        if (value === 0 && field.defaultValue !== undefined) return;
        if (typeof value === "number") writer.writeInteger(value);
        else writer.writeBigInt(BigInt(value as bigint | string));
        break;
      case "bool":
        writer.writeInteger(value === true ? 1 : 0);
        break;
      case "enum":
        writer.writeInteger(field.enumNumbers[value as string] ?? Number(value));
        break;
      case "string":
        writer.writeText(value as string);
        break;
      case "byteString":
      case "bytes":
      case "cursor":
        if (typeof value === "string") writer.writeByteString(value);
        else writer.writeBytes(value as Uint8Array);
        break;
      case "message":
        if (field.nestedCodec !== null) field.nestedCodec.#write(value as Message);
    }
    if ((field.tag & 7) === LENGTH_DELIMITED) writer.writeInteger(writer.byteLength - before);
    writer.writeInteger(field.tag);
  }
}

function readValue(field: Field, cursor: MessageCursor): unknown {
  switch (field.kind) {
    case "number":
      return cursor.readInteger();
    case "bool":
      return cursor.readInteger() !== 0;
    case "bytes":
      return cursor.readBytes();
    case "cursor":
      return cursor.readMessage();
    case "enum": {
      const value = cursor.readInteger();
      return field.enumNames[value] ?? value;
    }
    case "string": {
      const length = cursor.readInteger();
      cursor.advance(length);
      return cursor.bytes.toString("utf8", cursor.offset - length, cursor.offset);
    }
    case "message":
      return field.nestedCodec?.read(cursor.readMessage());
    case "byteString":
      return cursor.readByteString();
    case "bigint":
      return cursor.readBigInt();
    case "unsigned":
      return BigInt.asUintN(64, cursor.readBigInt());
    case "decimal":
      return String(cursor.readNumberOrBigInt());
  }
}

function buildFieldDescriptor(field: protobuf.Field, options: CodecOptions): Field {
  const type = field.resolve().resolvedType;
  const values = type instanceof protobuf.Enum ? type : null;
  const message = type instanceof protobuf.Type ? MessageCodec.of(type, options) : null;
  let kind = options.representationByType[values === null ? field.type : "enum"];
  if (message !== null) kind = "message";
  if (field.getOption(DECODE_AS_CURSOR_FIELD_OPTION) === true) kind = "cursor";
  assert(kind !== undefined, `${field.fullName} has an unsupported type`);
  const hasLength = !INTEGER_KINDS.includes(kind as IntegerKind);
  // This codec does not support packed repeated fields. A watch request's `filters` is packed, but is let through here
  // because servers decode it without this codec.
  assert(hasLength || !field.repeated || field.name === "filters", `${field.fullName} is a packed list`);
  const names = values?.valuesById ?? {};
  let absent = kind === "enum" ? names[0] : DEFAULT_VALUES[kind];
  if (field.repeated) absent = EMPTY_LIST;
  // The field is optional, or part of a oneof.
  else if (field.partOf !== null) absent = undefined;
  return {
    name: field.name,
    tag: 8 * field.id + (hasLength ? LENGTH_DELIMITED : VARINT_WIRE_TYPE),
    kind,
    isRepeated: field.repeated,
    defaultValue: absent,
    enumNames: names,
    enumNumbers: values?.values ?? {},
    nestedCodec: message,
  };
}

const EMPTY_LIST: readonly unknown[] = [];
