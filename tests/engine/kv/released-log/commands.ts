/** Short forms of the commands in recorded logs. */
import type { AuthChange } from "../../../../src/engine/kv/auth/auth-change.ts";
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import type { KvOperation, PutOperation, TxnOperation } from "../../../../src/engine/kv/txn/transaction.ts";

export const IDS = { request: null, routed: null };
const REFUSED: Command = { kind: "compact", revision: 0, ...IDS };

export const times = <T>(length: number, make: (at: number) => T): T[] =>
  Array.from({ length }, (_, at) => make(at));
export const put = (key: string, length: number): Command => ({
  kind: "put",
  key,
  value: "é".repeat(length),
  ...IDS,
});
export const set = (key: string, lease = 0n): PutOperation => ({
  kind: "put",
  key,
  value: "",
  lease,
  wantsFormer: true,
});
export const all = (...success: KvOperation[]): TxnOperation => ({
  kind: "transaction",
  compare: [],
  success,
  failure: [],
});
export const run = (operation: PutOperation | TxnOperation): Command => ({
  kind: "operation",
  operation,
  ...IDS,
});
export const nested = (depth: number): TxnOperation => (depth === 0 ? all() : all(nested(depth - 1)));
export const compact = (revision: number): Command => ({ kind: "compact", revision, ...IDS });
export const grant = (lease: bigint): Command => ({ kind: "grantLease", lease, ttlSeconds: 1, ...IDS });
export const auth = (change: AuthChange): Command => ({ kind: "auth", change, ...IDS });
export const alarm = (type: number, isActive: boolean): Command => ({
  kind: "clusterInfo",
  change: { kind: "alarm", alarm: { member: "1", type }, isActive },
  ...IDS,
});
export const call = (
  routerId: number,
  routerCall: number,
  pending: number,
  command: Command = REFUSED,
): Command => ({ ...command, routed: { routerId, routerCall, pending } });
