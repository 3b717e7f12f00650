import { expect, test } from "bun:test";
import { RetentionChecker } from "../../../src/backup/maintenance/ages.ts";
import { baseName, historyOf, secondMs } from "../archive/sample-names.ts";

/** Returns the seconds of the objects that are old in the last round. A round is the time of day, and the seconds since the start. The period is 100 s. */
function oldOf(seconds: readonly number[], rounds: readonly (readonly number[])[]): readonly number[] {
  const history = historyOf(
    ...seconds.map((second, at) => baseName(at + 1, { timeMs: secondMs(second), revision: second })),
  );
  let round: readonly number[] = [];
  const ages = new RetentionChecker(
    { wallMs: () => secondMs(round[0] ?? 0), monotonicMs: () => 1e6 + 1000 * (round[1] ?? 0) },
    100_000,
  );
  let old: readonly number[] = [];
  for (round of rounds) {
    const { isPastRetention } = ages.beginMaintenanceRound(history, [history], ({ index }) =>
      secondMs(seconds[index - 1] ?? 0),
    );
    old = history.objects.filter(isPastRetention).map(({ index }) => seconds[index - 1] ?? 0);
  }
  return old;
}

test.each([
  ["steps that add up to the period without the longest one", [1, 51, 101, 151], [[151]], [1]],
  ["a second less", [2, 51, 101, 151], [[151]], []],
  ["three steps of a whole period", [1, 101, 201, 301], [[301]], []],
  ["four such steps", [1, 101, 201, 301, 401], [[401]], [1]],
  ["four such steps, and one back", [1, 101, 201, 301, 201, 401], [[401]], []],
  ["an object without a time", [0, 5], [[5]], [0]],
  ["an agent whose clock is behind", [1, 51, 101, 151], [[100]], []],
  ["a period of waiting", [1], [[1], [101, 100]], [1]],
  ["a second less of waiting", [1], [[500], [599, 99]], []],
  ["steps and waiting together", [1, 51, 101], [[101], [151, 50]], [1]],
  ["a period of knowing an object from the future", [9000], [[1], [101, 100]], [9000]],
  ["a jump of the agent's clock", [1, 51, 101, 151], [[50], [500, 1]], []],
  ["a small correction of that clock", [1, 51, 101, 151], [[90], [101, 1]], [1]],
])("which objects are old after %s", (_, seconds, rounds, old) => {
  expect(oldOf(seconds, rounds)).toEqual(old);
});
