import { singleKeyRange } from "../../../../src/engine/kv/key-range.ts";
import { NO_LEASE } from "../../../../src/engine/kv/key-version.ts";
import type { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import type {
  TxnComparison,
  KvOperation,
  PutOperation,
  RangeOperation,
  TxnOperation,
} from "../../../../src/engine/kv/txn/transaction.ts";
import { EVERY_KEY } from "../command-arbitrary.ts";

export function put(key: string, value: string | null, more: Partial<PutOperation> = {}): PutOperation {
  return { kind: "put", key, value, lease: NO_LEASE, wantsFormer: false, ...more };
}

export function read(key: string, more: Partial<RangeOperation> = {}): RangeOperation {
  return { ...EVERY_KEY, range: singleKeyRange(key), ...more };
}

export function transaction(
  compare: readonly TxnComparison[],
  success: readonly KvOperation[],
  failure: readonly KvOperation[] = [],
): TxnOperation {
  return { kind: "transaction", compare, success, failure };
}

/** Applies the operation, and returns the kind of its result. */
export function apply(machine: KvStateMachine, operation: Exclude<KvOperation, RangeOperation>): string {
  const command = { kind: "operation", operation, request: null, routed: null } as const;
  const result = machine.apply(machine.appliedIndex + 1, command);
  return result.kind === "refused" ? result.why : result.kind;
}

export function isZero(field: "version" | "createRevision" | "modRevision"): TxnComparison {
  return { range: singleKeyRange("missing"), field, relation: "equal", operand: 0 };
}
