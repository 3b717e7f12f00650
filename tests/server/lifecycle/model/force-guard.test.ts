import { expect, test } from "bun:test";
import type { SurveyedPeer } from "../../../../src/server/lifecycle/model/facts.ts";
import { checkForceNewCluster } from "../../../../src/server/lifecycle/model/force-guard.ts";
import { found, holder, leader } from "./examples.ts";

const OWN = { clusterId: "a", id: 1, logEnd: { index: 10, term: 2 } };
const LONGER = { last: { index: 11, term: 2 } };
const SHORTER = { last: { index: 9, term: 2 } };
const DAMAGED = { id: null, mayVote: false, members: [] };
const ASKING = { forceState: "asking", mayVote: false } as const;

test.each<[string, SurveyedPeer[]]>([
  ["server 0 at m0:1 leads", [leader(0)]],
  ["server 1 at m1:1 leads", [leader(1)]],
  ["follows server 2", [holder(0, { leaderId: 2 })]],
  ["a majority of the voters is running (servers 0, 2)", [holder(0), holder(2, { members: [] })]],
  ["the member at m0:1 has a more complete log", [holder(0, { ...DAMAGED, ...LONGER })]],
  [
    "ends with entry 9 of term 3",
    [holder(0, { ...DAMAGED, ...LONGER }), holder(2, { last: { index: 9, term: 3 } })],
  ],
  ["ends with entry 11, and", [holder(0, { last: { index: 11, term: undefined } })]],
  ["its log cannot be read", [found("starting", 0)]],
  ["m0:1 has already forced", [holder(0, { forceState: "decided" })]],
  ["m2:1 has already forced", [holder(2, { clusterId: "b", formerClusters: ["a"] })]],
  ["m0:1 is being forced, too", [holder(0, ASKING)]],
  ["m2:1 is being forced, too", [holder(2, { ...ASKING, ...LONGER })]],
])("B6: a force is refused: %s", (why, peers) => {
  const verdict = checkForceNewCluster(OWN, peers);
  expect(verdict.kind === "refuse" ? verdict.why : verdict.kind).toContain(why);
});

test.each<[string, string, SurveyedPeer[]]>([
  ["silent and empty members", "allow", [found("silent", 0), found("empty", 2)]],
  ["a member that starts without files", "allow", [{ kind: "starting", hasFiles: false, address: "m0:1" }]],
  ["an equal log", "allow", [holder(0)]],
  ["its own former follower", "allow", [holder(0, { leaderId: 1 })]],
  ["a longer log of an earlier term", "allow", [holder(0, { last: { index: 20, term: 1 } })]],
  ["a majority that cannot elect", "allow", [holder(0, { mayVote: false }), holder(2)]],
  ["a member that knows no voters", "allow", [holder(0, { members: [] })]],
  ["a damaged member that has no more", "allow", [holder(0, DAMAGED)]],
  ["an unrelated cluster", "allow", [leader(0, { clusterId: "b" })]],
  ["its own notice", "allow", [holder(1, ASKING)]],
  ["a rival that has given up", "allow", [holder(0, { forceState: "refused" })]],
  ["an equal rival with a higher id", "askAgain", [holder(2, ASKING)]],
  ["a rival with a shorter log", "askAgain", [holder(0, { ...ASKING, ...SHORTER })]],
])("B6 B10: a force beside %s: %s", (_, expected, peers) => {
  expect<string>(checkForceNewCluster(OWN, peers).kind).toBe(expected);
});
