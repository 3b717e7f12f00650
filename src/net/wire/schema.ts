import protobuf from "protobufjs";
import { requireDefined } from "../../base/assert.ts";

/** Loads a protobuf schema from its JSON form in proto/schemas.ts or proto/client-schema.ts. */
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
