import { expect, test } from "bun:test";
import { PendingIncomingRpcs } from "../../../src/engine/node/pending-rpcs.ts";
import { accepted } from "../raft/raft-values.ts";

test("I3: requests get their own replies in any order, and count against the limit until then", async () => {
  const rpcs = new PendingIncomingRpcs(2);
  const ids: number[] = [];
  const ask = () =>
    rpcs
      .submitUnlessOverloaded((rpc) => ids.push(rpc))
      .then(
        ({ term }) => term,
        ({ code }) => code,
      );
  const outcomes = [ask(), ask(), ask()];
  rpcs.answer(2, accepted(20));
  outcomes.push(ask());
  expect(ids).toEqual([1, 2, 3]);
  for (const rpc of ids) rpcs.answer(rpc, accepted(rpc));
  expect(await Promise.all(outcomes)).toEqual([1, 20, "overloaded", 3]);
});
