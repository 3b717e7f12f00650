import { expect, test } from "bun:test";
import { WorkBudget } from "../../../../src/engine/kv/steps.ts";
import { RevisionStore } from "../../../../src/engine/kv/store/revision-store.ts";
import { runTransaction } from "../../../../src/engine/kv/txn/transaction-run.ts";
import { put, transaction } from "./operations.ts";

function pausesIn(putCount: number): number {
  const store = new RevisionStore();
  const run = {
    store,
    writer: store.writer,
    workBudget: new WorkBudget(100),
    readRevision: Infinity,
    maxResultKeys: Infinity,
  };
  const puts = Array.from({ length: putCount }, (_, at) => put(`k${at}`, "v"));
  return [...runTransaction(run, transaction([], puts))].length;
}

test("I4: a transaction pauses after many operations, and not after a few", () => {
  expect(pausesIn(3)).toBe(0);
  expect(pausesIn(128)).toBeWithin(1, 20);
});
