/** Finds the keys in an encoded request, without decoding its values. */
import type { ByteString } from "../../base/byte-string.ts";
import { RaftKvError } from "../../base/errors.ts";
import { bytesTag, MessageCursor } from "../../base/protobuf/message-cursor.ts";
import { COMPARE, RANGE_REQUEST, TXN_REQUEST } from "../../engine/kv/txn/etcd-fields.ts";
import { OPERATION } from "../../engine/kv/txn/transaction-codec.ts";

/** One operation of a request. */
export interface KeyUse {
  readonly kind: "read" | "write" | "compare" | "watch";
  /** At most MAX_KEY_BYTES of it. */
  readonly key: ByteString;
  /** As in etcd: "" for a single key, "\0" for no end. */
  readonly rangeEnd: ByteString;
  /** The size of the operation in the request, with its value. */
  readonly bytes: number;
}

export const MAX_KEY_BYTES = 256;

/** Of one request. The rest is not looked at. */
export const MAX_USES = 256;
const MAX_DEPTH = 8;

/** All requests with a key or a name have it in this field, except for comparisons. */
const KEY = RANGE_REQUEST.key;
const NO_FIELD = 0;

type Reader = (request: MessageCursor, uses: KeyUse[], depth: number) => void;

function operation(kind: KeyUse["kind"], endField: number = NO_FIELD, keyField: number = KEY): Reader {
  return (request, uses) => {
    const bytes = request.end - request.at;
    let [key, rangeEnd] = ["", ""];
    for (let tag = request.nextTag(); tag !== null; tag = request.nextTag()) {
      if (tag === bytesTag(keyField)) key = beginning(request);
      else if (tag === bytesTag(endField)) rangeEnd = beginning(request);
      else request.skip(tag & 7);
    }
    uses.push({ kind, key, rangeEnd, bytes });
  };
}

function beginning(request: MessageCursor): ByteString {
  const { bytes, at, end } = request.message();
  return bytes.toString("latin1", at, Math.min(end, at + MAX_KEY_BYTES));
}

/** Returns a reader for a message whose fields are messages. */
function parts(readers: () => Readonly<Record<number, Reader>>): Reader {
  let byField: Readonly<Record<number, Reader>> | undefined;
  return (request, uses, depth) => {
    if (depth >= MAX_DEPTH) return;
    byField ??= readers();
    for (let fields = 0; fields < MAX_USES && uses.length < MAX_USES; fields++) {
      const tag = request.nextTag();
      if (tag === null) return;
      const read = tag === bytesTag(tag >>> 3) ? byField[tag >>> 3] : undefined;
      if (read === undefined) request.skip(tag & 7);
      else read(request.message(), uses, depth + 1);
    }
  };
}

const get = operation("read");
const range = operation("read", RANGE_REQUEST.range_end);
const put = operation("write");
const deletion = operation("write", RANGE_REQUEST.range_end);
const putMany = parts(() => ({ 1: put }));
const nested: Reader = parts(() => ({
  [OPERATION.range]: range,
  [OPERATION.put]: put,
  [OPERATION.delete]: deletion,
  [OPERATION.transaction]: transaction,
}));
const transaction: Reader = parts(() => ({
  [TXN_REQUEST.compare]: operation("compare", COMPARE.range_end, COMPARE.key),
  [TXN_REQUEST.success]: nested,
  [TXN_REQUEST.failure]: nested,
}));
/** The first field of these requests is a LeaderKey, which begins with the name of the election. */
const asLeader = parts(() => ({ 1: put }));

/** No other request is looked into: some have passwords. */
const READERS: ReadonlyMap<string, Reader> = new Map([
  ["/etcdserverpb.KV/Range", range],
  ["/etcdserverpb.KV/RangeStream", range],
  ["/etcdserverpb.KV/Put", put],
  ["/etcdserverpb.KV/DeleteRange", deletion],
  ["/etcdserverpb.KV/Txn", transaction],
  ["/raft.History/Changes", range],
  ["/v3lockpb.Lock/Lock", put],
  ["/v3lockpb.Lock/Unlock", put],
  ["/v3electionpb.Election/Campaign", put],
  ["/v3electionpb.Election/Proclaim", asLeader],
  ["/v3electionpb.Election/Resign", asLeader],
  ["/v3electionpb.Election/Leader", get],
  ["/v3electionpb.Election/Observe", get],
  ...["FrontEnd", "KeyValueStore"].flatMap((service): [string, Reader][] => [
    [`/raft.${service}/Get`, get],
    [`/raft.${service}/Put`, put],
    [`/raft.${service}/PutMany`, putMany],
  ]),
]);

/** Returns the operations of a request in their order, of a transaction both branches. Of a malformed one, those before the fault. */
export function keyUsesOf(path: string, request: Buffer): readonly KeyUse[] {
  const uses: KeyUse[] = [];
  try {
    READERS.get(path)?.(new MessageCursor(request), uses, 0);
  } catch (error) {
    if (!(error instanceof RaftKvError)) throw error;
  }
  return uses;
}
