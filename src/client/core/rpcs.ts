/** The descriptors of the gRPC methods that clients call: their paths and codecs. */
import type protobuf from "protobufjs";
import type { CLIENT_METHODS } from "../../../proto/client-methods.ts";
import { CLIENT_SCHEMA } from "../../../proto/client-schema.ts";
import type { Services } from "../../../proto/index.ts";
import { requireDefined } from "../../base/assert.ts";
import { MessageCodec, type CodecOptions } from "../../net/wire/message-codec.ts";
import type { Rpc } from "../../net/wire/rpc.ts";
import { resolveSchemaMethod, schemaFromJson } from "../../net/wire/schema.ts";

const SCALAR_FIELD_KINDS = {
  uint32: "number",
  bool: "bool",
  enum: "enum",
  string: "string",
  bytes: "bytes",
} as const;
const ETCD_CODEC_OPTIONS: CodecOptions = {
  representationByType: { ...SCALAR_FIELD_KINDS, int64: "bigint", uint64: "unsigned" },
  maxFieldsPerMessage: Infinity,
};
const NATIVE_API_CODEC_OPTIONS: CodecOptions = {
  representationByType: { ...SCALAR_FIELD_KINDS, int64: "number" },
  maxFieldsPerMessage: Infinity,
};

/** A generated message type as a request: all fields are optional, and numbers may replace bigints. */
export type RequestFields<Value> = Value extends bigint
  ? bigint | number
  : Value extends Uint8Array
    ? Uint8Array
    : Value extends readonly (infer Element)[]
      ? readonly RequestFields<Element>[]
      : { readonly [Field in keyof Value]?: RequestFields<Value[Field]> | undefined };

export type RpcOf<Types> = Types extends { request: infer Request; response: infer Response }
  ? Rpc<RequestFields<Request>, Response>
  : never;

/**
 * Returns the descriptor of a method. `etcdOptions` apply only to etcd's messages. `schema` is called on first use, so
 * that a member that merely imports this module does not pay for parsing.
 */
export function rpcInSchema(
  schema: () => protobuf.Namespace,
  service: string,
  name: string,
  etcdOptions: CodecOptions = ETCD_CODEC_OPTIONS,
): Rpc<object, object> {
  const codecOf = (side: "resolvedRequestType" | "resolvedResponseType"): MessageCodec => {
    const type = resolveSchemaMethod(schema(), service, name)[side];
    return MessageCodec.of(
      requireDefined(type, `no RPC ${name}`),
      service.startsWith("raft.") ? NATIVE_API_CODEC_OPTIONS : etcdOptions,
    );
  };
  let [request, response]: [MessageCodec?, MessageCodec?] = [];
  return {
    path: `/${service}/${name}`,
    requestSerialize: (message: object) => (request ??= codecOf("resolvedRequestType")).encode(message),
    responseDeserialize: (bytes: Buffer) => (response ??= codecOf("resolvedResponseType")).decode(bytes),
  };
}

let cachedClientSchema: protobuf.Namespace | null = null;

function clientSchema(): protobuf.Namespace {
  return (cachedClientSchema ??= schemaFromJson(CLIENT_SCHEMA));
}

function clientRpc<
  Service extends keyof typeof CLIENT_METHODS,
  Name extends (typeof CLIENT_METHODS)[Service][number] & keyof Services[Service],
>(service: Service, name: Name): RpcOf<Services[Service][Name]> {
  return rpcInSchema(clientSchema, service, name) as RpcOf<Services[Service][Name]>;
}

export const RPCS = {
  range: clientRpc("etcdserverpb.KV", "Range"),
  put: clientRpc("etcdserverpb.KV", "Put"),
  txn: clientRpc("etcdserverpb.KV", "Txn"),
  watch: clientRpc("etcdserverpb.Watch", "Watch"),
  grant: clientRpc("etcdserverpb.Lease", "LeaseGrant"),
  revoke: clientRpc("etcdserverpb.Lease", "LeaseRevoke"),
  /** LeaseKeepAlive is a stream, but with one request and one response it can be called like a unary method. */
  renew: clientRpc("etcdserverpb.Lease", "LeaseKeepAlive"),
  timeToLive: clientRpc("etcdserverpb.Lease", "LeaseTimeToLive"),
  members: clientRpc("etcdserverpb.Cluster", "MemberList"),
  status: clientRpc("etcdserverpb.Maintenance", "Status"),
  authenticate: clientRpc("etcdserverpb.Auth", "Authenticate"),
  whoAmI: clientRpc("raft.FrontEnd", "WhoAmI"),
  changes: clientRpc("raft.History", "Changes"),
} as const;

export function responseRevision({
  header,
}: {
  readonly header?: { readonly revision: bigint } | null;
}): number {
  return Number(header?.revision ?? 0);
}
