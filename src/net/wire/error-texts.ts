/** Infers an error's `ErrorReason` from its message, because etcd sends no reason trailer. */
import { ETCD_ERRORS, type ErrorReason } from "./etcd-errors.ts";

const ETCD_ERROR_PREFIX = "etcdserver: ";

const ETCD_ERRORS_BY_TEXT = new Map<string, readonly [number, ErrorReason?]>(Object.entries(ETCD_ERRORS));

const REASON_BY_MESSAGE: ReadonlyMap<string, ErrorReason> = new Map<string, ErrorReason>([
  ["context deadline exceeded", "notProposed"],
  ["election: not leader", "verdict"],
  ["election: session is expired", "verdict"],
  ["mutex: session is expired", "verdict"],
]);

export function errorReasonFromMessage(message: string): ErrorReason | null {
  if (!message.startsWith(ETCD_ERROR_PREFIX)) return REASON_BY_MESSAGE.get(message) ?? null;
  return ETCD_ERRORS_BY_TEXT.get(message.slice(ETCD_ERROR_PREFIX.length))?.[1] ?? "other";
}
