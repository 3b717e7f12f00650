/** Schema-driven codecs for etcd's protobuf messages. Servers use them for all messages that have no hand-written codec. */
import type { Messages } from "../../../proto/index.ts";
import { requireDefined } from "../../base/assert.ts";
import type { ByteString } from "../../base/byte-string.ts";
import type { MessageCursor } from "../../base/protobuf/message-cursor.ts";
import { etcdSchema } from "./etcd-schema.ts";
import { resolveSchemaMethod } from "./schema.ts";
import { MessageCodec, type CodecOptions } from "./message-codec.ts";
import type { MessageToSend } from "./wire.ts";

/**
 * Strings are decoded as bytes, because they may be invalid UTF-8. `maxFieldsPerMessage` is unlimited, because the cursor from
 * `newRequestCursor` already limits the decoding work.
 */
const ETCD_CODEC_OPTIONS: CodecOptions = {
  representationByType: {
    int64: "bigint",
    uint64: "unsigned",
    uint32: "number",
    bool: "bool",
    enum: "number",
    string: "byteString",
    bytes: "byteString",
  },
  maxFieldsPerMessage: Infinity,
};

/**
 * The type of a generated protobuf message after decoding with `ETCD_CODEC_OPTIONS`: strings and bytes become
 * ByteString, and enums become numbers.
 */
export type DecodedProtobuf<Value> = Value extends Buffer
  ? ByteString
  : Value extends string
    ? string extends Value
      ? ByteString
      : number
    : { readonly [Field in keyof Value]: DecodedProtobuf<Value[Field]> };

type EtcdMessageNameWithoutPackage<Name> = Name extends `raft.${string}`
  ? never
  : Name extends `${string}.${infer Short}`
    ? Short
    : never;

/** The messages of proto/etcd, by their names without the package. */
export type EtcdMessages = {
  readonly [Name in keyof Messages as EtcdMessageNameWithoutPackage<Name>]: DecodedProtobuf<Messages[Name]>;
};

export type OutgoingEtcdMessage<Type extends keyof EtcdMessages> = MessageToSend<EtcdMessages[Type]>;

type Decode<R> = (cursor: MessageCursor) => R;

const codecs = new Map<string, MessageCodec>();

function codecOf<Type extends keyof EtcdMessages>(type: Type): MessageCodec<EtcdMessages[Type]> {
  return codecs.getOrInsertComputed(type, () =>
    MessageCodec.of(etcdSchema().lookupType(type), ETCD_CODEC_OPTIONS),
  ) as MessageCodec<EtcdMessages[Type]>;
}

export function encodeFields<Type extends keyof EtcdMessages>(
  type: Type,
  fields: OutgoingEtcdMessage<Type>,
): Buffer {
  return codecOf(type).encode(fields);
}

/** Returns a decoder for a whole message. */
export function messageDecoder<Type extends keyof EtcdMessages>(type: Type): Decode<EtcdMessages[Type]> {
  return (cursor) => codecOf(type).read(cursor);
}

/** Returns a decoder for the first occurrence of one field. */
export function fieldDecoder<Type extends keyof EtcdMessages, Name extends keyof EtcdMessages[Type]>(
  type: Type,
  name: Name,
): Decode<EtcdMessages[Type][Name]> {
  return (cursor) => codecOf(type).readFirstOccurrence(cursor, name);
}

/** Returns a decoder for the requests of a method. The schema is loaded when the first one arrives. */
export function requestDecoder(service: string, method: string): Decode<object> {
  const load = (): MessageCodec => {
    const type = resolveSchemaMethod(etcdSchema(), service, method).resolvedRequestType;
    return MessageCodec.of(requireDefined(type, `no RPC ${service}.${method}`), ETCD_CODEC_OPTIONS);
  };
  let codec: MessageCodec | undefined;
  return (cursor) => (codec ??= load()).read(cursor);
}
