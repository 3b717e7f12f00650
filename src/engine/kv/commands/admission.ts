/**
 * Limits for new transactions. Like [Limits] of config.ini and api/etcd/kv/transaction-check.ts, they play no part in decoding or
 * applying an entry, so they may differ between members and versions. But at cluster version 1, a member may be one that cannot
 * decode more than 128 operations.
 */
import type { Command } from "./command.ts";

/** The default of --max-txn-ops, the same as etcd's. */
export const MAX_OPERATIONS = 128;

/** Limits the keys in a transaction's result, because every server holds 8 bytes for each while it applies the entry. */
export const MAX_RESULT_KEYS = 16 * 1024 * 1024;

/**
 * Adds `maxResultKeys` to a command that returns keys, so that all members enforce the same limit. Adds nothing at
 * cluster version 1, whose members would ignore the field.
 */
export function withResultLimit(command: Command, clusterVersion: number): Command {
  if (command.kind !== "operation" || clusterVersion < 2) return command;
  const { operation, maxResultKeys = MAX_RESULT_KEYS, request, routed } = command;
  const returnsKeys = operation.kind === "transaction" || operation.wantsFormer;
  return returnsKeys ? { kind: "operation", operation, maxResultKeys, request, routed } : command;
}
