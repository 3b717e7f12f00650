/** The descriptor of any method. It needs the whole schemas, so the TypeScript client uses `RPCS` instead. */
import type protobuf from "protobufjs";
import type { Services } from "../../../proto/index.ts";
import { RAFT_SCHEMA } from "../../../proto/schemas.ts";
import { etcdSchema } from "../../net/wire/etcd-schema.ts";
import { schemaFromJson } from "../../net/wire/schema.ts";
import { rpcInSchema, type RpcOf } from "../core/rpcs.ts";

let cachedNativeSchema: protobuf.Namespace | null = null;

function nativeSchema(): protobuf.Namespace {
  return (cachedNativeSchema ??= schemaFromJson(RAFT_SCHEMA));
}

/** Returns the descriptor of a method, with the types of its messages. */
export function typedRpc<Service extends keyof Services, Name extends keyof Services[Service] & string>(
  service: Service,
  name: Name,
): RpcOf<Services[Service][Name]> {
  const schema = service.startsWith("raft.") ? nativeSchema : etcdSchema;
  return rpcInSchema(schema, service, name) as RpcOf<Services[Service][Name]>;
}
