import protobuf from "protobufjs";
import { ETCD_SCHEMA } from "../../../proto/schemas.ts";
import { requireDefined } from "../../base/assert.ts";

let schema: protobuf.Namespace | null = null;

/**
 * Returns the protobuf schema of proto/etcd. The types of its fields and methods are left unresolved, because resolving
 * all of them would slow down startup.
 */
export function etcdSchema(): protobuf.Namespace {
  return (schema ??= schemaFromJson(ETCD_SCHEMA));
}

/** Loads a protobuf schema from its JSON form in proto/schemas.ts. */
export function schemaFromJson(json: string): protobuf.Namespace {
  return new protobuf.Root().addJSON(JSON.parse(json));
}

/** Returns a method with its types. `service` is "package.Service". */
export function resolveSchemaMethod(
  root: protobuf.Namespace,
  service: string,
  name: string,
): protobuf.Method {
  const method = requireDefined(
    root.lookupService(service).methods[name],
    `proto/ has no ${service}/${name}`,
  );
  method.resolve();
  return method;
}
