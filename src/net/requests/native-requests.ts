/** The requests of raft.proto that touch keys, or have a codec of their own. */
import { HISTORY_CHANGES_RPC } from "../wire/history-codec.ts";
import type { ChangesQuery } from "../../engine/kv/history/history-types.ts";
import { type EncodedWrite, splitKeyAndValue } from "../../engine/kv/commands/write-codec.ts";
import type { GetKey, KeyValue, PutManyArgs, StringArg } from "../wire/wire.ts";
import {
  type KeyAccess,
  type RequestFormat,
  plainPutOperation,
  plainRangeOperation,
} from "./request-format.ts";
import type { PutOperation } from "../../engine/kv/txn/transaction.ts";
import type { ServedRpc } from "../wire/rpc.ts";
import { singleKey } from "../../engine/kv/key-range.ts";

export const FRONTEND_GET_FORMAT: RequestFormat<GetKey> = { keys: ({ key }) => readAccessOf(key) };
export const MEMBER_GET_FORMAT: RequestFormat<StringArg> = { keys: ({ arg }) => readAccessOf(arg) };
export const NATIVE_PUT_FORMAT: RequestFormat<KeyValue> = {
  keys: (write) => ({ operation: putOperationOf(write) }),
};

export const PUT_MANY_FORMAT: RequestFormat<PutManyArgs> = {
  keys({ writes }) {
    const success = writes.map((bytes) => putOperationOf(splitKeyAndValue(bytes)));
    return { operation: { kind: "transaction", compare: [], success, failure: [] } };
  },
};

export const HISTORY_CHANGES_FORMAT: RequestFormat<ChangesQuery> = {
  ...formatFromCodec(HISTORY_CHANGES_RPC),
  keys: ({ range }) => ({ operation: plainRangeOperation(range), isFiltered: true }),
};

/** Returns the format of a method that accesses no keys and has a custom codec. */
export function formatFromCodec<Request, Answer extends object>(
  codec: ServedRpc<Request, Answer>,
): RequestFormat<Request> {
  return { decode: codec.requestDeserialize, encode: (answer) => codec.responseSerialize(answer as Answer) };
}

function readAccessOf(key: Buffer): KeyAccess {
  return { operation: plainRangeOperation(singleKey(key.toString("latin1"))) };
}

function putOperationOf({ key, value }: EncodedWrite): PutOperation {
  return plainPutOperation(key.toString("latin1"), { bytes: value, start: 0, length: value.length });
}
