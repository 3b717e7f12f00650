import { expect, test } from "bun:test";
import {
  mayServeClients,
  needsThirdMember,
  nextResize,
  type DesiredMemberCount,
  type MemberResizeStatus,
} from "../../../src/server/membership/resizing.ts";

/** One letter for each ordinal: a Voter, a Learner, a learner of an Operator, or a voter Elsewhere. Lower case: not caught up. */
function membersOf(letters: string): readonly MemberResizeStatus[] {
  return Array.from(letters, (letter, id) => ({
    id,
    ordinal: /[oe]/i.test(letter) ? null : id,
    voter: /[ve]/i.test(letter),
    mayBeAutoPromoted: !/o/i.test(letter),
    isCaughtUp: /[A-Z]/.test(letter),
  }));
}

function changeOf(letters: string, size: DesiredMemberCount, leader: number): string {
  const change = nextResize(membersOf(letters), leader, size);
  return change === null ? "none" : `${change.kind} ${change.id}`;
}

test.each<[string, DesiredMemberCount, number, string]>([
  ["VL", 2, 0, "none"],
  ["VLl", 3, 0, "none"],
  ["VLL", 3, 0, "promote 1"],
  ["VLL", 2, 0, "remove 2"],
  ["VLL", 0, 0, "none"],
  ["VLL", null, 0, "none"],
  ["VVL", null, 0, "promote 2"],
  ["VVL", 0, 0, "promote 2"],
  ["VL", 1, 0, "remove 1"],
  ["VVVlL", 5, 0, "promote 4"],
  ["VVVL", Infinity, 0, "promote 3"],
  ["VVVO", Infinity, 0, "none"],
  ["VVVvv", 5, 0, "none"],
  ["VVVVV", 3, 0, "remove 4"],
  ["VVvvV", 3, 0, "remove 3"],
  ["vVVVV", 3, 4, "transfer 1"],
  ["VVVVV", 0, 0, "none"],
  ["VVVVV", null, 0, "none"],
  ["VVVV", 1, 0, "remove 3"],
  ["VVV", 1, 0, "none"],
  ["VVVE", 2, 0, "none"],
  ["VllVV", 3, 0, "none"],
  ["VVLVV", 3, 0, "promote 2"],
])("M9: the members %s at size %p, led by %d: %s", (letters, size, leader, change) => {
  expect(changeOf(letters, size, leader)).toBe(change);
});

test.each<[boolean, number, DesiredMemberCount, boolean]>([
  [true, 1, 1, true],
  [true, 1, 2, true],
  [false, 1, 2, true],
  [true, 1, 3, false],
  [true, 2, 3, false],
  [true, 1, 0, false],
  [true, 1, null, false],
  [true, 3, null, true],
  [true, 3, 5, true],
  [false, 3, 5, false],
  [false, 3, Infinity, true],
])("M10: a new member (voter: %p) with %d voters at size %p serves: %p", (isVoter, voters, size, serves) => {
  expect(mayServeClients(isVoter, voters, size)).toBe(serves);
});

test.each<[string, DesiredMemberCount, boolean]>([
  ["VL", Infinity, true],
  ["VLO", Infinity, true],
  ["VL", 3, true],
  ["VL", 2, false],
  ["VL", null, false],
  ["V", Infinity, false],
  ["VO", Infinity, false],
  ["VLl", 3, false],
  ["VVVL", Infinity, false],
])("M9: the members %s at size %p need a third one: %p", (letters, size, isNeeded) => {
  expect(needsThirdMember(membersOf(letters), size)).toBe(isNeeded);
});
