/**
 * What sets Get, Put, Delete and List apart in the JSON gateway. They are made for curl: keys and values are plain strings,
 * a misspelt field is refused, and a failure in the reply also sets the HTTP status.
 */
import { isUtf8 } from "node:buffer";
import type protobuf from "protobufjs";
import { RAFT_SCHEMA } from "../../../proto/schemas.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { RPC } from "../../net/methods.ts";
import { codecOfNativeMessage } from "../../net/wire/definition.ts";
import { ERROR_WIRE_MAPPINGS, errorCodeFromWire } from "../../net/wire/error-codes.ts";
import { schemaFromJson } from "../../net/wire/etcd-schema.ts";

const { Get, Put, Delete, List } = RPC.FrontEnd;
const KEY_CALLS: ReadonlySet<string> = new Set([Get, Put, Delete, List].map(({ path }) => path.slice(1)));

let schema: protobuf.Namespace | null = null;

/** `name` is "package.Service/Method". */
export function isKeyCall(name: string): boolean {
  return KEY_CALLS.has(name);
}

/** Returns raft.proto as it is written. In the servers' schema, keys and values are bytes, which JSON has in base64. */
export function schemaWithTextKeys(): protobuf.Namespace {
  return (schema ??= schemaFromJson(RAFT_SCHEMA));
}

/**
 * Returns the gRPC status that fits a Reply or a ListReply. Throws GrpcError for a value with a lone surrogate, which Put
 * accepts, but which the conversion to JSON would replace.
 */
export function statusOfKeyReply(reply: Buffer): number {
  const { code, value } = codecOfNativeMessage("raft.Reply").decode(reply);
  if (!isUtf8(value))
    throw new GrpcError(STATUS.failedPrecondition, "the value is not UTF-8 text: read it at /v3/kv/range");
  return code === "OK" ? STATUS.ok : STATUS[ERROR_WIRE_MAPPINGS[errorCodeFromWire(code)].status];
}
