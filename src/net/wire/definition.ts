import type protobuf from "protobufjs";
import type { ByteChain } from "../../base/byte-chain.ts";
import { fillLengthPrefix, LENGTH_PREFIX_BYTES } from "../grpc/message.ts";
import { RAFT_SCHEMA } from "../../../proto/schemas.ts";
import { schemaFromJson } from "./schema.ts";
import { MAX_PUT_MANY_WRITES } from "./arguments.ts";
import { truncateEncodedWrites } from "../../engine/kv/commands/write-codec.ts";
import { DECODE_AS_CURSOR_FIELD_OPTION, MessageCodec } from "./message-codec.ts";
import { BYTES_FIELDS, CURSOR_FIELD } from "../../../proto/field-types.ts";
import type { ServedRpc } from "./rpc.ts";
import type { ServiceRpcs } from "./wire.ts";
import type { Messages } from "../../../proto/index.ts";

/** A method of raft.proto, with messages as in wire.ts. */
export interface RpcWithGrpcFraming extends ServedRpc<object, object> {
  /** Encodes a request, preceded by gRPC's length prefix (grpc/message.ts). */
  readonly frameRequest: (message: object) => Buffer;
  readonly frameResponse: (message: object) => Buffer;
  /** Encodes like `frameRequest`, but references the immutable commands of log entries instead of copying them. */
  readonly frameRequestZeroCopy: (message: object) => Buffer | ByteChain;
}

type RpcsByMethodName = Readonly<Record<string, RpcWithGrpcFraming>>;

export type ServiceName = keyof ServiceRpcs;

/** The largest message that clients and servers accept. It is above every limit on keys, values and batches. */
export const MAX_MESSAGE_BYTES = 16 * 1024 * 1024;

export const services = Object.fromEntries(
  declaredServices().map(([name, service]) => [name, buildServiceRpcs(name, service)]),
) as {
  readonly [S in ServiceName]: RpcsByMethodName & Readonly<Record<keyof ServiceRpcs[S], RpcWithGrpcFraming>>;
};

let schema: protobuf.Namespace | null = null;

/** Returns the messages and services of raft.proto. They are built on first use, because many commands call only etcd's API. */
export function nativeSchema(): protobuf.Namespace {
  return (schema ??= loadSchema());
}

/** Returns the codec of a message of raft.proto. */
export function codecOfNativeMessage<Name extends keyof Messages & `raft.${string}`>(
  name: Name,
): MessageCodec<Messages[Name]> {
  return MessageCodec.of(nativeSchema().lookupType(name));
}

function loadSchema(): protobuf.Namespace {
  const root = schemaFromJson(RAFT_SCHEMA);
  for (const name of [...BYTES_FIELDS, CURSOR_FIELD]) (root.lookup(name) as protobuf.Field).type = "bytes";
  root.lookup(CURSOR_FIELD)?.setOption(DECODE_AS_CURSOR_FIELD_OPTION, true);
  return root;
}

function declaredServices(): readonly (readonly [string, protobuf.IService])[] {
  const { raft } = JSON.parse(RAFT_SCHEMA) as { readonly raft: Required<protobuf.INamespace> };
  return Object.entries(raft.nested).filter(
    (entry): entry is [string, protobuf.IService] => "methods" in entry[1],
  );
}

function buildServiceRpcs(service: string, { methods }: protobuf.IService): RpcsByMethodName {
  const rpcs = Object.entries(methods).map(([name, method]) => [
    name,
    buildRpcWithGrpcFraming(service, name, method),
  ]);
  return withPutManyDecodeLimit(Object.fromEntries(rpcs));
}

function buildRpcWithGrpcFraming(
  service: string,
  name: string,
  method: protobuf.IMethod,
): RpcWithGrpcFraming {
  const request = lazyCodec(method.requestType);
  const response = lazyCodec(method.responseType);
  const sharesCommands = name === "AppendEntries" || name === "Forward";
  return {
    path: `/raft.${service}/${name}`,
    requestSerialize: (message) => request().encode(message),
    requestDeserialize: (bytes) => request().decode(bytes),
    responseSerialize: (message) => response().encode(message),
    responseDeserialize: (bytes) => response().decode(bytes),
    frameRequest: (message) => fillLengthPrefix(request().encode(message, LENGTH_PREFIX_BYTES)),
    frameRequestZeroCopy: (message) =>
      sharesCommands
        ? request().encodeLengthPrefixedZeroCopy(message)
        : fillLengthPrefix(request().encode(message, LENGTH_PREFIX_BYTES)),
    frameResponse: (message) => fillLengthPrefix(response().encode(message, LENGTH_PREFIX_BYTES)),
  };
}

/** Builds a codec on first use, because startup needs only a few of them. */
function lazyCodec(type: string): () => MessageCodec {
  let codec: MessageCodec | undefined;
  return () => (codec ??= MessageCodec.of(nativeSchema().lookupType(`raft.${type}`)));
}

/**
 * Makes the PutMany decoder stop after MAX_PUT_MANY_WRITES + 1 writes, which is enough to reject the request. Without
 * this limit, a 1.6 MB request with 800,000 empty writes takes two seconds to decode.
 */
function withPutManyDecodeLimit(service: RpcsByMethodName): RpcsByMethodName {
  const method = service["PutMany"];
  if (method === undefined) return service;
  const requestDeserialize = (bytes: Buffer): object =>
    method.requestDeserialize(truncateEncodedWrites(bytes, MAX_PUT_MANY_WRITES + 1));
  return { ...service, PutMany: { ...method, requestDeserialize } };
}
