import { expect, test } from "bun:test";
import { decide } from "../../../../src/server/lifecycle/model/decide.ts";
import type { Facts } from "../../../../src/server/lifecycle/model/facts.ts";
import {
  AUTOMATIC,
  type Change,
  MANUAL,
  ON_PLATFORM,
  VIEW,
  all,
  changed,
  files,
  flags,
  log,
  order,
  peers,
  recalls,
  record,
  serving,
  set,
  size,
  surveyed,
} from "./changes.ts";
import { NO_FILES, bootstrapOf, found, holder, leader, peerName, stepText, voters } from "./examples.ts";

function table(title: string, base: Facts, rows: [string, string, Change[]][]): void {
  test.each(rows)(`${title}: %s: %s`, (_, expected, changes) => {
    expect(stepText(decide(changed(base, changes)))).toBe(expected);
  });
}

const ALONE = { members: voters(0) };
const UNLISTED = { members: voters(1, 2, 3) };
const FIVE = { members: voters(0, 1, 2, 3, 4) };
const OTHER = { clusterId: "b" };
const SUCCESSOR = { clusterId: "b", formerClusters: ["a"], members: voters(1) };
const RIVAL = { clusterId: "b", formerClusters: ["z"], members: voters(1) };
const LONGER = { last: { index: 11, term: 2 } };
const LATER = { last: { index: 9, term: 3 } };
const EMPTY_2 = found("empty", 2);

const SILENCE = peers();
const LED = peers(leader(1));
const UNASKED = set({ survey: null });
const EARLY = set({ waitedMs: 0, leaderlessMs: 0 });
const AS_M1 = all(flags({ self: peerName(1) }), peers(found("empty", 0), EMPTY_2));
const HAS_SEEN = recalls({ cluster: { clusterId: "a", addresses: ["m1:1", "m7:1"] } });
const HAD_FILES = set({ local: { ...NO_FILES, earlier: { clusterId: "a", addresses: [] } } });
const CLAIMED = recalls({ claimedAs: "m0:1" });
const YIELDS = all(serving(ALONE), files({ yieldsToClaims: true }));
const FORCED = all(serving({ ...ALONE, leaderId: 0 }), files({ formerClusters: ["z"] }));
const FORCE = flags({ force: { bump: 0 } });
const FOUNDER = flags({ creation: bootstrapOf(0, [0, 1, 2]) });
const SINGLE = flags({ creation: bootstrapOf(0, [0]) });
const ADDED = flags({ creation: { kind: "added" } });
const LOST = flags({ creation: { kind: "lost" } });
const REMOVED = files({ standing: "removed" });
const REPLACED = files({ standing: "replaced" });
const BROKEN = files({ condition: "beyondRepair" });
const REPAIRING = files({ phase: "repairing" });
const API_DOWN = surveyed({ view: null, wanted: [], failure: "no answer" });
const PENDING = files({ standing: "pending" });
const PENDING_B = all(PENDING, files({ clusterId: "b", replaces: "a" }));
const PENDING_FORCE = all(PENDING_B, files({ forcedAt: { index: 10, term: 2 } }));
const PENDING_RESTORE = all(PENDING_B, files({ order: "a:restore" }), order("a:restore"));
const COPY = log({ members: voters(0, 1, 2).map(({ id }) => ({ id, voter: true, address: `x${id}:1` })) });
const SURVIVES = order("a@2:force:m0");
const SURVIVES_ALONE = order("a@2:force:m0:m1+m2");
const NAMED_AS_LOST = all(log(), order("a@2:force:m1:m0+m2"));

table("manual", MANUAL, [
  ["files of etcd", "convert", [set({ local: { kind: "etcd" } })]],
  ["a restart", "serve", [files(), UNASKED]],
  ["a force", "force", [files(), FORCE]],
  ["a forgotten force", "serve", [files({ lastForce: "done" }), FORCE]],
  ["a refused force", "refuse forceRefused", [files({ lastForce: "refused" }), FORCE]],
  ["a refused force whose flag is removed", "serve", [files({ lastForce: "refused" })]],
  ["a successor", "fence replaced", [serving(), peers(leader(1, SUCCESSOR))]],
  ["an unrelated cluster", "serve", [serving(ALONE), peers(leader(1, OTHER))]],
  ["forked files", "refuse forked", [files({ condition: "forked" })]],
  ["claimed files", "refuse claimed", [files({ condition: "claimed" })]],
  ["a claim", "serve", [YIELDS, CLAIMED]],
  ["an equal rival with a higher id", "serve beside b", [FORCED, peers(leader(1, RIVAL))]],
  ["an equal rival with the same id", "serve beside b", [FORCED, peers(leader(0, RIVAL))]],
  [
    "an equal rival with a lower id",
    "fence rival",
    [FORCED, log({ ...ALONE, id: 2 }), peers(leader(1, RIVAL))],
  ],
  [
    "a rival that was forced again",
    "serve beside b",
    [FORCED, peers(leader(1, { ...RIVAL, formerClusters: ["z", "y"] }))],
  ],
  [
    "its own former cluster, which will find it",
    "serve",
    [FORCED, files({ formerClusters: ["z", "b"] }), peers(leader(1, { ...RIVAL, members: voters(0, 1, 2) }))],
  ],
  [
    "its own former cluster, which does not list it",
    "serve beside b",
    [FORCED, files({ formerClusters: ["z", "b"] }), peers(leader(1, RIVAL))],
  ],
  ["a longer rival", "fence rival", [FORCED, peers(leader(1, { ...RIVAL, ...LONGER }))]],
  ["a shorter rival", "serve beside b", [FORCED, peers(leader(1, { ...RIVAL, ...LATER }))]],
  ["a rival that has grown", "fence rival", [FORCED, peers(leader(1, { ...RIVAL, ...UNLISTED }))]],
  [
    "rivals that have both grown",
    "serve beside b",
    [FORCED, log(), peers(leader(1, { ...RIVAL, ...UNLISTED }))],
  ],
  [
    "no running rival",
    "serve",
    [FORCED, peers(holder(1, RIVAL), leader(2, OTHER), leader(3, { formerClusters: ["z"] }))],
  ],
  ["no files", "refuse noFiles", []],
  ["invalid flags", "refuse invalidFlags", [flags({ creation: { kind: "invalid", error: new Error("x") } })]],
  ["a first start", "bootstrap", [SINGLE, UNASKED, EARLY]],
  ["a given id", "join a as 4", [flags({ creation: { kind: "join", id: 4, clusterId: "a", contacts: [] } })]],
  ["an added member, at first", "survey", [ADDED, UNASKED]],
  ["an added member", "join a as 0", [ADDED, peers(leader(1, { unstarted: [0] }))]],
  ["an added member that has run", "refuse hasRunBefore", [ADDED, LED, EARLY]],
  [
    "an added member during an election",
    "wait searching",
    [ADDED, peers(holder(1), leader(2, OTHER)), EARLY],
  ],
  ["a lost disk", "rejoin a as 0", [LOST, LED]],
  [
    "a lost disk beside a deposed leader",
    "rejoin a as 0",
    [LOST, peers(leader(1, UNLISTED), leader(2, LATER))],
  ],
  [
    "a lost disk beside a damaged member",
    "rejoin a as 0",
    [LOST, peers(holder(1, { members: [] }), holder(2))],
  ],
  ["a lost disk between two clusters", "rejoin b as 0", [LOST, peers(holder(1), leader(2, OTHER))]],
  ["a lost disk and no answer yet", "wait searching", [LOST, EARLY]],
  ["a lost disk and no answer", "refuse notListed", [LOST, set({ waitedMs: 10_000 })]],
]);

table("P19: rejoins if listed", changed(MANUAL, [FOUNDER, flags({ rejoinsIfListed: true })]), [
  ["no files, at first", "survey", [UNASKED]],
  ["a first start", "bootstrap", [EARLY]],
  ["a single member, at first", "wait listening", [SINGLE, EARLY]],
  ["a single member", "bootstrap", [SINGLE, set({ waitedMs: 3000 })]],
  ["a caller", "wait called", [recalls({ calledBy: "a" })]],
  ["a claimant that is silent", "wait noLeader", [HAS_SEEN]],
  [
    "a claimant that has lost all disks",
    "bootstrap",
    [HAS_SEEN, peers(holder(2, UNLISTED), found("empty", 1), found("empty", 7))],
  ],
  ["a lost disk", "rejoin a as 0", [flags({ id: 0 }), peers(leader(1), holder(0, OTHER))]],
  ["a claim for another address", "rejoin a as 2", [LED, recalls({ claimedAs: "m2:1" })]],
  ["an added member", "join a as 0", [peers(leader(1, { unstarted: [0] }))]],
  ["a duplicate", "refuse duplicate", [peers(leader(1), holder(0))]],
  ["a wrong id", "refuse otherId", [LED, flags({ id: 5 })]],
  ["a claimed cluster of one", "fence claimed", [YIELDS, CLAIMED]],
  ["an unclaimed cluster of one", "serve", [YIELDS]],
  ["a cluster of one that does not yield", "serve", [serving(ALONE), CLAIMED]],
]);

table("automatic", AUTOMATIC, [
  ["any start, at first", "survey", [UNASKED]],
  ["a founder, at first", "wait listening", [EARLY]],
  ["a founder", "bootstrap", [peers(found("starting", 1), found("silent", 4))]],
  ["a founder beside stopped files", "wait noLeader", [peers(found("stopped", 1))]],
  ["a founder beside a later member", "wait noLeader", [peers(found("starting", 4))]],
  ["a founder that has seen a cluster", "wait noLeader", [HAS_SEEN]],
  ["a founder that has had files", "wait noLeader -> a:restore", [HAD_FILES]],
  ["a founder whose order names a silent survivor", "wait noLeader", [order("a@2:force:m4")]],
  ["a later member, too early", "wait noCluster", [flags({ self: peerName(3) })]],
  ["a later member", "apply at m2:1", [peers(leader(2, UNLISTED))]],
  ["a lost disk", "rejoin a as 0", [peers(leader(1), holder(2, OTHER))]],
  ["a lost disk between two clusters", "wait severalClusters", [peers(leader(1), leader(2, OTHER))]],
  ["a restart", "serve", [files(), SILENCE]],
  ["a confirmed removal", "giveUp removed", [files(), surveyed({ isRemoved: true })]],
  ["a removed member", "wait removed", [REMOVED, peers(leader(1, UNLISTED))]],
  ["a removed member that was added again", "putAway", [REMOVED, LED]],
  ["a successor", "giveUp replaced", [files(), peers(leader(1, SUCCESSOR))]],
  ["replaced files", "putAway", [REPLACED, peers(leader(1, SUCCESSOR))]],
  ["replaced files beside their old leader", "wait noLeader", [REPLACED, LED]],
  ["replaced files whose successor is silent", "wait noLeader", [REPLACED, files({ contacts: ["m7:1"] })]],
  ["replaced files whose successor is lost", "wait noLeader -> a:restore", [REPLACED]],
  ["a stray cluster", "serve", [files(), peers(leader(1, { ...OTHER, ...UNLISTED }))]],
  ["the wrong disk", "wait otherCluster", [files(), peers(leader(1, OTHER))]],
  ["another cluster without a leader", "serve", [files(), peers(holder(1, OTHER))]],
  ["another cluster beside its own", "serve", [files(), peers(leader(1, OTHER), leader(2))]],
  ["another cluster while it serves", "serve", [serving({ leaderId: 2 }), peers(leader(1, OTHER))]],
  ["the cluster that it has replaced", "serve", [files({ formerClusters: ["b"] }), peers(leader(1, OTHER))]],
  ["files that do not tell their cluster", "serve", [files({ clusterId: "" }), BROKEN, LED]],
  ["a claimed cluster of one", "fence claimed", [YIELDS, CLAIMED]],
  [
    "a copy of the only voter",
    "giveUp outdated",
    [log(ALONE), peers(holder(1, { configurationIndex: 5 }), holder(2))],
  ],
  [
    "the only voter beside former voters",
    "serve",
    [log(ALONE), peers(holder(1), holder(2, { ...OTHER, configurationIndex: 5 }))],
  ],
  [
    "the only voter beside a second one",
    "serve",
    [log(ALONE), peers(holder(1, { configurationIndex: 5, members: voters(0, 1) }))],
  ],
  [
    "a learner that is behind",
    "serve",
    [log({ members: voters(1) }), peers(leader(1, { configurationIndex: 5 }))],
  ],
  [
    "a former only voter that abstains",
    "serve",
    [log({ ...ALONE, mayVote: false }), peers(leader(1, { configurationIndex: 5 }))],
  ],
  ["files that list other names", "serve", [files({ listed: ["x0:1", "x1:1"] })]],
  [
    "a founder beside stopped files of a later member",
    "wait noLeader -> none:restore",
    [peers(found("empty", 1), EMPTY_2, found("stopped", 4))],
  ],
  [
    "a removal of files that are given up",
    "putAway",
    [files({ standing: "outdated" }), LED, surveyed({ isRemoved: true })],
  ],
  ["a voter that is behind", "serve", [log(), peers(holder(1, { configurationIndex: 5 }))]],
]);

table("B9: advice", AUTOMATIC, [
  ["an election", "serve", [serving(), EARLY]],
  ["an election, without files", "wait noLeader", [peers(holder(1), EMPTY_2), EARLY]],
  ["two lost disks", "serve -> a@2:force:m0", [serving(), set({ leaderlessMs: 5000 })]],
  [
    "two lost disks, without files",
    "wait noLeader -> a@2:force:m1:m2",
    [peers(holder(1)), set({ leaderlessMs: 5000 })],
  ],
  ["a short partition", "serve", [serving(), SILENCE, set({ leaderlessMs: 19_999 })]],
  ["a long silence", "serve -> a@2:force:m0:m1+m2", [serving(), SILENCE, set({ leaderlessMs: 20_000 })]],
  ["strangers", "serve -> a@2:force:m0:m1+m2", [serving(), peers(holder(1, OTHER), holder(2, { id: 1 }))]],
  [
    "a later term",
    "serve -> a@3:force:m1:m2+m3+m4",
    [serving(FIVE), peers(holder(1, { ...FIVE, ...LATER }))],
  ],
  ["a blank member", "wait noLeader -> a@2:restore", [peers(holder(1, { isBlank: true }), EMPTY_2)]],
  ["a member that may not vote", "serve -> a@2:force:m1:m2", [serving({ mayVote: false }), peers(holder(1))]],
  ["a void order", "serve -> a@3:force:m0", [serving(), SURVIVES, files({ refusedOrder: "a@2:empty" })]],
  [
    "unknown voters and silence",
    "wait noLeader",
    [peers(holder(1, { members: [] })), set({ leaderlessMs: 5000 })],
  ],
  [
    "unknown voters",
    "wait noLeader -> a@2:force:m1",
    [peers(holder(1, { members: [] }), EMPTY_2), set({ leaderlessMs: 5000 })],
  ],
  [
    "a majority beside a longer, damaged log",
    "serve",
    [serving(), peers(holder(1, { ...LONGER, members: [] }), holder(2))],
  ],
  [
    "silent founders that do not vote",
    "serve -> a@2:force:m0:m1+m2+m4",
    [serving({ members: voters(0, 3, 4) }), peers(found("empty", 3)), set({ leaderlessMs: 5000 })],
  ],
  [
    "silence at guessed and former addresses",
    "serve -> a@2:force:m0:m1",
    [serving(), HAS_SEEN, peers(EMPTY_2, found("silent", 4))],
  ],
  ["files at an address that none lists", "wait noLeader -> a@2:force:m4:m1+m2", [peers(holder(4))]],
  [
    "its own former address",
    "serve -> a@2:force:m5",
    [serving(), flags({ self: peerName(5) }), size(0), surveyed({ view: null })],
  ],
  [
    "the successor of replaced files",
    "wait noLeader -> b@2:force:m1:m2",
    [REPLACED, peers(holder(1, OTHER))],
  ],
  [
    "files that do not tell their cluster",
    "serve -> none:restore",
    [files({ clusterId: "", log: "unreadable" })],
  ],
  [
    "a rival that has given way",
    "refuse forked",
    [log(ALONE), files({ condition: "forked" }), peers(leader(1, RIVAL))],
  ],
  [
    "forked files without any leader",
    "wait cannotRun -> a@2:force:m1:m2",
    [log(), files({ condition: "forked" }), peers(holder(1))],
  ],
  [
    "broken files beside a stray cluster",
    "wait cannotRun -> chooseCluster",
    [log(), BROKEN, peers(leader(1, RIVAL))],
  ],
  ["a short repair", "serve", [REPAIRING, EARLY]],
  ["a long repair", "examine", [REPAIRING]],
  ["broken files, at first", "examine", [BROKEN]],
  ["forked files, at first", "examine", [files({ condition: "forked" })]],
  ["claimed files, at first", "examine", [files({ condition: "claimed" })]],
  ["broken files", "wait cannotRun -> a@2:force:m1:m2", [BROKEN, log(), peers(holder(1))]],
  ["broken files beside a majority", "serve", [BROKEN, log(), peers(holder(1), holder(2))]],
  ["an unreadable log", "serve -> a:restore", [files({ log: "unreadable" })]],
]);

table("B9: orders", AUTOMATIC, [
  ["the survivor, at first", "examine", [files(), SURVIVES]],
  ["the survivor", "force", [log(), SURVIVES, EARLY]],
  ["the survivor without answers", "force", [log(), SURVIVES_ALONE, SILENCE]],
  ["a failed lookup", "serve -> await m0", [log(), SURVIVES, surveyed({ failure: "DNS" })]],
  ["unexpected silence, at first", "wait noLeader", [log(), SURVIVES, SILENCE, EARLY]],
  [
    "unexpected silence",
    "serve -> a@2:force:m0:m1+m2",
    [log(), SURVIVES, SILENCE, set({ waitedMs: 10_000 })],
  ],
  ["unexpected silence during a repair", "serve", [log(), REPAIRING, SURVIVES, SILENCE, EARLY]],
  [
    "a better log",
    "serve -> a@2:force:m1",
    [log(), SURVIVES, peers(holder(1, { ...LONGER, mayVote: false }), EMPTY_2), EARLY],
  ],
  ["an unreadable survivor", "wait cannotRun -> a:restore", [files({ log: "unreadable" }), SURVIVES]],
  ["an empty survivor", "wait noLeader -> a@2:force:m1", [SURVIVES, peers(holder(1), EMPTY_2)]],
  ["a leader", "serve", [files(), SURVIVES, peers(leader(1), holder(2))]],
  ["a leader while it serves", "refuseOrder after read", [serving({ leaderId: 1 }), SURVIVES]],
  ["a majority", "serve", [log(), SURVIVES, peers(holder(1), EMPTY_2)]],
  ["a lost member that is back", "refuseOrder", [log(), SURVIVES_ALONE, peers(holder(1))]],
  ["an election since", "serve -> a@3:force:m0", [log(LATER), SURVIVES, peers(found("empty", 1), EMPTY_2)]],
  ["another cluster's order", "serve", [files(), order("z@2:force:m0")]],
  ["no order at all", "serve", [files(), order("force")]],
  [
    "another survivor",
    "serve -> await m1",
    [log({ mayVote: false }), order("a:force:m1"), peers(holder(1), EMPTY_2)],
  ],
  ["a survivor that restarts", "serve -> await m1", [log(), order("a:force:m1"), SILENCE, EARLY]],
  [
    "a survivor that is busy",
    "wait noLeader -> await m1",
    [order("a:force:m1"), peers(found("starting", 1))],
  ],
  ["named as lost, at first", "examine", [NAMED_AS_LOST, files({ log: "unread" }), LED]],
  [
    "named as lost, in a majority",
    "wait namedAsLost -> removeOrder",
    [NAMED_AS_LOST, peers(leader(2)), EARLY],
  ],
  [
    "named as lost, alone",
    "wait namedAsLost -> a@2:force:m0:m1+m2",
    [NAMED_AS_LOST, SILENCE, set({ leaderlessMs: 20_000 })],
  ],
  [
    "named as lost by an undecided survivor",
    "wait namedAsLost -> removeOrder",
    [NAMED_AS_LOST, peers(holder(1))],
  ],
  [
    "named as lost by a survivor that leads without the order",
    "wait namedAsLost -> removeOrder",
    [NAMED_AS_LOST, LED],
  ],
  [
    "named as lost by a survivor that is being forced",
    "wait namedAsLost -> a@3:force:m1:m2",
    [NAMED_AS_LOST, peers(holder(1, { ...LATER, mayVote: false, forceState: "asking" }))],
  ],
  [
    "an unconfirmed removal of the survivor",
    "wait namedAsLost -> removeOrder",
    [
      NAMED_AS_LOST,
      peers(holder(2, { members: voters(0, 2, 3) }), leader(4, { ...OTHER, members: voters(4) })),
    ],
  ],
  [
    "silence of a member that is not named",
    "wait noLeader",
    [log(), order("a@2:force:m0:m1"), SILENCE, EARLY],
  ],
  ["a leader after the log was read", "serve", [log(), SURVIVES_ALONE, LED]],
  ["a member that starts", "wait noLeader", [order("a:restore"), peers(found("starting", 1), EMPTY_2)]],
  ["a restore beside a silent first member", "wait noLeader", [AS_M1, order("a:restore"), SILENCE, EARLY]],
  ["a given bump", "bootstrap bumped", [flags({ origin: { token: null, backupPath: "x", bump: 5 } })]],
  ["released by an election", "refuseOrder", [NAMED_AS_LOST, peers(holder(1, LATER))]],
  ["released by a refusal", "refuseOrder", [NAMED_AS_LOST, peers(holder(1, { refusedOrder: "a@2:empty" }))]],
  [
    "released by the survivor's removal",
    "refuseOrder",
    [NAMED_AS_LOST, peers(leader(2, { members: voters(0, 2, 3) }))],
  ],
  ["a restore with files", "putAway", [log(), order("a:restore")]],
  ["a restore with files and silence", "wait noLeader", [log(), order("a:restore"), SILENCE, EARLY]],
  [
    "a restore beside files",
    "wait noLeader -> await m0",
    [order("a:restore"), peers(holder(1), EMPTY_2), EARLY],
  ],
  ["a restore", "bootstrap bumped", [order("a:restore")]],
  ["a fresh start", "bootstrap", [order("a:empty"), HAD_FILES]],
]);

table("M8: a platform without a record", ON_PLATFORM, [
  ["a first start", "found", []],
  ["another pod", "wait noCluster", [AS_M1]],
  ["a silent pod", "wait notAllEmpty", [peers(EMPTY_2)]],
  ["no API", "wait noPlatform", [API_DOWN]],
  ["size 0", "wait notWanted", [size(0)]],
  ["earlier files", "wait earlierCluster -> none:restore", [HAD_FILES]],
  ["an old order", "wait earlierCluster -> none:restore", [SURVIVES]],
  ["a restore", "found restore", [order("none:restore")]],
  ["a fresh start", "found", [HAS_SEEN, order("none:empty")]],
  ["a lost majority", "wait noLeader -> a@2:force:m1:m2", [peers(holder(1))]],
  ["foreign files", "wait otherCluster", [files(), peers(leader(1, { ...OTHER, ...UNLISTED }))]],
  ["pending files", "record", [PENDING]],
  ["pending files and a silent pod", "wait notAllEmpty", [PENDING, SILENCE]],
  ["pending files without the API", "wait noPlatform", [PENDING, API_DOWN]],
  ["a pending force", "record", [PENDING_FORCE, SURVIVES]],
  ["a copy, at first", "examine", [files({ listed: ["x0:1", "x1:1"] })]],
  ["a copy of a single pod", "examine", [files({ listed: ["x0.kv.prod.svc:1"] })]],
  ["a copy of a single member", "serve", [files({ listed: ["x0:1"] })]],
  ["a copy", "wait copy -> a@2:force:m0", [COPY]],
  ["a copy with its order", "force copy", [COPY, SURVIVES]],
]);

table("M8: a platform with a record", changed(ON_PLATFORM, [record("a")]), [
  ["all volumes lost", "wait noLeader -> a:restore", []],
  ["a new pod", "apply at m1:1", [peers(leader(1, UNLISTED))]],
  ["a new pod without the API", "wait noPlatform", [API_DOWN, peers(leader(1, UNLISTED))]],
  ["a lost volume", "rejoin a as 0", [peers(leader(2, OTHER), leader(1))]],
  ["a lost volume without the API", "rejoin a as 0", [API_DOWN, LED]],
  ["a lost majority without the API", "wait noPlatform", [API_DOWN, peers(holder(1))]],
  ["a restart", "serve", [files({ standing: "new" }), peers(leader(1, OTHER))]],
  ["a restart without the API", "serve", [log(), files({ phase: "opened" }), API_DOWN, EARLY]],
  [
    "the only voter without the API, at first",
    "wait noPlatform",
    [log(ALONE), files({ phase: "opened" }), API_DOWN, EARLY],
  ],
  [
    "the only voter without the API",
    "serve",
    [log(ALONE), files({ phase: "opened" }), API_DOWN, set({ waitedMs: 20_000 })],
  ],
  ["the only voter loses the API", "serve", [serving(ALONE), API_DOWN, EARLY]],
  ["a copy of the only voter", "giveUp outdated", [log(ALONE), record("a", { grownAt: 1 })]],
  ["an unrecorded rival", "serve", [FORCED, peers(leader(1, { ...RIVAL, ...LONGER }))]],
  ["foreign files", "wait otherCluster", [log(ALONE), record("b", { grownAt: 1 })]],
  ["removed files", "putAway", [REMOVED, peers(leader(1, UNLISTED))]],
  ["removed files beyond the size", "wait notWanted", [REMOVED, size(0), LED]],
  ["a replaced cluster", "giveUp replaced", [files(), record("b", { replaced: ["a"] })]],
  ["replaced files", "putAway", [REPLACED, record("b"), peers(leader(1, OTHER))]],
  ["voters beyond the size", "serve -> scale 3", [serving(), size(1), SILENCE]],
  ["size 0", "serve", [serving(), size(0)]],
  ["an order at the leader", "refuseOrder after read", [NAMED_AS_LOST, serving({ leaderId: 0 }), EARLY]],
  ["an order at a follower", "serve", [SURVIVES, serving({ leaderId: 1 })]],
  ["a void order", "serve -> a@3:force:m0", [serving(), SURVIVES, record("a", { refused: "a@2:empty" })]],
  ["named as lost, in a majority", "refuseOrder", [NAMED_AS_LOST, peers(holder(2))]],
  [
    "named as lost, beside the survivor",
    "wait namedAsLost -> removeOrder",
    [NAMED_AS_LOST, serving(), peers(holder(1))],
  ],
  [
    "named as lost before the API failed",
    "wait noPlatform",
    [log(), API_DOWN, recalls({ view: { ...VIEW, order: "a:force:m1:m0" } })],
  ],
  ["a restore", "found restore", [order("a:restore")]],
  ["a restore at another pod", "wait noLeader -> await m0", [AS_M1, order("a:restore")]],
  ["a restore beside usable files", "serve -> a@2:force:m0", [log(), order("a:restore")]],
  ["a restore with files and silence", "serve", [log(), order("a:restore"), SILENCE, EARLY]],
  ["a fresh start with broken files", "found empty", [log(), BROKEN, order("a:empty")]],
  ["pending files after their swap", "record", [PENDING, SILENCE]],
  ["pending files after another swap", "putAway", [PENDING, record("b")]],
  ["a pending force", "record", [PENDING_FORCE, SURVIVES]],
  ["a pending force at size 0", "wait notWanted", [PENDING_FORCE, SURVIVES, size(0)]],
  ["a pending force without its order", "wait noLeader -> a@2:force:m0", [PENDING_FORCE]],
  [
    "a pending force beside a leader",
    "putAway",
    [PENDING_FORCE, peers(leader(1), holder(2, { clusterId: "c" }))],
  ],
  ["a pending force beside old files", "record", [PENDING_FORCE, SURVIVES, peers(holder(1), EMPTY_2)]],
  [
    "named as lost beside a single leader",
    "wait namedAsLost -> removeOrder",
    [NAMED_AS_LOST, peers(leader(2, { ...FIVE, ...LONGER }))],
  ],
  ["pending files of 0.5", "record", [PENDING_B]],
  [
    "pending files of 0.5 with a void order",
    "putAway",
    [PENDING_B, SURVIVES, record("a", { refused: "a@2:empty" })],
  ],
  ["a pending restore", "record", [PENDING_RESTORE]],
  ["a pending restore and silence", "wait noLeader", [PENDING_RESTORE, SILENCE]],
  ["a pending restore beside files", "putAway", [PENDING_RESTORE, peers(holder(1), EMPTY_2)]],
  ["a pending restore with another order", "putAway", [PENDING_RESTORE, order("a:empty")]],
  ["a pending restore without its order", "putAway", [PENDING_RESTORE, order("")]],
]);
