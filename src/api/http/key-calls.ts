/**
 * What sets Get, Put, Delete and List apart in the JSON gateway. They are made for curl: keys and values are plain strings,
 * and a write can have a TTL or a condition (conditional-write.ts).
 */
import { isUtf8 } from "node:buffer";
import protobuf from "protobufjs";
import { RAFT_SCHEMA } from "../../../proto/schemas.ts";
import { requireDefined } from "../../base/assert.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { RPC } from "../../net/methods.ts";
import { codecOfNativeMessage } from "../../net/wire/definition.ts";
import { schemaFromJson } from "../../net/wire/schema.ts";

const { Get, Put, Delete, List } = RPC.FrontEnd;
const KEY_CALLS: ReadonlySet<string> = new Set([Get, Put, Delete, List].map(({ path }) => path.slice(1)));

/**
 * The requests of the writes. Without their optional fields, they are a KeyValue and a GetKey. Those fields are not in
 * raft.proto, because a member of release 0.8 would skip them, and write.
 */
const WRITE_REQUESTS = `
  syntax = "proto3";
  package raft;
  message JsonPut {
    string key = 1;
    string value = 2;
    int64 clientId = 3;
    int64 requestId = 4;
    optional int64 ifRevision = 100;
    optional int64 ttl = 101;
  }
  message JsonDelete {
    string key = 1;
    int64 clientId = 2;
    int64 requestId = 3;
    optional int64 ifRevision = 100;
  }`;

let schema: protobuf.Namespace | null = null;

/** `name` is "package.Service/Method". */
export function isKeyCall(name: string): boolean {
  return KEY_CALLS.has(name);
}

/** Returns the schema of the key calls. In the servers' schema, keys and values are bytes, which JSON has in base64. */
export function schemaWithTextKeys(): protobuf.Namespace {
  return (schema ??= loadSchema());
}

function loadSchema(): protobuf.Namespace {
  const { root } = schemaFromJson(RAFT_SCHEMA);
  protobuf.parse(WRITE_REQUESTS, root, { keepCase: true });
  const { methods } = root.lookupService("raft.FrontEnd");
  for (const name of ["Put", "Delete"])
    requireDefined(methods[name], `raft.proto has no ${name}`).requestType = `Json${name}`;
  return root;
}

/**
 * Returns the fields to add to the JSON of a reply. Throws GrpcError for a value with a lone surrogate,
 * which Put accepts, but which the conversion to JSON would replace.
 */
export function completeKeyReply(name: string, reply: Buffer): object {
  if (`/${name}` !== Get.path) return {};
  const { value, revision } = codecOfNativeMessage("raft.Reply").decode(reply);
  if (!isUtf8(value))
    throw new GrpcError(STATUS.failedPrecondition, "the value is not UTF-8 text: read it at /v3/kv/range");
  // A leader of release 0.8 sends no revision. With 0, a program's conditional write fails instead of losing its condition.
  return { revision: revision ?? 0 };
}
