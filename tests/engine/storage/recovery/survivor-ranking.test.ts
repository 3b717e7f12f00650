import { expect, test } from "bun:test";
import {
  type SurvivorRankCriteria,
  isLogLessUpToDate,
  rankSurvivors,
  rankCriteriaFromStatus,
} from "../../../../src/engine/storage/recovery/survivor-ranking.ts";

function log(
  term: number | undefined,
  index: number,
  more: Partial<SurvivorRankCriteria> = {},
): SurvivorRankCriteria {
  return { last: { term, index }, damagedValues: 0, mayVote: true, ...more };
}

test.each<[string, SurvivorRankCriteria[], number[]]>([
  ["the longest log", [log(2, 96), log(2, 100), log(2, 50)], [1, 0, 2]],
  ["a later term before a longer log", [log(2, 100), log(3, 90)], [1, 0]],
  ["the longest log, if a member reports no term", [log(3, 90), log(2, 95), log(undefined, 100)], [2, 1, 0]],
  ["a longer log before intact values", [log(2, 9, { damagedValues: 1 }), log(2, 8)], [0, 1]],
  [
    "intact values among equal logs",
    [log(2, 9, { damagedValues: 1 }), log(2, 9, { mayVote: false })],
    [1, 0],
  ],
  ["a log that has not lost its end", [log(2, 9, { mayVote: false }), log(2, 9)], [1, 0]],
  ["the first of equal members", [log(2, 9), log(2, 9)], [0, 1]],
])("the ranking prefers %s", (_, logs, expected) => {
  expect(rankSurvivors(logs).map((each) => logs.indexOf(each))).toEqual(expected);
});

test("lengths decide if either log has no term", () => {
  expect(isLogLessUpToDate(log(undefined, 1).last, log(2, 2).last)).toBe(true);
  expect(isLogLessUpToDate(log(2, 1).last, log(undefined, 2).last)).toBe(true);
  expect(isLogLessUpToDate(log(2, 2).last, log(2, 2).last)).toBe(false);
});

test("a status has all that the ranking needs", () => {
  const status = { lastLogIndex: 9, lastLogTerm: 2, damagedValues: 3, abstains: true };
  expect(rankCriteriaFromStatus(status)).toEqual(log(2, 9, { damagedValues: 3, mayVote: false }));
  expect(rankCriteriaFromStatus({ lastLogIndex: 9, abstains: false })).toEqual(log(undefined, 9));
});
