/** The descriptors of the gRPC methods that clients call: their paths and codecs. */
import type protobuf from "protobufjs";
import type { Services } from "../../../proto/index.ts";
import { RAFT_SCHEMA } from "../../../proto/schemas.ts";
import { requireDefined } from "../../base/assert.ts";
import { etcdSchema, resolveSchemaMethod, schemaFromJson } from "../../net/wire/etcd-schema.ts";
import { MessageCodec, type CodecOptions } from "../../net/wire/message-codec.ts";
import type { Rpc } from "../../net/wire/rpc.ts";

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

type RpcOf<Types> = Types extends { request: infer Request; response: infer Response }
  ? Rpc<RequestFields<Request>, Response>
  : never;

let cachedNativeSchema: protobuf.Namespace | null = null;

/** Returns the descriptor of a method, with the types of its messages. */
export function typedRpc<Service extends keyof Services, Name extends keyof Services[Service] & string>(
  service: Service,
  name: Name,
): RpcOf<Services[Service][Name]> {
  return rpcByName(service, name, ETCD_CODEC_OPTIONS) as RpcOf<Services[Service][Name]>;
}

/**
 * Returns the descriptor of a method. `options` apply only to etcd's messages. The schema is parsed on first use, so
 * that a member that merely imports this module does not pay for parsing.
 */
export function rpcByName(service: string, name: string, options: CodecOptions): Rpc<object, object> {
  const isNative = service.startsWith("raft.");
  const codecOf = (side: "resolvedRequestType" | "resolvedResponseType"): MessageCodec => {
    const schema = isNative ? (cachedNativeSchema ??= schemaFromJson(RAFT_SCHEMA)) : etcdSchema();
    const type = resolveSchemaMethod(schema, service, name)[side];
    return MessageCodec.of(
      requireDefined(type, `no RPC ${name}`),
      isNative ? NATIVE_API_CODEC_OPTIONS : options,
    );
  };
  let [request, response]: [MessageCodec?, MessageCodec?] = [];
  return {
    path: `/${service}/${name}`,
    requestSerialize: (message: object) => (request ??= codecOf("resolvedRequestType")).encode(message),
    responseDeserialize: (bytes: Buffer) => (response ??= codecOf("resolvedResponseType")).decode(bytes),
  };
}

export const RPCS = {
  range: typedRpc("etcdserverpb.KV", "Range"),
  put: typedRpc("etcdserverpb.KV", "Put"),
  txn: typedRpc("etcdserverpb.KV", "Txn"),
  watch: typedRpc("etcdserverpb.Watch", "Watch"),
  grant: typedRpc("etcdserverpb.Lease", "LeaseGrant"),
  revoke: typedRpc("etcdserverpb.Lease", "LeaseRevoke"),
  /** LeaseKeepAlive is a stream, but with one request and one response it can be called like a unary method. */
  renew: typedRpc("etcdserverpb.Lease", "LeaseKeepAlive"),
  timeToLive: typedRpc("etcdserverpb.Lease", "LeaseTimeToLive"),
  members: typedRpc("etcdserverpb.Cluster", "MemberList"),
  status: typedRpc("etcdserverpb.Maintenance", "Status"),
  authenticate: typedRpc("etcdserverpb.Auth", "Authenticate"),
  whoAmI: typedRpc("raft.FrontEnd", "WhoAmI"),
  changes: typedRpc("raft.History", "Changes"),
} as const;

export function responseRevision({
  header,
}: {
  readonly header?: { readonly revision: bigint } | null;
}): number {
  return Number(header?.revision ?? 0);
}
