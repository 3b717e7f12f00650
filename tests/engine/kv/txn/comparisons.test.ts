import { describe, expect, test } from "bun:test";
import { MessageCursor } from "../../../../src/base/protobuf/message-cursor.ts";
import { singleKeyRange } from "../../../../src/engine/kv/key-range.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { decodeOperation, encodeOperation } from "../../../../src/engine/kv/txn/transaction-codec.ts";
import type { TxnOperation } from "../../../../src/engine/kv/txn/transaction.ts";
import { outcomeIn } from "../stores.ts";
import { apply, isZero, put, transaction } from "./operations.ts";

describe("comparisons", () => {
  test("a missing key has the numbers 0 and no value, not even another one", () => {
    const machine = new KvStateMachine();
    const numbers = ["version", "createRevision", "modRevision"] as const;
    apply(machine, transaction(numbers.map(isZero), [put("a", "yes")], [put("a", "no")]));
    const value = {
      range: singleKeyRange("missing"),
      field: "value",
      relation: "notEqual",
      operand: "x",
    } as const;
    apply(machine, transaction([value], [put("b", "yes")], [put("b", "no")]));
    expect([machine.get("a"), machine.get("b")]).toEqual(["yes", "no"]);
  });

  test("all keys of a range must match", () => {
    const machine = new KvStateMachine();
    apply(machine, put("k1", "x"));
    apply(machine, put("k2", "y"));
    const all = { range: { start: "k", end: "l" }, field: "value", relation: "equal", operand: "x" } as const;
    apply(machine, transaction([all], [put("found", "all")], [put("found", "some")]));
    expect(machine.get("found")).toBe("some");
  });

  test("transactions within a transaction compare with the store as it was before", () => {
    const machine = new KvStateMachine();
    const inner = transaction(
      [{ ...isZero("version"), range: singleKeyRange("a") }],
      [put("b", "new")],
      [put("b", "old")],
    );
    apply(machine, transaction([], [put("a", "1"), inner]));
    expect(machine.get("b")).toBe("new");
  });
});

test.each([
  ["equal", [2]],
  ["notEqual", [1, 3]],
  ["greater", [1]],
  ["less", [3]],
] as const)("revision 2 is %s for the operands %j", (relation, operands) => {
  const machine = new KvStateMachine();
  apply(machine, put("k", ""));
  const holds = (operand: number): boolean => {
    const outcome = outcomeIn(
      machine.store,
      transaction([{ range: singleKeyRange("k"), field: "modRevision", relation, operand }], []),
    );
    return outcome.kind === "done" && outcome.result.succeeded;
  };
  expect([1, 2, 3].filter(holds)).toEqual([...operands]);
});

test.each([3, 600, 70_000])(
  "a value of %d bytes compares as its bytes do, with operands of any length",
  (length) => {
    const machine = new KvStateMachine();
    const start = "v".repeat(length - 1);
    const value = `${start}\x80`;
    apply(machine, put("k", value));
    for (const operand of ["", "w", start, `${start}\x7f`, value, `${start}\xff`, `${value}\0`]) {
      const expected = {
        equal: value === operand,
        notEqual: value !== operand,
        less: value < operand,
        greater: value > operand,
      };
      for (const relation of ["equal", "notEqual", "less", "greater"] as const) {
        const sent = encodeOperation(
          transaction([{ range: singleKeyRange("k"), field: "value", relation, operand }], []),
        );
        const decoded = decodeOperation(new MessageCursor(sent)) as TxnOperation;
        expect(encodeOperation(decoded).equals(sent)).toBe(true);
        expect(outcomeIn(machine.store, decoded)).toMatchObject({
          result: { succeeded: expected[relation] },
        });
      }
    }
  },
);
