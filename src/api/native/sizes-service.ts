/** Implements the Sizes service of raft.proto. Like etcd's services, it reports failures as gRPC statuses. */
import { intersection, prefixKeyRange } from "../../engine/kv/key-range.ts";
import { prefixSizes } from "../../engine/kv/sizes/prefix-sizes.ts";
import type { EtcdContext } from "../etcd/context.ts";
import { serveStoreQuery } from "./history-service.ts";
import { RPC } from "../../net/methods.ts";
import type { ServedMethod } from "../calls/pipeline.ts";

export function createPrefixSizesMethod(context: EtcdContext): ServedMethod {
  const { machine, authorizer } = context;
  return serveStoreQuery(context, RPC.Sizes.Children, (query, call) => {
    const { readableRanges } = authorizer.historyVisibilityOf(
      call,
      intersection(prefixKeyRange(query.prefix), query.range),
    );
    return prefixSizes(machine.store, query, readableRanges);
  });
}
