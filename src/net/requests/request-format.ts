/**
 * Describes how a method decodes its request, and which keys it accesses. Authorization, rate limits and load
 * accounting use this.
 */
import type { ByteRange, ByteString } from "../../base/byte-string.ts";
import type {
  DeleteOperation,
  KvOperation,
  PutOperation,
  RangeOperation,
} from "../../engine/kv/txn/transaction.ts";
import { type KeyRange, singleKeyRange } from "../../engine/kv/key-range.ts";
import { NO_LEASE } from "../../engine/kv/key-version.ts";
import type { RequestLimits } from "./request-limits.ts";

/** Describes which keys a request reads or writes. */
export interface AccessedKeys {
  /** The equivalent etcd KV operation, or null for a write that names no key. */
  readonly operation: KvOperation | null;
  /** A name, such as a lock's name, that logs show in place of the key. */
  readonly name?: ByteString;
  /** If set, the caller needs no permission for the whole range. The response contains only the keys that the caller may read. */
  readonly omitsUnreadableKeys?: true;
  /**
   * Set if the handler chooses the key itself, and then reads and writes it. The chosen key will lie in this range. The
   * key in `operation` is only a placeholder.
   */
  readonly within?: KeyRange;
}

export interface RequestSpec<Request> {
  /** Decodes the request, or throws GrpcError or RaftKvError. By default the method's protobuf schema is used. */
  decode?(bytes: Buffer, limits: RequestLimits): Request;
  /** Encodes the response. Without this function, the handler must return bytes or a message of the protobuf schema. */
  encode?(response: object): Buffer;
  /**
   * Returns the keys that the request accesses. May throw like `decode`. A method without this function accesses no
   * keys and is not rate limited.
   */
  keys?(request: Request): AccessedKeys;
}

/**
 * A placeholder for the type of a request that is decoded by its protobuf schema. `declareService` in declaration.ts
 * replaces it with the generated type.
 */
export type PlaceholderForGeneratedType = "bySchema";

/** The request format of a method that neither reads nor writes keys. */
export const KEYLESS_SPEC: RequestSpec<PlaceholderForGeneratedType> = {};

export function putOperationWithDefaults(key: ByteString, value: ByteString | ByteRange): PutOperation {
  return { kind: "put", key, value, lease: NO_LEASE, wantsFormer: false };
}

export function singleKeyDeleteOperation(key: ByteString): DeleteOperation {
  return { kind: "delete", range: singleKeyRange(key), wantsFormer: false };
}

export function rangeOperationWithDefaults(range: KeyRange): RangeOperation {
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
