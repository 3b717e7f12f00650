import protobuf from "protobufjs";
import authText from "../../../proto/etcd/auth.proto" with { type: "text" };
import electionText from "../../../proto/etcd/election.proto" with { type: "text" };
import kvText from "../../../proto/etcd/kv.proto" with { type: "text" };
import lockText from "../../../proto/etcd/lock.proto" with { type: "text" };
import rpcText from "../../../proto/etcd/rpc.proto" with { type: "text" };

let schema: protobuf.Root | null = null;

/** Returns the definitions in proto/etcd. The first call parses them, which takes longer than most commands. */
export function etcdSchema(): protobuf.Root {
  if (schema !== null) return schema;
  schema = new protobuf.Root();
  for (const text of [authText, kvText, rpcText, lockText, electionText]) {
    protobuf.parse(text, schema, { keepCase: true });
  }
  schema.resolveAll();
  return schema;
}
