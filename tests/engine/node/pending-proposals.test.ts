import { expect, mock, test } from "bun:test";
import { PendingProposals } from "../../../src/engine/node/pending-proposals.ts";

test("C2: the outcome is unknown when another leader's entry is applied at the same index", () => {
  const pending = new PendingProposals<string>(10, 100);
  const settle = mock();
  pending.add({ index: 5, term: 1, commandBytes: 1, settle });
  pending.settleApplied(5, 2, "the result of the other entry");
  expect(settle.mock.calls).toMatchObject([[{ kind: "unknown" }]]);
  expect([pending.count, pending.unknownOutcomeCount]).toEqual([0, 1]);
});

test("I3: proposals count against the limit of bytes until they are applied or given up", () => {
  const pending = new PendingProposals<null>(10, 100);
  const add = (index: number, bytes: number) =>
    pending.add({ index, term: 1, commandBytes: bytes, settle: () => {} });
  const isLeft = (bytes: number) => pending.hasCapacityFor(bytes) && !pending.hasCapacityFor(bytes + 1);
  expect(pending.hasCapacityFor(1000)).toBe(true);
  add(1, 30);
  add(2, 50);
  expect(isLeft(20)).toBe(true);
  pending.settleApplied(1, 1, null);
  expect(isLeft(50)).toBe(true);
  pending.settleAllAsUnknown("stopping");
  add(3, 10);
  expect([isLeft(90), pending.unknownOutcomeCount]).toEqual([true, 1]);
});

test("an earlier entry answers no proposal", () => {
  const pending = new PendingProposals<null>(10, 100);
  pending.add({ index: 5, term: 1, commandBytes: 1, settle: () => {} });
  pending.settleApplied(4, 1, null);
  expect(pending.count).toBe(1);
});
