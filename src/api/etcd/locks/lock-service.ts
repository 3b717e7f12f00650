/** The service Lock of etcd. */
import { STATUS } from "../../../net/grpc/status.ts";
import { singleKey } from "../../../engine/kv/key-range.ts";
import { NO_LEASE } from "../../../engine/kv/key-version.ts";
import { fieldsIn } from "../../../net/wire/etcd-codec.ts";
import { errorWith, etcdError } from "../../../net/wire/etcd-errors.ts";
import { revisionOf } from "../header.ts";
import { decoded, type EtcdContext, type EtcdMethod } from "../method.ts";
import { immediate, takeTurn, transact, waiting } from "./queue.ts";

export function lockService(context: EtcdContext): readonly EtcdMethod[] {
  const { headers, machine } = context;
  const lock = waiting(context, async (stream, request) => {
    const { name, lease } = decoded(request, fieldsIn("LockRequest", { name: "", lease: NO_LEASE }));
    const place = await takeTurn(context, stream, name, lease, "");
    if (place === null) throw errorWith("verdict", STATUS.unknown, "mutex: session is expired");
    return headers.message(machine.revision, "LockResponse", { key: place.key });
  });
  const unlock = immediate(context, async (_, request, call) => {
    const { key } = decoded(request, fieldsIn("UnlockRequest", { key: "" }));
    if (key === "") throw etcdError("key is not provided");
    const remove = { kind: "delete", range: singleKey(key), wantsFormer: false } as const;
    const removal = { kind: "transaction", compare: [], success: [remove], failure: [] } as const;
    return headers.field(revisionOf(await transact(context, call, removal)));
  });
  return [
    ["/v3lockpb.Lock/Lock", lock],
    ["/v3lockpb.Lock/Unlock", unlock],
  ];
}
