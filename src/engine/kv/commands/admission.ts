/**
 * Limits that a transaction must meet before it is proposed. More are in config.ini and
 * api/etcd/kv/transaction-check.ts. None of them is consulted when a log entry is decoded or applied, so they may
 * differ between members and releases.
 */
import { memoryShares } from "../../../base/process/memory-shares.ts";
import type { Command } from "./command.ts";

/** The default of --max-txn-ops, the same as etcd's. */
export const DEFAULT_MAX_TXN_OPS = 128;

/**
 * The maximum number of keys in a transaction's result. It bounds memory: every member needs 8 bytes per key while it
 * applies the transaction.
 */
export const MAX_RESULT_KEYS = 16 * 1024 * 1024;
export const BYTES_PER_RESULT_KEY = 8;

/** Returns the limit for this member, which is lower if such a result would exceed its memory for requests and answers. */
export function maxResultKeysInMemory(): number {
  return Math.min(MAX_RESULT_KEYS, Math.floor(memoryShares.get().trafficBytes / BYTES_PER_RESULT_KEY));
}

/** Adds `maxResultKeys` to a command that returns keys, so that all members enforce the same limit. */
export function withMaxResultKeys(command: Command): Command {
  if (command.kind !== "operation") return command;
  const { operation, maxResultKeys = maxResultKeysInMemory(), request, routed } = command;
  const returnsKeys = operation.kind === "transaction" || operation.wantsFormer;
  return returnsKeys ? { kind: "operation", operation, maxResultKeys, request, routed } : command;
}
