import { expect, test } from "bun:test";
import { objectionTo, type Answer } from "../../../../src/server/lifecycle/model/force-guard.ts";
import { initialConfiguration } from "../../../../src/engine/raft/configuration.ts";

const OWN = { index: 10, term: 2 };
const LONGER = { index: 11, term: 2 };

function running(id: number, last: Answer["last"], fields: Partial<Answer["status"]> = {}): Answer {
  const status = {
    id,
    role: "follower",
    abstains: false,
    members: initialConfiguration([0, 1, 2]),
    ...fields,
  };
  return { address: `m${id}`, status, last, hasForced: false };
}

function damaged(last: Answer["last"]): Answer {
  return { address: "m1", status: null, last, hasForced: false };
}

test.each<[string, Answer[]]>([
  ["server 1 at m1 leads", [running(1, OWN, { role: "leader" })]],
  ["follows server 2", [running(1, OWN, { leaderId: 2 })]],
  ["a majority of the voters is running", [running(1, OWN), running(2, OWN)]],
  ["m1 has a more complete log", [running(1, LONGER, { abstains: true })]],
  ["m2 has a more complete log", [damaged(LONGER), running(2, { index: 9, term: 3 })]],
  ["its log cannot be read", [damaged(null)]],
  ["has already forced", [{ ...damaged(null), hasForced: true }]],
])("B6: a force is refused: %s", (why, answers) => {
  expect(objectionTo(0, OWN, answers)).toContain(why);
});

test.each<[string, Answer[]]>([
  ["no member", []],
  ["an equal log", [running(1, OWN)]],
  ["its own former follower", [running(1, OWN, { leaderId: 0 })]],
  ["a longer log of an earlier term", [running(1, { index: 20, term: 1 })]],
  ["a majority that cannot elect", [running(1, OWN, { abstains: true }), running(2, OWN)]],
  ["a damaged member that has no more", [damaged(OWN)]],
])("B6: a force passes beside %s", (_, answers) => {
  expect(objectionTo(0, OWN, answers)).toBeNull();
});
