import { expect, test } from "bun:test";
import { checkClusterV1TransactionLimits } from "../../../../src/api/legacy/first-version-limits.ts";
import { singleKeyRange } from "../../../../src/engine/kv/key-range.ts";
import { NO_LEASE } from "../../../../src/engine/kv/key-version.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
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
    "a put and a deletion in two inner transactions",
    transaction([transaction([put("a")]), transaction([remove("a")])]),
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

test("a transaction may not have so many operations that a server would stop to check them", () => {
  const inner = transaction(Array.from({ length: 64 }, (_, at) => put(`${at}`)));
  const full = transaction(Array<KvOperation>(64).fill(inner));
  expect(refusalOf(full)).toBe("etcdserver: too many operations in txn request");
});

test("I4: a transaction that compares many ranges of many keys is refused at cluster version 1 only", () => {
  const machine = new KvStateMachine();
  const writes = Array.from({ length: 4000 }, (_, n) => ({ key: `k${n}`, value: "" }));
  machine.apply(1, { kind: "putMany", writes, request: null, routed: null });
  const all = {
    range: { start: "k", end: null },
    field: "version",
    relation: "greater",
    operand: 0,
  } as const;
  const comparing = (times: number): TxnOperation => {
    const compare = Array.from({ length: times }, () => all);
    return transaction([{ ...transaction([]), compare }]);
  };
  expect(() => checkClusterV1TransactionLimits(machine, comparing(25))).not.toThrow();
  expect(() => checkClusterV1TransactionLimits(machine, comparing(26))).toThrow(
    "too many operations in txn request",
  );
  machine.apply(2, {
    kind: "clusterInfo",
    change: { kind: "version", version: 2 },
    request: null,
    routed: null,
  });
  expect(() => checkClusterV1TransactionLimits(machine, comparing(128))).not.toThrow();
});

const atFirstVersion = (each: TxnOperation): void =>
  checkClusterV1TransactionLimits(new KvStateMachine(), each);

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
])("I4: a transaction may scan a key 384 times, and 32 times at cluster version 1: %s", (_, scan) => {
  for (const [times, check] of [
    [384, throwIfTooManyScansCoverOneKey],
    [32, atFirstVersion],
  ] as const) {
    const most = transaction([...Array<KvOperation>(times).fill(scan), remove("z", "a")]);
    expect(() => check(most)).not.toThrow();
    expect(() => check(transaction([most], [scan]))).toThrow("too many operations in txn request");
  }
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
