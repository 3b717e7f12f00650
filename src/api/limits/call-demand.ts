/** What a request asks of the rates. A method that is not named here is never delayed. */
import { NO_NEEDS, reading, type Needs } from "../../auth/rights.ts";
import type { ByteString } from "../../base/byte-string.ts";
import { bytesTag, MessageCursor } from "../../base/protobuf/message-cursor.ts";
import { onlyKeyOf, singleKey, type KeyRange } from "../../engine/kv/key-range.ts";
import type { Rate } from "../../engine/kv/limits.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import {
  decodeDelete,
  decodePut,
  decodeRange,
  decodeTransaction,
} from "../../engine/kv/txn/transaction-codec.ts";
import type { Operation } from "../../engine/kv/txn/transaction.ts";
import { MAX_WRITES } from "../../net/wire/arguments.ts";
import { CHANGES } from "../../net/wire/history-codec.ts";
import { queueOf } from "../etcd/locks/queue.ts";
import { requestCursor } from "../etcd/request-cursor.ts";
import type { RequestLimits } from "../etcd/request-limits.ts";
import { needsOfOperation } from "../../engine/kv/auth/needs.ts";

/** One read or one write. */
export interface Access {
  readonly isWrite: boolean;
  /** null: it names no key, and counts only for its user. */
  readonly range: KeyRange | null;
  /** Of the key and the value. null: only the answer will tell. */
  readonly bytes: number | null;
}

export interface Demand {
  /** One of these lists is done. The larger one counts. */
  readonly branches: readonly (readonly Access[])[];
  /** A caller without these rights takes nothing from the rates, and is refused without delay. */
  readonly needs: Needs;
}

/** Throws RaftKvError for a malformed request. */
export type DemandOf = (request: Buffer) => Demand;

type Store = StateReader["store"];

/** `etcdctl endpoint health` reads the missing key "health", and Kubernetes reads "/registry/health". A delay would fail these checks. */
const HEALTH_KEY = /(?:^|\/)health$/;

/** Returns how much of a rate a call takes; null: the size of its answer. `within` is null for the limit of a user. */
export function amountOf({ branches }: Demand, rate: Rate, within: KeyRange | null): number | null {
  const isOfWrites = rate === "writesPerSecond" || rate === "writeBytesPerSecond";
  const isOfCalls = rate === "writesPerSecond" || rate === "readsPerSecond";
  let most = 0;
  for (const branch of branches) {
    let sum = 0;
    for (const { isWrite, range, bytes } of branch) {
      if (isWrite !== isOfWrites || (within !== null && (range === null || !overlap(range, within))))
        continue;
      const amount = isOfCalls ? 1 : bytes;
      if (amount === null) return null;
      sum += amount;
    }
    most = Math.max(most, sum);
  }
  return most;
}

function overlap(a: KeyRange, b: KeyRange): boolean {
  return (a.end === null || b.start < a.end) && (b.end === null || a.start < b.end);
}

/** Returns the methods that rates delay, by their paths. */
export function demands(
  machine: Pick<StateReader, "store">,
  limits: RequestLimits,
): ReadonlyMap<string, DemandOf> {
  const operation =
    (decode: (cursor: MessageCursor) => Operation): DemandOf =>
    (request) =>
      demandOf(decode(requestCursor(request, limits)), machine.store);
  const lease = single(() => ({ isWrite: true, range: null, bytes: 0 }));
  const queued = single((request) => ({
    isWrite: true,
    range: queueIn(requestCursor(request, limits)),
    bytes: request.length,
  }));
  const proclaim = single((request) => {
    const cursor = requestCursor(request, limits);
    const range = cursor.find(bytesTag(1)) ? writeIn(cursor.message(), 2).range : null;
    return { isWrite: true, range, bytes: request.length };
  });
  const get: DemandOf = (request) => {
    const key = firstText(new MessageCursor(request));
    const bytes = sizeOf(key, machine.store);
    return { branches: [[{ isWrite: false, range: singleKey(key), bytes }]], needs: () => reading([key]) };
  };
  return new Map([
    ["/etcdserverpb.KV/Range", operation(decodeRange)],
    ["/etcdserverpb.KV/RangeStream", operation(decodeRange)],
    ["/etcdserverpb.KV/Put", operation(decodePut)],
    ["/etcdserverpb.KV/DeleteRange", operation(decodeDelete)],
    ["/etcdserverpb.KV/Txn", operation((cursor) => decodeTransaction(cursor, limits.maxOperations))],
    ["/etcdserverpb.Lease/LeaseGrant", lease],
    ["/etcdserverpb.Lease/LeaseRevoke", lease],
    ["/v3lockpb.Lock/Lock", queued],
    ["/v3electionpb.Election/Campaign", queued],
    ["/v3electionpb.Election/Proclaim", proclaim],
    ["/v3electionpb.Election/Leader", single((request) => listing(queueIn(requestCursor(request, limits))))],
    [CHANGES.path, single((request) => listing(CHANGES.decodeRequest(request).range))],
    ...["FrontEnd", "KeyValueStore"].flatMap((service): [string, DemandOf][] => [
      [`/raft.${service}/Get`, get],
      [`/raft.${service}/Put`, put],
      [`/raft.${service}/PutMany`, putMany],
    ]),
  ]);
}

function demandOf(operation: Operation, store: Store): Demand {
  const needs: Needs = () => needsOfOperation(operation, store);
  if (operation.kind !== "transaction") return { branches: [accessesOf(operation, store)], needs };
  const success = operation.success.flatMap((each) => accessesOf(each, store));
  const failure = operation.failure.flatMap((each) => accessesOf(each, store));
  // Kubernetes updates with "put, or else get". That must not wait behind a flood of lists.
  if (success.some(({ isWrite }) => isWrite))
    return { branches: [success, failure.filter(({ isWrite, bytes }) => isWrite || bytes === null)], needs };
  const isReadOnly = !failure.some(({ isWrite }) => isWrite);
  const compared = isReadOnly
    ? operation.compare.map(({ range }) => [{ isWrite: false, range, bytes: 0 }])
    : [];
  return { branches: [success, failure, ...compared], needs };
}

/** Of an inner transaction, both branches count. */
function accessesOf(operation: Operation, store: Store): Access[] {
  if (operation.kind === "transaction")
    return [...operation.success, ...operation.failure].flatMap((each) => accessesOf(each, store));
  if (operation.kind === "put") {
    const { key, value } = operation;
    const bytes = value === null ? sizeOf(key, store) : key.length + value.length;
    return [{ isWrite: true, range: singleKey(key), bytes }];
  }
  const { range } = operation;
  if (operation.kind === "delete") return [{ isWrite: true, range, bytes: range.start.length }];
  const key = onlyKeyOf(range);
  if (key === null || operation.revision > 0) return [listing(range)];
  if (HEALTH_KEY.test(key) && sizeOf(key, store) === key.length) return [];
  const bytes = operation.keysOnly || operation.countOnly ? key.length : sizeOf(key, store);
  return [{ isWrite: false, range, bytes }];
}

function listing(range: KeyRange): Access {
  return { isWrite: false, range, bytes: null };
}

function sizeOf(key: ByteString, store: Store): number {
  return key.length + (store.get(key)?.valueLength ?? 0);
}

type KeyWrite = Access & { readonly range: KeyRange };

function writing(writes: readonly KeyWrite[]): Demand {
  return { branches: [writes], needs: () => writes.map(({ range }) => ({ access: "write", range })) };
}

/** Reads a message with a key and, in the next field, a value. Of a field that occurs twice, the last one counts. */
function writeIn(cursor: MessageCursor, keyField = 1): KeyWrite {
  let key: ByteString = "";
  let valueBytes = 0;
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(keyField)) key = cursor.byteString();
    else if (tag === bytesTag(keyField + 1)) {
      const value = cursor.message();
      valueBytes = value.end - value.at;
    } else cursor.skip(tag & 7);
  }
  return { isWrite: true, range: singleKey(key), bytes: key.length + valueBytes };
}

/** Returns field 1, which has the key or the name in the requests that are read with this. */
function firstText(cursor: MessageCursor): ByteString {
  return writeIn(cursor).range.start;
}

function putMany(request: Buffer): Demand {
  const cursor = new MessageCursor(request);
  const writes: KeyWrite[] = [];
  for (let tag = cursor.nextTag(); tag !== null && writes.length <= MAX_WRITES; tag = cursor.nextTag()) {
    if (tag === bytesTag(1)) writes.push(writeIn(cursor.message()));
    else cursor.skip(tag & 7);
  }
  return writing(writes);
}

function put(request: Buffer): Demand {
  return writing([writeIn(new MessageCursor(request))]);
}

function queueIn(cursor: MessageCursor): KeyRange {
  return queueOf(firstText(cursor));
}

function single(accessOf: (request: Buffer) => Access): DemandOf {
  return (request) => ({ branches: [[accessOf(request)]], needs: NO_NEEDS });
}
