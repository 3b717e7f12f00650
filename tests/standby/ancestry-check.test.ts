import { expect } from "bun:test";
import { checkSnapshotDescendsFromStandby } from "../../src/standby/ancestry-check.ts";
import { SourceSnapshot } from "../../src/standby/snapshot.ts";
import { longTest } from "../long-test.ts";
import { after, ask, puts, type History } from "./histories.ts";

/** More keys than are sampled, in three revisions. */
const MANY = ["k", "l", "m"].map((prefix) => puts(prefix, 100).replaceAll(" ", ",")).join(" ");
const QUEUE = "a=1 -a b=1 -b c=1";

function expectAncestry(history: History, expected: string) {
  return after(history, async (pair) => {
    const answer = await ask(pair, async (connected) => {
      await using snapshot = await SourceSnapshot.download(connected);
      return await checkSnapshotDescendsFromStandby(snapshot, connected.writer);
    });
    expect(answer).toBe(expected);
  });
}

longTest.each<[string, string, History]>([
  ["has kept a key", "unproven", { common: "a=1 b=1", later: "-b c=1" }],
  ["has overwritten its only key in each revision", "kin", { common: "a=1", later: "a=2 a=3" }],
  ["has created a key again", "unproven", { common: "a=1 b=1", later: "-b b=1" }],
  ["has many keys", "kin", { common: MANY, later: "k1=2 -m99" }],
  ["keeps no key for long", "disjoint", { common: QUEUE, later: "-c d=1" }],
  ["never had a key at the standby's revision", "kin", { common: "a=1 -a", later: "b=1 -b" }],
  ["has no key left", "disjoint", { common: "", lost: QUEUE, later: "x=1 -x x=1 -x x=1 -x" }],
  ["has none of the old keys", "disjoint", { common: "", lost: "a=1 b=1", later: "x=1 -x y=1" }],
  ["has another key in place of a lost one", "other", { common: "a=1", lost: "b=1", later: "c=1 c=2" }],
  ["has another value at the same revision", "other", { common: "a=1", lost: "b=1", later: "b=2 c=1" }],
  ["has lost an update", "other", { common: "a=1", lost: "a=2", later: "x=1 -x" }],
  ["has lost an update of its oldest key", "other", { common: `a=1 ${MANY}`, lost: "a=2", later: "x=1 -x" }],
  [
    "has lost an update before many heartbeats",
    "other",
    { common: `a=1 ${MANY}`, lost: `a=2${" h=1 -h".repeat(33)}`, later: "h=1 -h ".repeat(35) },
  ],
  ["has lost a deletion", "other", { common: "a=1 b=1", lost: "-b", later: "x=1 -x" }],
  ["has too few versions of a key", "other", { common: "a=1", lost: "a=2", later: "x=1 -x a=3" }],
  ["has too many versions of a key", "other", { common: "a=1", lost: "b=1", later: "a=2 a=3" }],
])("Y4: the ancestry of a compacted source that %s is %p", (_, expected, history) =>
  expectAncestry({ ...history, later: `${history.later} compact` }, expected),
);

/** Puts and deletes more keys than are sampled. The heartbeats hide earlier keys from the most recent revisions. */
const DELETED = `${MANY} -k..n${" h=1 -h".repeat(33)}`;

// Without a compaction, the snapshot has all old versions, as etcd's has until it has finished a compaction.
longTest.each<[string, string, History]>([
  ["has kept a key", "kin", { common: `a=1 ${DELETED}`, later: "x=1" }],
  ["has created a deleted key again", "kin", { common: `a=1 -a a=2 ${DELETED}`, later: "x=1" }],
  ["has lost an update", "other", { common: "a=1", lost: `a=2 ${DELETED}`, later: `b=1 ${DELETED} -b` }],
])("Y4: beside many deleted keys, the ancestry of a source that %s is %p", (_, expected, history) =>
  expectAncestry(history, expected),
);

longTest.each<[string, number, History]>([
  ["has lost it", 1, { common: "a=1 b=1", lost: "c=1", later: "a=2 b=2 a=3 b=3" }],
  ["has deleted it, without an election", 2, { common: "a=1 b=1 c=1", later: "-c a=2 b=2" }],
])("Y4: the standby's newest key is gone from a compacted source that %s: %d loads", (_, loads, history) =>
  after({ ...history, later: `${history.later} compact` }, async (pair) => {
    pair.startAgent();
    await pair.source.requireEventually(
      "a verdict",
      () => pair.checker.snapshotLoadCount > 1 || pair.checker.storedNotes?.hasParted === true,
    );
    expect(pair.checker.snapshotLoadCount).toBe(loads);
  }),
);

longTest.each<[string, History]>([
  ["has deleted all keys", { common: "a=1 b=1", later: "-a -b" }],
  ["has replaced all keys", { common: "a=1 b=1", later: "-a -b a=2 c=1" }],
  ["has lost all keys", { common: "", lost: "a=1 b=1", later: "x=1 -x y=1" }],
])("Y4: if a compacted source %s, the standby keeps its data and calls the cause unknown", (_, history) =>
  after({ ...history, later: `${history.later} compact` }, async (pair) => {
    pair.startAgent();
    await pair.source.requireEventually("a verdict", () => pair.checker.storedNotes?.hasParted === true);
    expect(pair.checker.storedNotes?.fault).toContain(
      "the source lacks or has recreated all of the standby's keys, and has compacted what would show whether they were deleted or lost",
    );
    expect(pair.checker.snapshotLoadCount).toBe(1);
  }),
);
