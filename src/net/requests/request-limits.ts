/**
 * Size limits for requests of etcd's API. Only the member that the client calls enforces them; its peers accept what it
 * forwards.
 */
import { DEFAULT_MAX_TXN_OPS } from "../../engine/kv/commands/admission.ts";
import { MAX_ETCD_REQUEST_BYTES } from "../wire/arguments.ts";

export interface RequestLimits {
  /** The maximum number of operations in one branch of a transaction. */
  readonly maxOperations: number;
  /** The maximum request size, which cannot exceed MAX_CONFIGURABLE_REQUEST_BYTES. */
  readonly maxBytes: number;
}

/** etcd's default limits. */
export const DEFAULT_REQUEST_LIMITS: RequestLimits = {
  maxOperations: DEFAULT_MAX_TXN_OPS,
  maxBytes: MAX_ETCD_REQUEST_BYTES,
};

/**
 * Returns the limit on the total number of operations in a transaction and its nested transactions. The default is
 * 4,096, the size of 64 nested transactions with 64 operations each.
 */
export function maxOperationsWithNesting({ maxOperations }: RequestLimits): number {
  return 32 * Math.max(maxOperations, DEFAULT_MAX_TXN_OPS);
}
