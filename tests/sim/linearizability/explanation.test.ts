import { describe, expect, setDefaultTimeout, test } from "bun:test";

import { requireDefined } from "../../../src/base/assert.ts";
import { OperationHistory, describeOperation } from "../../../src/sim/linearizability/history.ts";
import { checkLinearizability, type Verdict } from "../../../src/sim/linearizability/linearizability.ts";
import { UnlinearizedAccesses, SearchBudget } from "../../../src/sim/linearizability/pending-accesses.ts";
import { Random } from "../../../src/base/random.ts";
import {
  modelKeyHistoryAsRegister,
  type RegisterValue,
} from "../../../src/sim/linearizability/register-access.ts";
import { VisitedStates } from "../../../src/sim/linearizability/linearization-search.ts";
import { longTest } from "../../long-test.ts";
import { generateHistory, withWrongRead, type HistoryOptions } from "./generated-history.ts";
import { parseHistory } from "./history-notation.ts";

/** Far more than the second that the longest test takes. */
setDefaultTimeout(1_200_000);

/** 5,000 operations on one key by 20 clients, each put with a value of its own. */
const LARGE: HistoryOptions = {
  operationCount: 5_000,
  clientCount: 20,
  valueCount: null,
  unknownShare: 0.05,
  putShare: 0.5,
  swapShare: 0,
  maxDelay: 100,
};

function explanationOf(verdict: Verdict): readonly string[] {
  return verdict.kind === "violation" ? verdict.explanation : [];
}

describe("an explanation", () => {
  test("names the operation that makes the history a violation, the order before it, and the obstacles", () => {
    const verdict = checkLinearizability(
      parseHistory("a: put 1 [0,5]  b: put 2 [10,15]  c: get 1 [20,25]  a: put 3 [30,35]  b: get 3 [40,45]"),
    );
    expect(verdict).toEqual({
      kind: "violation",
      key: "x",
      explanation: [
        `key "x" is linearizable until this completes:`,
        `  c: get -> "1" [20, 25]`,
        `The longest order found has 1 operation:`,
        `  a: put "1" [0, 5]`,
        `Then the value is "1", and none of these can come next:`,
        `  b: put "2" [10, 15]: would overwrite "1", which is still needed`,
        `  c: get -> "1" [20, 25]: comes after b: put "2" [10, 15]`,
      ],
    });
  });

  test("says that no operation wrote the value", () => {
    const verdict = checkLinearizability(parseHistory("a: put 1 [0,5]  b: put 7 [0,!]  c: get 7 [6,8]"));
    expect(explanationOf(verdict).at(-1)).toBe(
      `  c: get -> "7" [6, 8]: no operation is left that writes "7"`,
    );
  });

  longTest("is short and names the only wrong answer among thousands of operations", () => {
    const before = generateHistory(new Random(1), LARGE);
    const wrong = parseHistory(
      "z: put old [200000,200001]  z: put new [200002,200003]  z: get old [200004,200005]",
    );
    const after = Array.from({ length: 2_000 }, (_, i) => `z: put later${i} [${300_000 + i},${300_002 + i}]`);
    const lines = explanationOf(
      checkLinearizability([...before, ...wrong, ...parseHistory(after.join(" "))]),
    );
    expect(lines.slice(0, 2)).toEqual([
      `key "x" is linearizable until this completes:`,
      `  z: get -> "old" [200004, 200005]`,
    ]);
    expect(lines.length).toBeLessThan(35);
  });

  test("I1: prints values with newlines, and long values, on one short line", () => {
    const history = new OperationHistory();
    history.beginPut(
      { client: "a", key: "x\n", invokedAt: 0 },
      `\n"${"long".repeat(100)}`,
    )({ kind: "ok", completedAt: 1 });
    history.beginGet({ client: "a", key: "x\n", invokedAt: 2 })({ kind: "ok", completedAt: 3, value: null });
    const lines = explanationOf(checkLinearizability(history.operations));
    expect(lines.length).toBeGreaterThan(4);
    for (const line of lines) expect(line).toMatch(/^.{1,120}$/);
  });

  test("is the same every time", () => {
    const operations = parseHistory("a: put 1 [0,9]  b: put 2 [0,9]  c: get 1 [10,11]  d: get 2 [12,13]");
    expect(checkLinearizability(operations)).toEqual(checkLinearizability(operations));
    expect(explanationOf(checkLinearizability(operations))).not.toEqual([]);
  });
});

describe("the step budget", () => {
  test("ends a check as undecided, not as passed", () => {
    const operations = generateHistory(new Random(1), LARGE);
    expect(checkLinearizability(operations, { maxSteps: 1_000 })).toEqual({ kind: "undecided", key: "x" });
  });

  test("does not hide a violation on another key", () => {
    const undecided = generateHistory(new Random(1), LARGE);
    const wrong = parseHistory("a: get y=1 [0,1]");
    const verdict = checkLinearizability([...undecided, ...wrong], { maxSteps: 1_000 });
    expect(verdict).toMatchObject({ kind: "violation", key: "y" });
  });

  for (const [what, options, stepsPerOperation] of [
    ["20 clients, 5 % unknown", LARGE, 100],
    ["50 clients, 20 % unknown", { ...LARGE, clientCount: 50, unknownShare: 0.2 }, 300],
    ["values that repeat", { ...LARGE, valueCount: 10 }, 1_000],
    [
      "values that repeat, 50 clients, 20 % unknown",
      { ...LARGE, valueCount: 10, clientCount: 50, unknownShare: 0.2 },
      3_000,
    ],
    ["swaps of values that repeat", { ...LARGE, valueCount: 5, swapShare: 0.3 }, 1_000],
  ] as const) {
    longTest(`is enough for thousands of operations on one key: ${what}`, () => {
      for (let seed = 0; seed < 2; seed += 1) {
        const operations = generateHistory(new Random(seed), options);
        const verdict = checkLinearizability(operations, { maxSteps: stepsPerOperation * operations.length });
        expect(verdict).toEqual({ kind: "linearizable" });
      }
    });
  }

  longTest("is enough to find a violation if all values are distinct", () => {
    for (let seed = 0; seed < 3; seed += 1) {
      const random = new Random(seed);
      const wrong = withWrongRead(random, generateHistory(random, LARGE), String(random.int(0, 4_999)));
      expect(checkLinearizability(wrong ?? [], { maxSteps: 500_000 }).kind).toBe("violation");
    }
    const pairs = Array.from({ length: 40 }, (_, i) => `p${i}: put ${i} [0,900]  g${i}: get ${i} [0,900]`);
    const wrong = "z: put old [100,101]  z: put new [102,103]  z: get old [104,105]";
    const verdict = checkLinearizability(parseHistory(`${pairs.join(" ")} ${wrong}`), { maxSteps: 50_000 });
    expect(verdict.kind).toBe("violation");
  });

  longTest("is enough to find a value that was never written, even if values repeat", () => {
    const operations = generateHistory(new Random(1), { ...LARGE, valueCount: 10 });
    const wrong = withWrongRead(new Random(1), operations, "from nowhere");
    expect(checkLinearizability(wrong ?? [], { maxSteps: 500_000 }).kind).toBe("violation");
  });

  test("is enough for hundreds of concurrent unknown puts of a few values", () => {
    const history = new OperationHistory();
    const put = (i: number) => history.beginPut({ client: `u${i}`, key: "x", invokedAt: 0 }, String(i % 3));
    for (let i = 0; i < 300; i += 1) put(i);
    for (let i = 0; i < 300; i += 1) {
      const get = history.beginGet({ client: "r", key: "x", invokedAt: 2 * i });
      get({ kind: "ok", completedAt: 2 * i + 1, value: String((i * 7) % 3) });
    }
    expect(checkLinearizability(history.operations)).toEqual({ kind: "linearizable" });
    const last = history.beginGet({ client: "r", key: "x", invokedAt: 1_000 });
    last({ kind: "ok", completedAt: 1_001, value: null });
    expect(checkLinearizability(history.operations).kind).toBe("violation");
  });
});

describe("visited states", () => {
  test("cover the states that differ only in having more unknown writes placed", () => {
    const text =
      "a: put 1 [0,?]  b: put 2 [0,?]  c: put 1 [0,9]  c: put 2 [0,9]  d: get 1 [5,9]  d: get 2 [5,9]";
    const budget = new SearchBudget(10_000);
    const { accesses, initialValue } = modelKeyHistoryAsRegister(parseHistory(text));
    const states = new VisitedStates(budget);
    const pending = new UnlinearizedAccesses(accesses, budget);
    const [one, two, known] = [0, 1, 2] as const;
    const isNew = (placed: readonly number[], held: RegisterValue | null = null): boolean => {
      pending.rewindTo(0);
      for (const i of placed) pending.linearize(requireDefined(accesses[i], "an access"));
      return states.addIfUnexplored(pending, held);
    };
    expect(isNew([one])).toBe(true);
    expect(isNew([one])).toBe(false);
    expect(isNew([two])).toBe(true);
    expect(isNew([one, two])).toBe(false);
    expect(isNew([one], initialValue)).toBe(true);
    expect(isNew([one, known])).toBe(true);
    expect(isNew([])).toBe(true);
  });
});

describe("a history", () => {
  test("has unknown and unanswered operations until their result is recorded", () => {
    const history = new OperationHistory();
    history.beginPut({ client: "a", key: "x", invokedAt: 0 }, "1");
    history.beginGet({ client: "b", key: "x", invokedAt: 1 });
    history.beginCompareAndSwap({ client: "c", key: "x", invokedAt: 2 }, null, "2");
    expect(history.operations.map(describeOperation)).toEqual([
      `a: put "1" unknown [0, …)`,
      `b: get unanswered [1, …)`,
      `c: swap missing for "2" unknown [2, …)`,
    ]);
  });

  test("refuses a second result, and the checker a result before the invocation", () => {
    const history = new OperationHistory();
    const settle = history.beginPut({ client: "a", key: "x", invokedAt: 5 }, "1");
    settle({ kind: "ok", completedAt: 4 });
    expect(() => settle({ kind: "failed" })).toThrow("two results");
    expect(() => checkLinearizability(history.operations)).toThrow("impossible times");
  });
});
