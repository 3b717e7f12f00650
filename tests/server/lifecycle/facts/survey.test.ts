import { expect, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { encodeTextRecord } from "../../../../src/engine/storage/text-record.ts";
import type { ServerStatus } from "../../../../src/net/wire/wire.ts";
import {
  FORCED_START_ANNOUNCEMENT_FILE,
  type SurveyQuery,
  REPLICA_STATE_FILE,
  surveyPeers,
} from "../../../../src/server/lifecycle/facts/survey.ts";
import { replicaStateFromLogEnd } from "../../../../src/server/lifecycle/model/facts.ts";
import { refuseAsStarting } from "../scripted-member.ts";
import { ScriptedPeers, voters } from "../steps/scripted-peers.ts";

const QUERY: SurveyQuery = {
  extraAddressesToAsk: ["m2:2380"],
  clusterId: "c",
  ownId: 0,
  timeoutMs: 2000,
  detailLevel: "logs",
};
const LAST = { index: 7, term: 2 };

function survey(peers: ScriptedPeers, query: Partial<SurveyQuery>): Promise<unknown> {
  return peers.outcomeOf(surveyPeers(peers.server, { ...QUERY, ...query }), 100);
}

function firstAnswer(peers: ScriptedPeers, query: Partial<SurveyQuery>): Promise<unknown> {
  return survey(peers, { ...query, onAnswer: () => true });
}

test.each<[Partial<ServerStatus>, Partial<SurveyQuery>, object]>([
  [
    { lastLogIndex: 7, lastLogTerm: 2 },
    {},
    { id: 2, leaderId: 1, last: LAST, mayVote: true, formerClusters: [] },
  ],
  [{ role: "leader" }, {}, { leaderId: 2, isBlank: false }],
  [{ abstains: true }, {}, { isBlank: true, mayVote: false }],
  [{ abstains: true, lastLogIndex: 7 }, {}, { isBlank: false }],
  [{ abstains: true, lastLogIndex: 7, members: [] }, {}, { isBlank: true }],
  [{ clusterId: "" }, {}, { kind: "empty" }],
  [{ clusterId: "", role: "stopped", waitingAt: "m2:2380" }, {}, { kind: "stopped" }],
  [{ clusterId: "", waitingAt: "m7:2380" }, {}, { kind: "stranger" }],
  [{ clusterId: "d" }, {}, { formerClusters: ["b"] }],
  [{}, { ownId: null }, { formerClusters: ["b"] }],
  [{ clusterId: "d", members: voters(7) }, {}, { kind: "stranger" }],
  [{ clusterId: "d", members: voters(7) }, { otherOwnAddresses: ["m7:2380"] }, { kind: "holder" }],
  [{ members: voters(7) }, {}, { kind: "holder" }],
  [{ members: voters(7) }, { ownAddress: "m0:2380" }, { kind: "stranger" }],
])("the status %j, asked with %j, means %j", async (status, query, answer) => {
  const peers = new ScriptedPeers();
  peers.set(2, status);
  peers.answers.CheckPeer = () => ({ formerClusters: ["b"] });
  expect(await firstAnswer(peers, query)).toMatchObject([answer]);
});

test.each<[Record<string, object>, RaftKvError["code"], SurveyQuery["detailLevel"], object]>([
  [{}, "unavailable", "logs", { kind: "starting", hasFiles: false }],
  [{}, "permissionDenied", "logs", { kind: "starting", hasFiles: true }],
  [
    { [REPLICA_STATE_FILE]: replicaStateFromLogEnd("c", LAST) },
    "unavailable",
    "logs",
    { kind: "holder", last: LAST },
  ],
  [
    { [REPLICA_STATE_FILE]: replicaStateFromLogEnd("c", LAST) },
    "unavailable",
    "status",
    { kind: "starting" },
  ],
  [
    { [FORCED_START_ANNOUNCEMENT_FILE]: { id: 2, last: LAST, state: "asking" } },
    "unavailable",
    "patiently",
    { id: 2, last: LAST, forceState: "asking" },
  ],
])("a member without a status is known by what it supplies (%#)", async (records, code, asks, answer) => {
  const peers = new ScriptedPeers();
  peers.answers.Status = refuseAsStarting;
  peers.answers.ReadFile = ({ name }) => {
    if (!(name in records)) throw new RaftKvError(code, "no file");
    return { data: encodeTextRecord(JSON.stringify(records[name])) };
  };
  expect(await firstAnswer(peers, { detailLevel: asks })).toMatchObject([answer]);
});

test.each<[Partial<SurveyQuery>, number[]]>([
  [{}, [2, 1, 3]],
  [{ clusterId: "d" }, [2, 0, 1, 3]],
  [{ ownId: null, ownAddress: "m0:2380" }, [2, 1, 3]],
])("a survey with %j follows the lists of members, and asks %j once", async (query, hosts) => {
  const peers = new ScriptedPeers();
  peers.set(1, { members: [...voters(1, 2), { id: 3, address: "m3:2380", voter: false }] });
  expect(await survey(peers, query)).toMatchObject(
    hosts.map((host) => ({ address: `m${host}:2380`, kind: host in peers.statuses ? "holder" : "silent" })),
  );
  expect(peers.requestsOf("Status")).toHaveLength(2);
});
