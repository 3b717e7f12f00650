import { expect, test } from "bun:test";
import { bestSurvivor, type Candidate } from "../../../../src/engine/storage/recovery/survivor-ranking.ts";

const log = (lastLogTerm: number, lastLogIndex: number) => ({ lastLogTerm, lastLogIndex });

test.each<[string, Omit<Candidate, "id">[], number | undefined]>([
  ["the longest log", [log(2, 96), log(2, 100), log(2, 50)], 1],
  ["a later term before a longer log", [log(2, 100), log(3, 90)], 1],
  ["the longest log, if a member reports no term", [log(3, 90), { lastLogIndex: 100 }], 1],
  ["intact values among equal logs", [{ ...log(2, 9), damagedValues: 1 }, log(2, 9), log(2, 9)], 1],
  ["at least one entry", [log(0, 0)], undefined],
])("the survivor has %s", (_, logs, expected) => {
  expect(bestSurvivor(logs.map((each, id) => ({ ...each, id })))?.id).toBe(expected);
});
