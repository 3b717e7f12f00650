/** How large a request of etcd's API may be. The member that a client calls decides that: the others take whatever it has admitted. */
import { MAX_OPERATIONS } from "../../engine/kv/commands/admission.ts";
import { MAX_ETCD_REQUEST_BYTES } from "../wire/arguments.ts";

export interface RequestLimits {
  /** In a branch of a transaction. */
  readonly maxOperations: number;
  /** At most MAX_RAISED_REQUEST_BYTES. */
  readonly maxBytes: number;
}

/** As in etcd. They also hold at cluster version 1, whatever is configured. */
export const DEFAULT_REQUEST_LIMITS: RequestLimits = {
  maxOperations: MAX_OPERATIONS,
  maxBytes: MAX_ETCD_REQUEST_BYTES,
};

/** Of a transaction with all those within it: by default, as many as one level of them can have. */
export function maxOperationsInAll({ maxOperations }: RequestLimits): number {
  return 32 * Math.max(maxOperations, MAX_OPERATIONS);
}

export function isRaised({ maxOperations, maxBytes }: RequestLimits): boolean {
  return maxOperations > MAX_OPERATIONS || maxBytes > MAX_ETCD_REQUEST_BYTES;
}
