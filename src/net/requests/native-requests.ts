/** The `RequestSpec`s for raft.proto. A method needs one if it accesses keys or has a custom codec. */
import { HISTORY_CHANGES_RPC } from "../wire/history-codec.ts";
import type { ChangesQuery } from "../../engine/kv/history/history-types.ts";
import { type KeyAndValueBuffers, splitKeyAndValue } from "../../engine/kv/commands/write-codec.ts";
import type { GetKey, KeyValue, ListArgs, PutManyArgs, StringArg } from "../wire/wire.ts";
import {
  type AccessedKeys,
  type RequestSpec,
  putOperationWithDefaults,
  rangeOperationWithDefaults,
  singleKeyDeleteOperation,
} from "./request-format.ts";
import { unconditionalTxn, type PutOperation } from "../../engine/kv/txn/transaction.ts";
import { parseListQuery } from "../wire/list-query.ts";
import type { ServedRpc } from "../wire/rpc.ts";
import { singleKeyRange } from "../../engine/kv/key-range.ts";

export const SPEC_OF_GET_SENT_TO_FRONTEND: RequestSpec<GetKey> = { keys: ({ key }) => keyAccessOfGet(key) };
export const SPEC_OF_GET_SENT_TO_MEMBER: RequestSpec<StringArg> = { keys: ({ arg }) => keyAccessOfGet(arg) };
export const NATIVE_PUT_REQUEST_SPEC: RequestSpec<KeyValue> = {
  keys: (write) => ({ operation: putOperationOf(write) }),
};

export const PUT_MANY_REQUEST_SPEC: RequestSpec<PutManyArgs> = {
  keys({ writes }) {
    const success = writes.map((bytes) => putOperationOf(splitKeyAndValue(bytes)));
    return { operation: unconditionalTxn(success) };
  },
};

export const NATIVE_DELETE_REQUEST_SPEC: RequestSpec<GetKey> = {
  keys: ({ key }) => ({ operation: singleKeyDeleteOperation(key.toString("latin1")) }),
};

export const LIST_REQUEST_SPEC: RequestSpec<ListArgs> = {
  keys: (request) => ({ operation: rangeOperationWithDefaults(parseListQuery(request).range) }),
};

export const HISTORY_CHANGES_REQUEST_SPEC: RequestSpec<ChangesQuery> = {
  ...requestSpecFromCodec(HISTORY_CHANGES_RPC),
  keys: ({ range }) => ({ operation: rangeOperationWithDefaults(range), omitsUnreadableKeys: true }),
};

/** Returns the spec of a method that accesses no keys and has a custom codec. */
export function requestSpecFromCodec<Request, Answer extends object>(
  codec: ServedRpc<Request, Answer>,
): RequestSpec<Request> {
  return { decode: codec.requestDeserialize, encode: (answer) => codec.responseSerialize(answer as Answer) };
}

function keyAccessOfGet(key: Buffer): AccessedKeys {
  return { operation: rangeOperationWithDefaults(singleKeyRange(key.toString("latin1"))) };
}

function putOperationOf({ key, value }: KeyAndValueBuffers): PutOperation {
  return putOperationWithDefaults(key.toString("latin1"), { bytes: value, start: 0, length: value.length });
}
