import { expect, test } from "bun:test";
import type { Standing } from "../../../../src/server/lifecycle/facts/own-files.ts";
import type { JoinFacts, SeenCluster } from "../../../../src/server/lifecycle/facts/survey.ts";
import { chooseJoin } from "../../../../src/server/lifecycle/model/decide.ts";

type Facts = Partial<JoinFacts>;

const VIEW = { wantedSize: 3, record: null, order: "", upgradeCommand: "" };
const FIRST_START: JoinFacts = {
  address: "self",
  ordinal: 0,
  own: null,
  hasPlatform: true,
  view: VIEW,
  isFounder: false,
  clusters: [],
  notEmpty: [],
};
const API_DOWN: Facts = { view: null };
const COMPOSE: Facts = { view: null, hasPlatform: false, isFounder: true };
const SILENT: Facts = { notEmpty: ["m2"] };
const LISTED = { members: [{ id: 7, address: "self", voter: true }] };

function files(standing: Standing, replaces: string | null = null): Facts {
  return { own: { clusterId: "a", id: 0, standing, replaces } };
}

function record(clusterId: string, ...replaced: string[]): Facts {
  return { view: { ...VIEW, record: { clusterId, replaced, version: "1" } } };
}

function running(ids: string, more: Partial<SeenCluster> = {}): Facts {
  const cluster = { leader: "other", members: [], formerClusters: [], hasRemovedOwn: false, ...more };
  return { clusters: Array.from(ids, (clusterId) => ({ ...cluster, clusterId })) };
}

test.each<[string, string, Facts[]]>([
  ["a first start", "found", []],
  ["a first start of another pod", "noCluster", [{ ordinal: 1 }]],
  ["a first start with a silent pod", "notAllEmpty", [SILENT]],
  ["a first start without the API", "noPlatform", [API_DOWN]],
  ["a first start at size 0", "notWanted", [{ view: { ...VIEW, wantedSize: 0 } }]],
  ["all volumes lost", "noLeader", [record("a")]],
  ["a lost majority without a record", "noLeader", [running("a", { leader: null })]],
  ["a new pod", "apply", [record("a"), running("a")]],
  ["a new pod without the API", "noPlatform", [API_DOWN, running("a")]],
  ["a new pod beside an unrecorded cluster", "noLeader", [record("a"), running("b", LISTED)]],
  ["a lost volume", "rejoin", [record("a"), running("ba", LISTED)]],
  ["a lost volume without the API", "rejoin", [API_DOWN, running("a", LISTED)]],
  ["a lost volume between two clusters", "severalClusters", [API_DOWN, running("ab", LISTED)]],
  ["a restart", "resume", [files("member"), record("a"), running("b")]],
  ["a restart without the API", "resume", [files("member"), API_DOWN]],
  ["a restart without a record", "resume", [files("member"), running("a")]],
  ["foreign files", "otherCluster", [files("member"), record("b"), running("b")]],
  ["foreign files without the API", "otherCluster", [files("member"), API_DOWN, running("b")]],
  ["foreign files of a removed member", "otherCluster", [files("removed"), record("b"), running("b")]],
  ["a confirmed removal", "putAway", [files("member"), record("a"), running("a", { hasRemovedOwn: true })]],
  ["removed files beyond the size", "notWanted", [files("removed"), { ordinal: 3 }, running("a")]],
  ["removed files alone", "noLeader", [files("removed")]],
  ["replaced files", "putAway", [files("member"), record("b", "a"), running("b")]],
  ["replaced files beside their old leader", "noLeader", [files("replaced"), API_DOWN, running("a", LISTED)]],
  ["pending files", "record", [files("pending")]],
  ["pending files and a silent pod", "notAllEmpty", [files("pending"), SILENT]],
  ["pending files without the API", "noPlatform", [files("pending"), API_DOWN]],
  ["pending files after their swap", "record", [files("pending"), record("a"), SILENT]],
  ["pending files after another swap", "putAway", [files("pending"), record("b")]],
  ["a pending force", "record", [files("pending", "b"), record("b"), SILENT]],
  [
    "a pending force of a cluster with a leader",
    "putAway",
    [files("pending", "b"), record("b"), running("b")],
  ],
  ["compose: a founder", "bootstrap", [COMPOSE]],
  ["compose: a later member, too early", "noCluster", [COMPOSE, { isFounder: false }]],
  ["compose: a later member", "apply", [COMPOSE, running("a")]],
  ["compose: a removed member", "removed", [COMPOSE, files("removed"), running("a")]],
  [
    "compose: a removed member that was added again",
    "putAway",
    [COMPOSE, files("removed"), running("a", LISTED)],
  ],
  ["compose: after a force", "putAway", [COMPOSE, files("member"), running("b", { formerClusters: ["a"] })]],
  ["compose: beside a stray cluster", "resume", [COMPOSE, files("member"), running("b")]],
])("%s: %s", (_, expected, facts) => {
  const step = chooseJoin(Object.assign({}, FIRST_START, ...facts));
  expect<string>(step.kind === "wait" ? step.obstacle : step.kind).toBe(expected);
});
