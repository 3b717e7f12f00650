import { describe, expect, test } from "bun:test";
import { singleKeyRange } from "../../../../src/engine/kv/key-range.ts";
import { NO_LEASE } from "../../../../src/engine/kv/key-version.ts";
import { RevisionStore } from "../../../../src/engine/kv/store/revision-store.ts";
import { KvStateMachine, type ApplyResult } from "../../../../src/engine/kv/state-machine.ts";
import type {
  KvOperation,
  RangeOperation,
  KeyValueFieldName,
} from "../../../../src/engine/kv/txn/transaction.ts";
import { EVERY_KEY, put as putCommand, putMany } from "../command-arbitrary.ts";
import { machineFrom, sectionsOf } from "../machines.ts";
import { outcomeIn, rangeIn } from "../stores.ts";
import { encodeResult } from "../../../../src/engine/kv/txn/result-codec.ts";
import { stateDigest } from "../../../../src/sim/checks/state-digest.ts";
import { longTest } from "../../../long-test.ts";
import { apply, isZero, put, read, transaction } from "./operations.ts";

const MIB = "x".repeat(1024 * 1024);

describe("a transaction", () => {
  test("T1: takes effect in one revision", () => {
    const machine = new KvStateMachine();
    apply(machine, transaction([], [put("a", "1"), put("b", "1")]));
    expect(machine.revision).toBe(2);
    expect(machine.store.get("b")?.modRevision).toBe(2);
  });

  test.each([
    ["a lease that does not exist", put("x", "1", { lease: 7n }), "leaseNotFound"],
    ["the present value of a missing key", put("x", null), "keyNotFound"],
    ["the present lease of a missing key", put("x", "1", { lease: null }), "keyNotFound"],
    ["a missing lease and a missing key", put("x", null, { lease: 7n }), "leaseNotFound"],
    ["a future revision", read("a", { revision: 99 }), "futureRevision"],
  ] as const)("that needs %s changes nothing", (_, operation, why) => {
    const machine = new KvStateMachine();
    expect(apply(machine, transaction([], [put("a", "1"), operation]))).toBe(why);
    expect([machine.get("a"), machine.revision]).toEqual([undefined, 1]);
  });

  test("S5: may put a key and delete it, and can be restored from a snapshot then", () => {
    const machine = new KvStateMachine();
    const deletion = { kind: "delete", range: singleKeyRange("a"), wantsFormer: false } as const;
    apply(machine, transaction([], [transaction([], [put("a", "1")]), transaction([], [deletion])]));
    const restored = machineFrom(sectionsOf(machine), 1);
    expect([restored.revision, restored.get("a")]).toEqual([2, undefined]);
  });

  test("that would return too much changes nothing", () => {
    const machine = new KvStateMachine();
    for (let at = 0; at < 17; at += 1) apply(machine, put(`large/${at}`, MIB));
    const all = read("large/", { range: { start: "large/", end: null } });
    const some = { ...all, limit: 1 };
    const clear = { kind: "delete", range: all.range, wantsFormer: true } as const;
    expect(apply(machine, transaction([], [put("a", "1"), all, some, some]))).toBe("applied");
    expect(apply(machine, transaction([], [put("a", "2"), all, all]))).toBe("resultTooLarge");
    expect(apply(machine, transaction([], [all, transaction([], [clear])]))).toBe("resultTooLarge");
    expect([machine.get("a"), machine.keyCount]).toEqual(["1", 18]);
  });

  longTest(
    "T3: is refused for its result by all servers, or by none, whichever have freed the deleted keys",
    () => {
      const machine = new KvStateMachine();
      for (let at = 0; at < 31; at += 1) apply(machine, put(`large/${at}`, MIB));
      machine.apply(32, putMany(Array.from({ length: 5000 }, (_, at) => [`small/${at}`, ""])));
      const all = read("", { range: { start: "large/", end: null }, countOnly: true });
      apply(machine, { kind: "delete", range: { start: "small/", end: null }, wantsFormer: false });
      apply(machine, put("a", "1"));
      const frozen = machine.openFrozenView();
      const ids = { request: null, routed: null };
      machine.apply(35, { kind: "compact", revision: machine.revision, ...ids });
      const restored = machineFrom(sectionsOf(machine), 35);
      const results = [machine, restored].map((each) => apply(each, transaction([], [put("a", "2"), all])));
      frozen.release();
      expect(results).toEqual(["applied", "applied"]);
    },
  );

  test("that would return too much of what it has put itself changes nothing", () => {
    const machine = new KvStateMachine();
    const puts = [put("c", ""), put("b", MIB), put("a", "")];
    const reading = (key: string, times: number) =>
      transaction([], [...puts, ...Array(times).fill(read(key))]);
    expect([apply(machine, reading("b", 32)), machine.keyCount]).toEqual(["resultTooLarge", 0]);
    for (const allowed of [reading("b", 31), reading("a", 32), reading("c", 32)]) {
      expect(apply(new KvStateMachine(), allowed)).toBe("applied");
    }
  });

  test.each<[string, (key: string) => KvOperation]>([
    ["former values of puts", (key) => put(key, "", { wantsFormer: true })],
    ["the last key of a range", () => ({ ...EVERY_KEY, limit: 1, order: "descending" })],
    ["a long key", () => ({ ...EVERY_KEY, range: { start: "b", end: "c" } })],
  ])("that would return too much through %s is refused", (_, operationOn) => {
    const machine = new KvStateMachine();
    const keys = Array.from({ length: 33 }, (_, at) => `large/${at}`);
    for (const key of ["a", `b${MIB}`]) apply(machine, put(key, ""));
    for (const key of keys) apply(machine, put(key, MIB));
    expect(apply(machine, transaction([], keys.map(operationOn)))).toBe("resultTooLarge");
    expect(apply(machine, transaction([], keys.slice(2).map(operationOn)))).toBe("applied");
  });

  test("that would return too much at an older revision changes nothing", () => {
    const machine = new KvStateMachine();
    for (let at = 0; at < 17; at += 1) apply(machine, put(`large/${at}`, MIB));
    const all = read("large/", { range: { start: "large/", end: null }, revision: machine.revision });
    apply(machine, { kind: "delete", range: all.range, wantsFormer: false });
    expect(apply(machine, transaction([], [put("a", "1"), all, all]))).toBe("resultTooLarge");
  });

  test("C1: gets its first answer again when a frontend repeats it, also if it changed nothing", () => {
    const machine = new KvStateMachine();
    const create = transaction(
      [{ ...isZero("version"), range: singleKeyRange("lock") }],
      [put("lock", "mine")],
    );
    const command = {
      kind: "operation",
      operation: create,
      request: null,
      routed: { routerId: 4, routerCall: 1, pending: 1 },
    } as const;
    const first = machine.apply(1, command);
    const again = machine.apply(2, command);
    expect(first.kind).toBe("applied");
    expect(again).toEqual({ ...first, kind: "repeated" } as ApplyResult);
    const late = { ...command, routed: { routerId: 4, routerCall: 2, pending: 1 } };
    const lateAnswer = machine.apply(3, late);
    apply(machine, { kind: "delete", range: singleKeyRange("lock"), wantsFormer: false });
    expect(machine.apply(5, late)).toEqual({ ...lateAnswer, kind: "repeated" } as ApplyResult);
    expect(machine.keyCount).toBe(0);
  });
});

describe("a range", () => {
  test("for keys alone leaves their values out, and their leases unless they are sorted by value", () => {
    const machine = new KvStateMachine();
    machine.apply(1, { kind: "grantLease", lease: 7n, ttlSeconds: 10, request: null, routed: null });
    apply(machine, put("a", "1", { lease: 7n }));
    const shown = (sortBy: KeyValueFieldName): string =>
      rangeIn(machine.store, read("a", { keysOnly: true, sortBy })).versions.includedFields;
    expect([shown("key"), shown("value")]).toEqual(["keys", "keysAndLeases"]);
  });

  test("of one key gives the same answer as a longer one that has no other key", () => {
    const machine = new KvStateMachine();
    machine.apply(1, { kind: "grantLease", lease: 7n, ttlSeconds: 10, request: null, routed: null });
    apply(machine, put("a", "1", { lease: 7n }));
    apply(machine, put("a", "2", { lease: 7n }));
    apply(machine, { kind: "delete", range: singleKeyRange("a"), wantsFormer: false });
    const options: readonly Partial<RangeOperation>[] = [
      {},
      { limit: 1 },
      { countOnly: true },
      { keysOnly: true },
      { keysOnly: true, sortBy: "value", order: "descending" },
      { minModRevision: 3 },
      { maxCreateRevision: 1 },
    ];
    for (const option of options) {
      for (const revision of [0, 1, 2, 3]) {
        const [one, longer] = [singleKeyRange("a"), { start: "a", end: "b" }].map((range) =>
          encodeResult(rangeIn(machine.store, read("a", { ...option, revision, range }))),
        );
        expect(one).toEqual(longer as Buffer);
      }
    }
  });

  test("within a transaction has the next revision as soon as something has changed", () => {
    const store = new RevisionStore();
    const missing = { kind: "delete", range: singleKeyRange("b"), wantsFormer: false } as const;
    const outcome = outcomeIn(
      store,
      transaction([], [read("a"), missing, put("a", "1"), read("a"), missing]),
    );
    if (outcome.kind === "refused") throw new Error(outcome.why);
    const revisions = outcome.result.results.map(
      (result) => result.kind !== "transaction" && result.revision,
    );
    expect(revisions).toEqual([1, 1, 2, 2, 2]);
  });
});

describe("C1: a late duplicate gets the first result and changes nothing, although it could take effect now:", () => {
  const deletion = { kind: "delete", range: singleKeyRange("later"), wantsFormer: true } as const;
  const contents = [
    ["a put", { kind: "put", key: "later", value: "no" }],
    ["a batch", { kind: "putMany", writes: [{ key: "later", value: "no" }] }],
    ["a deletion of a missing key", { kind: "operation", operation: deletion }],
    ["a put with a missing lease", { kind: "operation", operation: put("later", "no", { lease: 7n }) }],
    ["a put that keeps the value of a missing key", { kind: "operation", operation: put("later", null) }],
    ["a grant", { kind: "grantLease", lease: 8n, ttlSeconds: 5 }],
    ["a grant without an id", { kind: "grantLease", lease: 0n, ttlSeconds: 5 }],
    ["a revocation of a missing lease", { kind: "revokeLease", lease: 7n }],
    ["a compaction in the future", { kind: "compact", revision: 3 }],
  ] as const;

  test.each(contents)("%s", (_, content) => {
    const machine = new KvStateMachine();
    const ids = { request: null, routed: null };
    const command = { ...content, request: null, routed: { routerId: 4, routerCall: 1, pending: 1 } };
    const first = machine.apply(1, command);
    machine.apply(2, { kind: "grantLease", lease: 7n, ttlSeconds: 10, ...ids });
    machine.apply(3, { kind: "revokeLease", lease: 8n, ...ids });
    for (let index = 4; index < 9; index += 1) machine.apply(index, putCommand("later", "yes"));
    const before = stateDigest(machine);
    const again = machine.apply(9, command);
    const firstAnswer = first.kind === "refused" ? first.why : first.kind === "applied" && first.answer;
    expect(again).toEqual({ kind: "repeated", answer: firstAnswer as never });
    expect(stateDigest(machine).replace(/^9-/, "8-")).toBe(before);
  });
});

describe("leases", () => {
  test("W4: a revoked lease deletes its keys in one revision", () => {
    const machine = new KvStateMachine();
    const ids = { request: null, routed: null };
    machine.apply(1, { kind: "grantLease", lease: 7n, ttlSeconds: 10, ...ids });
    apply(machine, put("a", "1", { lease: 7n }));
    apply(machine, put("b", "1", { lease: 7n }));
    apply(machine, put("c", "1", { lease: 7n }));
    // A put without a lease frees the key from the old one.
    apply(machine, put("c", "2"));
    machine.apply(6, { kind: "revokeLease", lease: 7n, ...ids });
    expect([machine.keyCount, machine.get("c"), machine.revision]).toEqual([1, "2", 6]);
    expect(machine.apply(7, { kind: "revokeLease", lease: 7n, ...ids })).toEqual({
      kind: "refused",
      why: "leaseNotFound",
    });
  });
});

test("C1, S5: a refused call is refused again after a snapshot, although it would succeed by then", () => {
  const machine = new KvStateMachine();
  const routed = { routerId: 1, routerCall: 1, pending: 1 };
  const command = { kind: "operation", operation: put("k", null), request: null, routed } as const;
  const first = machine.apply(1, command);
  apply(machine, put("k", "v"));
  expect(first.kind).toBe("refused");
  expect(machineFrom(sectionsOf(machine), 2).apply(3, command)).toEqual({
    kind: "repeated",
    answer: "keyNotFound",
  });
});

test("a result may have exactly 32 MiB, of the values that it returns and 256 bytes for each key", () => {
  const store = new RevisionStore();
  store.writer.put("a", "x".repeat(2 ** 19 - 512), NO_LEASE);
  store.writer.put("b", "beyond the limit", NO_LEASE);
  store.writer.commitTransaction();
  const full = Array.from({ length: 64 }, () => ({ ...EVERY_KEY, limit: 1 }));
  const deletion = { kind: "delete", range: singleKeyRange("b"), wantsFormer: false } as const;
  const outcomeOf = (...operations: KvOperation[]) => outcomeIn(store, transaction([], operations)).kind;
  expect(outcomeOf(...full.slice(1), EVERY_KEY)).toBe("refused");
  expect(outcomeOf(...full, read("b"))).toBe("refused");
  expect(outcomeOf(...full, deletion)).toBe("done");
});

test.each([
  [1024, true],
  [1025, false],
])("C1: an answer of %d bytes is remembered for a retry: %p", (bytes, isRemembered) => {
  const machine = new KvStateMachine();
  apply(machine, put("k", "x".repeat(bytes - 15)));
  const routed = { routerId: 1, routerCall: 1, pending: 1 };
  const command = {
    kind: "operation",
    operation: put("k", "", { wantsFormer: true }),
    request: null,
    routed,
  } as const;
  const first = machine.apply(2, command);
  if (first.kind !== "applied") throw new Error(first.kind);
  expect(first.long === undefined ? first.answer.response : encodeResult(first.long)).toHaveLength(bytes);
  expect(machine.apply(3, command)).toMatchObject({ answer: isRemembered ? { revision: 3 } : null });
});

test.each([..."abc"])(
  "a large put of %s counts only for the reads of that key, among other puts",
  (large) => {
    const puts = [..."bca"].map((key) => put(key, key === large ? "x".repeat(2 ** 20) : ""));
    const isRefused = (key: string): boolean => {
      const reads = Array.from({ length: 32 }, () => read(key));
      return outcomeIn(new RevisionStore(), transaction([], [...puts, ...reads])).kind === "refused";
    };
    expect([..."abc"].filter(isRefused)).toEqual([large]);
  },
);
