/** The service Sizes of raft.proto. Like etcd's services, it fails with gRPC statuses. */
import { intersection, keysWithPrefix } from "../../engine/kv/key-range.ts";
import { prefixSizes } from "../../engine/kv/sizes/prefix-sizes.ts";
import { CHILDREN } from "../../net/wire/sizes-codec.ts";
import { MAY_BE_LARGE } from "../etcd/kv/answer-size.ts";
import type { EtcdContext, EtcdMethod } from "../etcd/method.ts";
import { served } from "./history-service.ts";

export function sizesMethod(context: EtcdContext): EtcdMethod {
  const { machine, rights } = context;
  return served(context, CHILDREN, MAY_BE_LARGE, (query, call) => {
    const { ranges } = rights.sightOf(call, intersection(keysWithPrefix(query.prefix), query.range));
    return prefixSizes(machine.store, query, ranges);
  });
}
