import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { changesKeyTwice, hasDuplicateKey } from "../../../../src/sim/model/evaluation.ts";
import { singleKeyRange } from "../../../../src/engine/kv/key-range.ts";
import { NO_LEASE } from "../../../../src/engine/kv/key-version.ts";
import type { KvOperation, TxnOperation } from "../../../../src/engine/kv/txn/transaction.ts";
import {
  checkOpCountAndDuplicateKeys,
  throwIfTooManyScansCoverOneKey,
} from "../../../../src/api/etcd/kv/transaction-check.ts";
import { EVERY_KEY } from "../../../engine/kv/command-arbitrary.ts";
import { longTest } from "../../../long-test.ts";

const put = (key: string): KvOperation => ({
  kind: "put",
  key,
  value: "",
  lease: NO_LEASE,
  wantsFormer: false,
});

const remove = (start: string, end?: string | null): KvOperation => ({
  kind: "delete",
  range: end === undefined ? singleKeyRange(start) : { start, end },
  wantsFormer: false,
});

function transaction(success: readonly KvOperation[], failure: readonly KvOperation[] = []): TxnOperation {
  return { kind: "transaction", compare: [], success, failure };
}

function refusalOf(operation: TxnOperation): string | null {
  try {
    checkOpCountAndDuplicateKeys(operation);
    return null;
  } catch (error) {
    return (error as Error).message;
  }
}

const DUPLICATE = "etcdserver: duplicate key given in txn request";

test.each([
  ["two puts", transaction([put("a"), put("a")])],
  ["two puts if the comparison fails", transaction([], [put("a"), put("a")])],
  ["a put and a deletion", transaction([put("a"), remove("a")])],
  ["a deletion of a range, and a put in it", transaction([remove("a", "b"), put("aa")])],
  ["a deletion of all later keys, and a put of one", transaction([remove("a", null), put("b")])],
  ["a put, and a deletion in an inner transaction", transaction([put("a"), transaction([remove("a")])])],
  [
    "a deletion and then a put in two inner transactions",
    transaction([transaction([remove("a")]), transaction([put("a")])]),
  ],
  ["puts in two inner transactions", transaction([transaction([], [put("a")]), transaction([put("a")])])],
])("a transaction may not change a key twice: %s", (_, operation) => {
  expect(refusalOf(operation)).toBe(DUPLICATE);
});

test.each([
  ["puts in both branches", transaction([put("a")], [put("a")])],
  ["puts in both branches of an inner one", transaction([transaction([put("a")], [put("a")])])],
  ["deletions that overlap", transaction([remove("a"), remove("a", "c"), transaction([remove("b")])])],
  ["a deletion beside a put", transaction([remove("a", "b"), put("b")])],
  ["a deletion of an empty range", transaction([put("b"), remove("c", "a")])],
])("a transaction may have %s", (_, operation) => {
  expect(refusalOf(operation)).toBeNull();
});

test("the check agrees with the simulator's model, which compares all pairs of operations", () => {
  const key = fc.constantFrom("a", "b", "c", "d", "e");
  const { nested } = fc.letrec<{ operation: KvOperation; nested: TxnOperation }>((tie) => ({
    operation: fc.oneof(
      { maxDepth: 3 },
      key.map(put),
      fc.tuple(key, fc.constantFrom(undefined, null, "c")).map(([start, end]) => remove(start, end)),
      { weight: 2, arbitrary: tie("nested") },
    ),
    nested: fc
      .tuple(fc.array(tie("operation"), { maxLength: 3 }), fc.array(tie("operation"), { maxLength: 1 }))
      .map(([success, failure]) => transaction(success, failure)),
  }));
  const property = fc.property(nested, (operation) => {
    if (hasDuplicateKey(operation)) expect(refusalOf(operation)).toBe(DUPLICATE);
    else expect(checkOpCountAndDuplicateKeys(operation).deletesOwnPut).toBe(changesKeyTwice(operation));
  });
  fc.assert(property, { numRuns: 1000 });
});

test("a transaction may not have so many operations that a server would stop to check them", () => {
  const inner = transaction(Array.from({ length: 64 }, (_, at) => put(`${at}`)));
  const full = transaction(Array<KvOperation>(64).fill(inner));
  expect(refusalOf(full)).toBe("etcdserver: too many operations in txn request");
});

test.each<[string, KvOperation]>([
  ["deletions", remove("b", "c")],
  ["ranges", EVERY_KEY],
  ["reads of an old version", { ...EVERY_KEY, range: singleKeyRange("b"), revision: 2 }],
  [
    "comparisons",
    {
      ...transaction([]),
      compare: [{ range: EVERY_KEY.range, field: "version", relation: "equal", operand: 0 }],
    },
  ],
])("I4: a transaction may scan a key 384 times: %s", (_, scan) => {
  const most = transaction([...Array<KvOperation>(384).fill(scan), remove("z", "a")]);
  expect(() => throwIfTooManyScansCoverOneKey(most)).not.toThrow();
  expect(() => throwIfTooManyScansCoverOneKey(transaction([most], [scan]))).toThrow(
    "too many operations in txn request",
  );
});

test("adjacent ranges and single keys do not count as repeated scans", () => {
  const operations = [remove("a", "b"), remove("b", "c"), remove("b")];
  const all = operations.flatMap((operation) => Array<KvOperation>(32).fill(operation));
  expect(() => throwIfTooManyScansCoverOneKey(transaction(all), 32)).not.toThrow();
});

longTest("a raised limit admits a transaction of many operations, and still finds a repeated key", () => {
  const limits = { maxOperations: 20_000, maxBytes: Infinity };
  const many = Array.from({ length: 19_999 }, (_, at) => (at % 2 === 0 ? put(`${at}`) : remove(`${at}`)));
  expect(() => checkOpCountAndDuplicateKeys(transaction(many, many), limits)).not.toThrow();
  expect(() => checkOpCountAndDuplicateKeys(transaction([...many, remove("500")]), limits)).toThrow(
    DUPLICATE,
  );
});
