import { expect, setDefaultTimeout, test } from "bun:test";

import {
  OperationHistory,
  describeOperation,
  type HistoryOperation,
  type Value,
} from "../../../src/sim/linearizability/history.ts";
import { checkLinearizability } from "../../../src/sim/linearizability/linearizability.ts";
import { Random } from "../../../src/base/random.ts";
import { longTest } from "../../long-test.ts";
import { generateHistory, withWrongRead, type HistoryOptions } from "./generated-history.ts";
import { isLinearizable } from "./brute-force-checker.ts";

/** Far more than the second that these tests take. */
setDefaultTimeout(1_200_000);

const HISTORIES = 2_000;

const SMALL: HistoryOptions = {
  operationCount: 7,
  clientCount: 4,
  valueCount: 3,
  unknownShare: 0.2,
  putShare: 0.45,
  swapShare: 0,
  maxDelay: 4,
};

interface Tally {
  linearizable: number;
  violation: number;
}

/** Requires that both checkers agree, and counts the verdicts. */
function compare(operations: readonly HistoryOperation[], tally: Tally): void {
  const { kind } = checkLinearizability(operations);
  const expected = isLinearizable(operations) ? "linearizable" : "violation";
  if (kind !== expected) {
    throw new Error(`${kind}, not ${expected}:\n${operations.map(describeOperation).join("\n")}`);
  }
  tally[expected] += 1;
}

function expectBothVerdicts({ linearizable, violation }: Tally, atLeast: number): void {
  expect(Math.min(linearizable, violation)).toBeGreaterThan(atLeast * (linearizable + violation));
}

/** Returns a history with random times and random answers. */
function anyHistory(
  random: Random,
  keys: readonly [string, ...string[]],
  swaps: boolean,
): readonly HistoryOperation[] {
  const history = new OperationHistory();
  const count = random.int(2, 7);
  for (let i = 0; i < count; i += 1) {
    const invokedAt = random.int(0, 10);
    const invocation = { client: `c${i}`, key: random.pick(keys), invokedAt };
    const completedAt = invokedAt + random.int(0, 8);
    const value = String(random.int(1, 3));
    const seen: Value = random.chance(0.15) ? null : String(random.int(1, 3));
    const draw = random.int(1, swaps ? 14 : 10);
    if (draw <= 4) history.beginGet(invocation)({ kind: "ok", completedAt, value: seen });
    else if (draw <= 7) history.beginPut(invocation, value)({ kind: "ok", completedAt });
    else if (draw <= 9) history.beginPut(invocation, value);
    else if (draw === 10) history.beginPut(invocation, value)({ kind: "failed" });
    else if (draw === 11) history.beginCompareAndSwap(invocation, seen, value);
    else if (draw <= 13)
      history.beginCompareAndSwap(invocation, seen, value)({ kind: "swapped", completedAt });
    else {
      const answer = { kind: "notSwapped", completedAt, value: String(random.int(1, 3)) } as const;
      history.beginCompareAndSwap(invocation, seen, value)(answer);
    }
  }
  return history.operations;
}

for (const [what, keys, swaps] of [
  ["puts and gets of one key", ["x"], false],
  ["puts and gets of two keys", ["x", "y"], false],
  ["puts, gets and swaps", ["x"], true],
] as const) {
  test(`both checkers agree on random small histories: ${what}`, () => {
    const tally = { linearizable: 0, violation: 0 };
    for (let seed = 0; seed < HISTORIES; seed += 1) compare(anyHistory(new Random(seed), keys, swaps), tally);
    expectBothVerdicts(tally, 0.25);
  });
}

for (const swapShare of [0, 0.3]) {
  const what = swapShare === 0 ? "puts and gets" : "puts, gets and swaps";
  longTest(
    `the history of a real register is linearizable, and both checkers agree when a read is wrong: ${what}`,
    () => {
      const tally = { linearizable: 0, violation: 0 };
      for (let seed = 0; seed < HISTORIES; seed += 1) {
        const random = new Random(seed, 1);
        const valid = generateHistory(random, { ...SMALL, swapShare, valueCount: random.int(0, 3) || null });
        expect(checkLinearizability(valid)).toEqual({ kind: "linearizable" });
        const wrong = withWrongRead(random, valid, random.chance(0.2) ? null : String(random.int(0, 6)));
        if (wrong !== null) compare(wrong, tally);
      }
      expectBothVerdicts(tally, 0.1);
    },
  );
}
