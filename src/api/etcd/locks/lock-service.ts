/** The service Lock of etcd. */
import { bytesTag, integerTag, type MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage } from "../../../base/protobuf/message-writer.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";
import { singleKey } from "../../../engine/kv/key-range.ts";
import { NO_LEASE } from "../../../engine/kv/key-version.ts";
import { etcdError } from "../../../net/wire/etcd-errors.ts";
import { revisionOf } from "../header.ts";
import { decoded, type EtcdContext, type EtcdMethod } from "../method.ts";
import { immediate, takeTurn, transact, waiting } from "./queue.ts";

export function lockService(context: EtcdContext): readonly EtcdMethod[] {
  const { headers, machine } = context;
  const lock = waiting(context, async (stream, request) => {
    const { first: name, lease } = decoded(request, decodeRequest);
    const place = await takeTurn(context, stream, name, lease, "");
    if (place === null) throw new GrpcError(STATUS.unknown, "mutex: session is expired");
    return Buffer.concat([headers.field(machine.revision), encodeMessage([[2, place.key]])]);
  });
  const unlock = immediate(context, async (_, request, call) => {
    const { first: key } = decoded(request, decodeRequest);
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

function decodeRequest(cursor: MessageCursor): { readonly first: string; readonly lease: bigint } {
  let [first, lease] = ["", NO_LEASE];
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(1)) first = cursor.byteString();
    else if (tag === integerTag(2)) lease = cursor.bigInteger();
    else cursor.skip(tag & 7);
  }
  return { first, lease };
}
