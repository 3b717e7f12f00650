import type protobuf from "protobufjs";
import { ETCD_SCHEMA } from "../../../proto/schemas.ts";
import { schemaFromJson } from "./schema.ts";

let schema: protobuf.Namespace | null = null;

/**
 * Returns the protobuf schema of proto/etcd. The types of its fields and methods are left unresolved, because resolving
 * all of them would slow down startup.
 */
export function etcdSchema(): protobuf.Namespace {
  return (schema ??= schemaFromJson(ETCD_SCHEMA));
}
