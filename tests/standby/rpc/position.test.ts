import { expect, test } from "bun:test";
import { estimateBacklogBytes, hasSameLeader } from "../../../src/standby/rpc/position.ts";

const FORMER = { member: "a", term: 2, index: 100, bytes: 1e6, revision: 50 };

test.each([
  ["nothing without revisions", { bytes: 9e6 }, 0, 5000, 0],
  ["the growth of the database", { bytes: 9e6 }, 10, 5000, 8e6],
  ["the usual size of revisions", {}, 10, 5000, 50_000],
  ["1 KiB for a small revision", {}, 10, 20, 10_240],
  ["cautious after a compaction", { bytes: 1 }, 10, 5000, 200_000],
  ["cautious at another member, whatever its size", { member: "b", bytes: 9e6 }, 10, 5000, 200_000],
])("the estimate of a backlog is %s", (_, change, revisions, revisionBytes, expected) => {
  expect(estimateBacklogBytes(FORMER, { ...FORMER, ...change }, revisions, revisionBytes)).toBe(expected);
});

test("the leader is the same only within a term whose log has not gone back", () => {
  const changes = [{}, { index: 101 }, { index: 99 }, { term: 3 }];
  expect(changes.map((change) => hasSameLeader(FORMER, { ...FORMER, ...change }))).toEqual([
    true,
    true,
    false,
    false,
  ]);
  expect(hasSameLeader(null, FORMER)).toBeFalse();
});
