/** Codecs that convert the request and response of the Sizes service to and from their raft.proto messages. */
import { invalidArgumentError } from "../../base/received.ts";
import {
  DEFAULT_KEY_GROUPS_TO_LIST,
  MAX_KEY_GROUPS_TO_LIST,
  type SizeBreakdownUnderPrefix,
  type PrefixSizesQuery,
} from "../../engine/kv/sizes/size-types.ts";
import { codecOfNativeMessage } from "./definition.ts";
import type { ServedRpc } from "./rpc.ts";

/**
 * The maximum length of a query's `containing` and `separator` strings. Searching a key for a long string would block
 * the event loop.
 */
const MAX_SEARCH_PATTERN_BYTES = 1024;

export const SIZES_UNDER_PREFIX_RPC: ServedRpc<PrefixSizesQuery, SizeBreakdownUnderPrefix> = {
  path: "/raft.Sizes/Children",
  requestSerialize: ({ range, ...rest }) =>
    codecOfNativeMessage("raft.ChildrenArgs").encode({ ...rest, start: range.start, end: range.end ?? "" }),
  requestDeserialize: (bytes) => {
    const args = codecOfNativeMessage("raft.ChildrenArgs").decode(bytes);
    const { limit, byName, withoutDeleted } = args;
    if (limit < 0 || limit > MAX_KEY_GROUPS_TO_LIST)
      throw invalidArgumentError(`limit must be from 0 to ${MAX_KEY_GROUPS_TO_LIST}`);
    for (const name of ["containing", "separator"] as const) {
      if (args[name].length > MAX_SEARCH_PATTERN_BYTES)
        throw invalidArgumentError(`${name} must have at most ${MAX_SEARCH_PATTERN_BYTES} bytes`);
    }
    return {
      prefix: args.prefix.toString("latin1"),
      range: { start: args.start.toString("latin1"), end: args.end.toString("latin1") || null },
      containing: args.containing.toString("latin1"),
      separator: args.separator.toString("latin1") || "/",
      limit: limit || DEFAULT_KEY_GROUPS_TO_LIST,
      byName,
      withoutDeleted,
    };
  },
  responseSerialize: (sizes) => codecOfNativeMessage("raft.ChildrenReply").encode(sizes),
  responseDeserialize: (bytes) => {
    const sizes = codecOfNativeMessage("raft.ChildrenReply").decode(bytes);
    const children = sizes.children.map(({ name, isPrefix, stem, size }) => {
      return { name: name.toString("latin1"), isPrefix, stem: stem.toString("latin1"), size };
    });
    return { ...sizes, children };
  },
};
