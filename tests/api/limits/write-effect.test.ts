import { expect, test } from "bun:test";
import {
  effectIfAppliedNow,
  netQuotaUsageChange,
  writeEffectOfAllTxnBranches,
} from "../../../src/api/limits/write-effect.ts";
import { prefixKeyRange } from "../../../src/engine/kv/key-range.ts";
import { NO_LEASE } from "../../../src/engine/kv/key-version.ts";
import type { KvOperation } from "../../../src/engine/kv/txn/transaction.ts";
import { Stamped } from "../../engine/kv/history/stamped.ts";

function put(key: string, value: string): KvOperation {
  return { kind: "put", key, value, lease: NO_LEASE, wantsFormer: false };
}

test.each([
  [1, -100],
  [1000, 53],
])(
  "Q2: a branch that shrinks a value gets credit only if it is known to run (%d compared keys)",
  (keys, bytes) => {
    const machine = new Stamped();
    machine.put("a/1", "x".repeat(100), 1);
    for (let n = 0; n < keys; n++) machine.put(`compared/${n}`, "v", 1);
    const operation: KvOperation = {
      kind: "transaction",
      compare: [{ range: prefixKeyRange("compared/"), field: "version", relation: "equal", operand: 1 }],
      success: [put("a/1", "")],
      failure: [put("a/2", "x".repeat(50))],
    };
    const command = { kind: "operation", operation, request: null, routed: null } as const;
    const effect = effectIfAppliedNow(machine.store, command, writeEffectOfAllTxnBranches(command));
    expect(netQuotaUsageChange(machine.store, "a/", effect).bytes).toBe(bytes);
  },
);
