import { AUTOMATIC, all, files, flags, log, order, peers, serving, set, size, surveyed } from "./changes.ts";
import {
  ALONE,
  AS_M1,
  BROKEN,
  EARLY,
  EMPTY_2,
  FIVE,
  HAD_FILES,
  HAS_SEEN,
  LATER,
  LED,
  LONGER,
  NAMED_AS_LOST,
  OTHER,
  REPLACED,
  RIVAL,
  SILENCE,
  SURVIVES,
  table,
} from "./decision-table.ts";
import { found, holder, leader, peerName, voters } from "./examples.ts";

const REPAIRING = files({ startupPhase: "repairing" });
const SURVIVES_ALONE = order("a@2:force:m0:m1+m2");
const TAGGED = all(log(), order("a@2:force:m1:m0+m2+@p1"));
const FORKED = all(log(), files({ condition: "forked" }));
const HELD = { heldByOrder: "a@2:force:m0:m1+m2" };
const MOVED = { members: voters(0, 1, 2).map(({ id }) => ({ id, address: `old${id}:1`, voter: true })) };

table("B9: advice", AUTOMATIC, [
  ["an election", "serve", [serving(), EARLY]],
  ["an election, without files", "wait noLeader", [peers(holder(1), EMPTY_2), EARLY]],
  ["two lost disks", "serve -> a@2:force:m0:m1+m2", [serving(), set({ leaderlessMs: 5000 })]],
  [
    "two lost disks, without files",
    "wait noLeader -> a@2:force:m1:m0+m2",
    [peers(holder(1)), set({ leaderlessMs: 5000 })],
  ],
  ["a short partition", "serve", [serving(), SILENCE, set({ leaderlessMs: 19_999 })]],
  ["a long silence", "serve -> a@2:force:m0:m1+m2", [serving(), SILENCE, set({ leaderlessMs: 20_000 })]],
  ["strangers", "serve -> chooseCluster", [serving(), peers(holder(1, OTHER), holder(2, { id: 1 }))]],
  [
    "a later term",
    "serve -> a@3:force:m1:m2+m3+m4",
    [serving(FIVE), peers(holder(1, { ...FIVE, ...LATER }))],
  ],
  ["a blank member", "wait noLeader -> a@2:restore", [peers(holder(1, { isBlank: true }), EMPTY_2)]],
  [
    "a member that may not vote",
    "serve -> a@2:force:m1:m0+m2",
    [serving({ mayVote: false }), peers(holder(1))],
  ],
  [
    "a void order",
    "serve -> a@3:force:m0:m1+m2",
    [serving(), SURVIVES, files({ refusedOrder: "a@2:empty" })],
  ],
  [
    "unknown voters and silence",
    "wait noLeader",
    [peers(holder(1, { members: [] })), set({ leaderlessMs: 5000 })],
  ],
  [
    "unknown voters",
    "wait noLeader -> a@2:force:m1:m0+m2",
    [peers(holder(1, { members: [] }), EMPTY_2), set({ leaderlessMs: 5000 })],
  ],
  [
    "a majority beside a longer, damaged log",
    "serve",
    [serving(), peers(holder(1, { ...LONGER, members: [] }), holder(2))],
  ],
  [
    "silent founders that do not vote",
    "serve -> a@2:force:m0:m1+m2+m3+m4",
    [serving({ members: voters(0, 3, 4) }), peers(found("empty", 3)), set({ leaderlessMs: 5000 })],
  ],
  [
    "silence at guessed and former addresses",
    "serve -> a@2:force:m0:m1+m2",
    [serving(), HAS_SEEN, peers(EMPTY_2, found("silent", 4))],
  ],
  ["files at an address that none lists", "wait noLeader -> a@2:force:m4:m0+m1+m2", [peers(holder(4))]],
  [
    "its own former address",
    "serve -> a@2:force:m5:m1+m2",
    [serving(), flags({ self: peerName(5) }), size(0), surveyed({ platformState: null })],
  ],
  [
    "the successor of replaced files",
    "wait noLeader -> b@2:force:m1:m0+m2",
    [REPLACED, peers(holder(1, OTHER))],
  ],
  [
    "files that do not tell their cluster",
    "serve -> none:restore",
    [files({ clusterId: "", logSummary: "unreadable" })],
  ],
  [
    "a rival that has given way",
    "refuse forked",
    [log(ALONE), files({ condition: "forked" }), peers(leader(1, RIVAL))],
  ],
  [
    "forked files without any leader",
    "wait outvoted -> a@2:force:m0:m1+m2",
    [log(), files({ condition: "forked" }), peers(holder(1))],
  ],
  [
    "broken files beside a stray cluster",
    "wait cannotRun -> chooseCluster",
    [log(), BROKEN, peers(leader(1, RIVAL))],
  ],
  [
    "forked files beside a leader",
    "wait outvoted -> a@2:force:m0:m1+m2",
    [FORKED, peers(leader(1), holder(2))],
  ],
  ["a majority at new addresses", "serve", [serving(MOVED), peers(holder(1, MOVED))]],
  [
    "a longer log at a new address",
    "serve -> a@2:force:m1:m0+m2+old2_1",
    [serving({ ...MOVED, mayVote: false }), peers(holder(1, { ...MOVED, ...LONGER }))],
  ],
  [
    "a stale name of a member that answers",
    "serve",
    [serving(), peers(holder(1), holder(4, { id: 1, ...LONGER }))],
  ],
  ["a short repair", "serve", [REPAIRING, EARLY]],
  ["a long repair", "examine", [REPAIRING]],
  ["broken files, at first", "examine", [BROKEN]],
  ["forked files, at first", "examine", [files({ condition: "forked" })]],
  ["claimed files, at first", "examine", [files({ condition: "claimed" })]],
  ["claimed files", "refuse claimed", [log(ALONE), files({ condition: "claimed" })]],
  ["broken files", "wait cannotRun -> a@2:force:m1:m0+m2", [BROKEN, log(), peers(holder(1))]],
  ["broken files beside a majority", "serve", [BROKEN, log(), peers(holder(1), holder(2))]],
  ["an unreadable log", "serve -> a:restore", [files({ logSummary: "unreadable" })]],
]);

table("B9: orders", AUTOMATIC, [
  ["the survivor, at first", "examine", [files(), SURVIVES]],
  ["the survivor", "force", [log(), SURVIVES, EARLY]],
  ["the survivor without answers", "force", [log(), SURVIVES_ALONE, SILENCE]],
  [
    "the survivor without answers, at first",
    "wait noLeader -> await m0",
    [log(), SURVIVES_ALONE, SILENCE, EARLY],
  ],
  [
    "a held member with more of the same other history",
    "wait outvoted -> a@2:force:m1:m0+m2",
    [
      FORKED,
      SURVIVES_ALONE,
      peers(holder(1, { ...HELD, ...LONGER, isForked: true, mayVote: false }), holder(2, HELD)),
    ],
  ],
  ["a failed lookup", "serve -> await m0", [log(), SURVIVES, surveyed({ memberLookupFailure: "DNS" })]],
  ["unexpected silence, at first", "wait noLeader", [log(), SURVIVES, SILENCE, EARLY]],
  [
    "unexpected silence",
    "serve -> a@2:force:m0:m1+m2",
    [log(), SURVIVES, SILENCE, set({ waitedForPeersOrPlatformMs: 10_000 })],
  ],
  ["unexpected silence during a repair", "serve", [log(), REPAIRING, SURVIVES, SILENCE, EARLY]],
  [
    "a better log",
    "serve -> a@2:force:m1:m2",
    [log(), SURVIVES, peers(holder(1, { ...LONGER, mayVote: false }), EMPTY_2), EARLY],
  ],
  ["an unreadable survivor", "wait cannotRun -> a:restore", [files({ logSummary: "unreadable" }), SURVIVES]],
  ["an empty survivor", "wait noLeader -> a@2:force:m1:m0+m2", [SURVIVES, peers(holder(1), EMPTY_2)]],
  ["a leader", "serve", [files(), SURVIVES, peers(leader(1), holder(2))]],
  ["a leader while it serves", "refuseOrder after read", [serving({ leaderId: 1 }), SURVIVES]],
  ["a majority", "serve", [log(), SURVIVES, peers(holder(1), EMPTY_2)]],
  ["a lost member that is back", "refuseOrder", [log(), SURVIVES_ALONE, peers(holder(1))]],
  ["a held member with the same log", "refuseOrder", [log(), SURVIVES_ALONE, peers(holder(1, HELD))]],
  [
    "a held member that is ahead",
    "refuseOrder",
    [log(), SURVIVES_ALONE, peers(holder(1, { ...HELD, ...LONGER }))],
  ],
  [
    "held members that are behind",
    "force",
    [log(LONGER), SURVIVES_ALONE, peers(holder(1, HELD), holder(2, HELD))],
  ],
  [
    "a member that is behind, and has no order",
    "refuseOrder",
    [log(LONGER), SURVIVES_ALONE, peers(holder(1))],
  ],
  [
    "held members with another history",
    "force",
    [FORKED, SURVIVES_ALONE, peers(holder(1, { ...HELD, ...LATER }), holder(2, HELD))],
  ],
  [
    "a member with another history, and no order",
    "wait outvoted -> a@3:force:m0:m1+m2",
    [FORKED, SURVIVES_ALONE, peers(holder(1, LATER), holder(2, HELD))],
  ],
  [
    "an election since",
    "serve -> a@3:force:m0:m1+m2",
    [log(LATER), SURVIVES, peers(found("empty", 1), EMPTY_2)],
  ],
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
  ["named as lost, at first", "examine", [NAMED_AS_LOST, files({ logSummary: "unread" }), LED]],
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
  [
    "a given bump",
    "bootstrap bumped",
    [flags({ origin: { token: null, backupPath: "x", revisionBump: 5 } })],
  ],
  ["released by an election", "refuseOrder", [NAMED_AS_LOST, peers(holder(1, LATER))]],
  [
    "released by an election that it has seen",
    "refuseOrder",
    [TAGGED, SILENCE, files({ cancelledOrderTerms: { p1: 2 } })],
  ],
  [
    "not released by the same TERM from another process of the survivor",
    "wait namedAsLost -> await m1",
    [
      TAGGED,
      SILENCE,
      EARLY,
      files({ cancelledOrderTerms: { p0: 2 }, refusedOrder: "a@2:force:m1:m0+m2+@p0" }),
    ],
  ],
  ["released by its own refusal", "serve", [TAGGED, LED, files({ refusedOrder: "a@2:force:m1:m0+m2+@p1" })]],
  [
    "not released by an election without the survivor",
    "wait namedAsLost -> await m1",
    [TAGGED, log(LATER), SILENCE, EARLY, files({ cancelledOrderTerms: { p2: 2 } })],
  ],
  [
    "not released by a later order of a survivor that has gone back to a copy",
    "wait namedAsLost -> await m1",
    [TAGGED, SILENCE, EARLY, files({ cancelledOrderTerms: { p1: 3 } })],
  ],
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
  ["a restore", "bootstrap", [order("a:restore")]],
  ["a fresh start", "bootstrap", [order("a:empty"), HAD_FILES]],
]);
