/** How a method reads its request, and which keys that touches. Rights, rates and the accounting all go by this. */
import type { ByteRange, ByteString } from "../../base/byte-string.ts";
import type {
  DeleteOperation,
  Operation,
  PutOperation,
  RangeOperation,
} from "../../engine/kv/txn/transaction.ts";
import { type KeyRange, singleKey } from "../../engine/kv/key-range.ts";
import { NO_LEASE } from "../../engine/kv/key-version.ts";
import type { RequestLimits } from "./request-limits.ts";

/** What a request does to keys. */
export interface KeyAccess {
  /** The same reads and writes, as a client of etcd would ask for them. null: a write that names no key. */
  readonly operation: Operation | null;
  /** What logs show in place of the key, such as the name of a lock. */
  readonly name?: ByteString;
  /** The caller needs no right to the whole range, and gets the part that it may read. */
  readonly isFiltered?: true;
  /** The key of the operation is a sample: the handler chooses one in this range, and reads and writes it. */
  readonly within?: KeyRange;
}

export interface RequestFormat<Request> {
  /** Throws GrpcError or RaftKvError. Absent: by the schema of the method. */
  decode?(bytes: Buffer, limits: RequestLimits): Request;
  /** Absent: the handler returns bytes, or a message of the schema. */
  encode?(response: object): Buffer;
  /** Absent: the request touches no keys, and no rate delays it. May throw as `decode`. */
  keys?(request: Request): KeyAccess;
}

/** Stands for the generated type of a request, which `service` in declaration.ts puts in its place. */
export type BySchema = "bySchema";

/** For a method that neither reads nor writes keys. */
export const NO_KEYS: RequestFormat<BySchema> = {};

export function putOf(key: ByteString, value: ByteString | ByteRange): PutOperation {
  return { kind: "put", key, value, lease: NO_LEASE, wantsFormer: false };
}

export function deleteOf(key: ByteString): DeleteOperation {
  return { kind: "delete", range: singleKey(key), wantsFormer: false };
}

export function readOf(range: KeyRange): RangeOperation {
  return {
    kind: "range",
    range,
    revision: 0,
    limit: 0,
    order: "none",
    sortBy: "key",
    countOnly: false,
    serializable: false,
    keysOnly: false,
    minModRevision: 0,
    maxModRevision: 0,
    minCreateRevision: 0,
    maxCreateRevision: 0,
  };
}
