import { expect, spyOn, test } from "bun:test";
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { DEFAULT_STORE_TUNING } from "../../../../src/engine/kv/store/tuning.ts";
import { encodeResult } from "../../../../src/engine/kv/txn/result-codec.ts";
import type { KvOperation } from "../../../../src/engine/kv/txn/transaction.ts";
import { EVERY_KEY, put, putMany, routedCall } from "../command-arbitrary.ts";
import { applyAll } from "../machines.ts";
import { tidy } from "../stores.ts";

const WRITE: KvOperation = { kind: "put", key: "new", value: "1", lease: 0n, wantsFormer: false };
const DELETE: KvOperation = { kind: "delete", range: { start: "k10", end: "k11" }, wantsFormer: true };

function transaction(...success: KvOperation[]) {
  return { kind: "transaction", compare: [], success, failure: [] } as const;
}

/** Applies a transaction twice, and reads its answer after further writes and a compaction. */
function run(stepKeys: number, operations: KvOperation[]) {
  const machine = new KvStateMachine(undefined, { ...DEFAULT_STORE_TUNING, stepKeys });
  const { store } = machine;
  applyAll(machine, [
    putMany(Array.from({ length: 1500 }, (_, n) => [`k${n}`, "v"] as const)),
    put("a", "1"),
  ]);
  const visits = spyOn(store, "visitKeysAt");
  const command: Command = {
    kind: "operation",
    operation: transaction(...operations),
    maxResultKeys: 10_000,
    request: null,
    routed: routedCall(1, 1),
  };
  const result = machine.apply(3, command);
  const hasSearched = visits.mock.calls.length > 0;
  const repetition = machine.apply(4, command);
  store.pin(2);
  applyAll(machine, [
    put("k5", "later"),
    put("b", "later"),
    { kind: "compact", revision: 6, request: null, routed: null },
  ]);
  tidy(store);
  const answer = result.kind === "applied" && result.long !== undefined ? encodeResult(result.long) : result;
  return { hasSearched, answer, repetition };
}

test.each<[string, KvOperation[], boolean]>([
  ["after a write", [WRITE, EVERY_KEY], false],
  ["before a write", [EVERY_KEY, DELETE], false],
  ["in a nested transaction", [DELETE, transaction(EVERY_KEY)], false],
  ["at an old revision", [WRITE, { ...EVERY_KEY, revision: 2 }, DELETE], false],
  [
    "with an order and a limit",
    [WRITE, { ...EVERY_KEY, limit: 1200, order: "descending", keysOnly: true }],
    false,
  ],
  ["between two writes", [WRITE, transaction(EVERY_KEY), DELETE], true],
  ["with bounds", [WRITE, { ...EVERY_KEY, maxModRevision: 2 }], true],
  ["with an answer that is remembered", [WRITE, { ...EVERY_KEY, limit: 20 }], true],
])("D1: a long range %s has the same answers as one that is read at once", (_, operations, hasSearched) => {
  expect(run(8, operations)).toEqual({ ...run(10_000, operations), hasSearched });
});
