import protobuf from "protobufjs";
import { defined } from "../../base/assert.ts";
import type { ByteChain } from "../../base/byte-chain.ts";
import { fillPrefix, PREFIX_BYTES } from "../grpc/message.ts";
import protoText from "../../../proto/raft.proto" with { type: "text" };
import { MAX_WRITES } from "./arguments.ts";
import { firstWrites } from "../../engine/kv/commands/write-codec.ts";
import { AS_CURSOR, MessageCodec } from "./message-codec.ts";

/**
 * Strings and messages that are read as bytes, which have the same encoding. For keys and values, the decoder of strings
 * would silently replace invalid UTF-8 (text.ts). For entries and writes, it would create an object for each.
 */
const BYTES_FIELDS: readonly (readonly [message: string, field: string])[] = [
  ["StringArg", "arg"],
  ["KeyValue", "key"],
  ["KeyValue", "value"],
  ["GetKey", "key"],
  ["Reply", "value"],
  ["AppendEntriesArgs", "entries"],
  ["PutManyArgs", "writes"],
];

/** An RPC with messages as in wire.ts. */
export interface RpcDefinition {
  /** "/raft.Service/Method" */
  readonly path: string;
  readonly requestSerialize: (message: object) => Buffer;
  readonly requestDeserialize: (bytes: Buffer) => object;
  readonly responseSerialize: (message: object) => Buffer;
  readonly responseDeserialize: (bytes: Buffer) => object;
  /** Encodes a message together with its prefix (grpc/message.ts). */
  readonly frameRequest: (message: object) => Buffer;
  readonly frameResponse: (message: object) => Buffer;
  /** As `frameRequest`, but the commands of entries are not copied. They never change. */
  readonly shareRequest: (message: object) => Buffer | ByteChain;
}

type RpcDefinitions = Readonly<Record<string, RpcDefinition>>;

/** The services of raft.proto. */
export interface Services {
  readonly Backup: RpcDefinitions;
  readonly FrontEnd: RpcDefinitions;
  readonly KeyValueStore: RpcDefinitions;
  readonly Load: RpcDefinitions;
}

export type ServiceName = keyof Services;

/** The largest message that clients and servers accept. It is above every limit on keys, values and batches. */
export const MAX_MESSAGE_BYTES = 16 * 1024 * 1024;

/** The messages and services of raft.proto. */
export const schema: protobuf.Root = loadSchema();

export const services: Services = {
  Backup: serviceOf("Backup"),
  FrontEnd: serviceOf("FrontEnd"),
  KeyValueStore: serviceOf("KeyValueStore"),
  Load: serviceOf("Load"),
};

function loadSchema(): protobuf.Root {
  const { root } = protobuf.parse(protoText, { keepCase: true });
  for (const [message, field] of BYTES_FIELDS) {
    defined(root.lookupType(`raft.${message}`).fields[field], `raft.proto has no ${message}.${field}`).type =
      "bytes";
  }
  root.lookupType("raft.AppendEntriesArgs").fields["entries"]?.setOption(AS_CURSOR, true);
  return root;
}

function serviceOf(name: ServiceName): RpcDefinitions {
  const { methodsArray } = schema.lookupService(`raft.${name}`);
  return withBoundedBatches(Object.fromEntries(methodsArray.map((rpc) => [rpc.name, definitionOf(rpc)])));
}

function definitionOf(method: protobuf.Method): RpcDefinition {
  method.resolve();
  const { name, parent, resolvedRequestType, resolvedResponseType } = method;
  const request = new MessageCodec(defined(resolvedRequestType, `${name} has no request`));
  const response = new MessageCodec(defined(resolvedResponseType, `${name} has no response`));
  const sharesCommands = name === "AppendEntries" || name === "Forward";
  return {
    path: `/raft.${parent?.name}/${name}`,
    requestSerialize: (message) => request.encode(message),
    requestDeserialize: (bytes) => request.decode(bytes),
    responseSerialize: (message) => response.encode(message),
    responseDeserialize: (bytes) => response.decode(bytes),
    frameRequest: (message) => fillPrefix(request.encode(message, PREFIX_BYTES)),
    shareRequest: (message) =>
      sharesCommands ? request.frameShared(message) : fillPrefix(request.encode(message, PREFIX_BYTES)),
    frameResponse: (message) => fillPrefix(response.encode(message, PREFIX_BYTES)),
  };
}

/**
 * Decodes at most one write more than a PutMany may have, which is enough to refuse it. An empty write takes two bytes,
 * so a message of 1.6 MB can contain 800,000 of them, which took two seconds to decode.
 */
function withBoundedBatches(service: RpcDefinitions): RpcDefinitions {
  const method = service["PutMany"];
  if (method === undefined) return service;
  const requestDeserialize = (bytes: Buffer): object =>
    method.requestDeserialize(firstWrites(bytes, MAX_WRITES + 1));
  return { ...service, PutMany: { ...method, requestDeserialize } };
}
