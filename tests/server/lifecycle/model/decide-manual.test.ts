import { MANUAL, changed, files, flags, log, peers, recalls, serving, set } from "./changes.ts";
import {
  ALONE,
  CLAIMED,
  EARLY,
  FORCED,
  HAS_SEEN,
  LATER,
  LED,
  LONGER,
  OTHER,
  RIVAL,
  SUCCESSOR,
  UNASKED,
  UNLISTED,
  YIELDS,
  table,
} from "./decision-table.ts";
import { bootstrapOf, found, holder, leader, voters } from "./examples.ts";

const FORCE = flags({ forceNewCluster: { revisionBump: 0 } });
const FOUNDER = flags({ howToCreateFiles: bootstrapOf(0, [0, 1, 2]) });
const SINGLE = flags({ howToCreateFiles: bootstrapOf(0, [0]) });
const ADDED = flags({ howToCreateFiles: { kind: "added" } });
const LOST = flags({ howToCreateFiles: { kind: "lost" } });

table("manual", MANUAL, [
  ["files of etcd", "convert", [set({ local: { kind: "etcd" } })]],
  ["a restart", "serve", [files(), UNASKED]],
  ["a force", "force", [files(), FORCE]],
  ["a forgotten force", "serve", [files({ lastForceNewClusterOutcome: "done" }), FORCE]],
  ["a refused force", "refuse forceRefused", [files({ lastForceNewClusterOutcome: "refused" }), FORCE]],
  ["a refused force whose flag is removed", "serve", [files({ lastForceNewClusterOutcome: "refused" })]],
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
  [
    "invalid flags",
    "refuse invalidFlags",
    [flags({ howToCreateFiles: { kind: "invalid", error: new Error("x") } })],
  ],
  ["a first start", "bootstrap", [SINGLE, UNASKED, EARLY]],
  [
    "a given id",
    "join a as 4",
    [flags({ howToCreateFiles: { kind: "join", id: 4, clusterId: "a", contacts: [] } })],
  ],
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
  ["a lost disk and no answer", "refuse notListed", [LOST, set({ waitedForPeersOrPlatformMs: 10_000 })]],
]);

table("P19: rejoins if listed", changed(MANUAL, [FOUNDER, flags({ rejoinsIfListedByCluster: true })]), [
  ["no files, at first", "survey", [UNASKED]],
  ["a first start", "bootstrap", [EARLY]],
  ["a single member, at first", "wait listening", [SINGLE, EARLY]],
  ["a single member", "bootstrap", [SINGLE, set({ waitedForPeersOrPlatformMs: 3000 })]],
  ["a caller", "wait called", [recalls({ idOfClusterThatBlocksBootstrap: "a" })]],
  ["a claimant that is silent", "wait noLeader", [HAS_SEEN]],
  [
    "a claimant that has lost all disks",
    "bootstrap",
    [HAS_SEEN, peers(holder(2, UNLISTED), found("empty", 1), found("empty", 7))],
  ],
  ["a lost disk", "rejoin a as 0", [flags({ id: 0 }), peers(leader(1), holder(0, OTHER))]],
  ["a claim for another address", "rejoin a as 2", [LED, recalls({ ownAddressInOtherCluster: "m2:1" })]],
  ["an added member", "join a as 0", [peers(leader(1, { unstarted: [0] }))]],
  ["a duplicate", "refuse duplicate", [peers(leader(1), holder(0))]],
  ["a wrong id", "refuse otherId", [LED, flags({ id: 5 })]],
  ["a claimed cluster of one", "fence claimed", [YIELDS, CLAIMED]],
  ["an unclaimed cluster of one", "serve", [YIELDS]],
  ["a cluster of one that does not yield", "serve", [serving(ALONE), CLAIMED]],
]);
