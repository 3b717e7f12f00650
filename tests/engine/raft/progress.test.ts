import { expect, test } from "bun:test";
import { Progress } from "../../../src/engine/raft/progress.ts";
import { appendEntries, installSnapshot, refused } from "./raft-values.ts";

test("R5: only a reply that covers the probe ends probing", () => {
  const progress = new Progress(5, 0);
  progress.recordMatchIndex(2);
  expect(progress.state).toBe("probe");
  progress.recordSent(appendEntries(1, [4, 1], { terms: [1] }));
  progress.recordMatchIndex(4);
  expect([progress.state, progress.canSend(8)]).toEqual(["probe", false]);
  progress.recordMatchIndex(5);
  expect(progress).toMatchObject({ state: "replicate", inflightProbe: null, nextIndex: 6 });
});

test("R5: a request is finished once, and one without entries takes no place in the window", () => {
  const progress = new Progress(5, 0);
  const [probe, next] = [appendEntries(1, [4, 1]), appendEntries(1, [4, 1], { terms: [1] })];
  progress.recordSent(probe);
  expect([
    progress.inflightCount,
    progress.finishAndClassifyAppend(probe),
    progress.finishAndClassifyAppend(probe),
  ]).toEqual([0, "probe", "other"]);
  progress.recordMatchIndex(4);
  progress.recordSent(next);
  expect([
    progress.inflightCount,
    progress.finishAndClassifyAppend(next),
    progress.finishAndClassifyAppend(next),
  ]).toEqual([1, "inflight", "other"]);
});

test("S6: only the outcome of the outstanding snapshot ends its transfer", () => {
  const progress = new Progress(1, 0);
  const [entries, snapshot] = [appendEntries(1, [0, 0], { terms: [1] }), installSnapshot(1, [9, 1])];
  progress.recordSent(entries);
  progress.recordSnapshotSent(snapshot);
  progress.recordMatchIndex(1);
  expect([
    progress.finishAndClassifyAppend(entries),
    progress.endSnapshotTransferIfInflight({ ...snapshot }),
  ]).toEqual(["other", false]);
  expect([progress.state, progress.matchOrSnapshotIndex]).toEqual(["snapshot", 9]);
  expect([
    progress.endSnapshotTransferIfInflight(snapshot),
    progress.state,
    progress.matchOrSnapshotIndex,
  ]).toEqual([true, "probe", 1]);
});

test("P4: a follower has lost entries if the last heartbeat conflicts at or before matchIndex", () => {
  const progress = new Progress(1, 0);
  const heartbeat = appendEntries(1, [5, 1]);
  progress.recordMatchIndex(5);
  progress.lastHeartbeat = heartbeat;
  const replies = [refused(1), refused(1, [6, 0]), refused(1, [5, 0])];
  expect(replies.map((reply) => progress.firstLostAckedIndex(heartbeat, reply))).toEqual([null, null, 5]);
  progress.rollBackMatchIndex(4);
  expect(progress).toMatchObject({ state: "probe", matchIndex: 4, nextIndex: 5 });
});

test("M5: a follower has caught up while neither its last round nor the present one reaches the limit", () => {
  const { catchUpTracker } = new Progress(6, 100);
  catchUpTracker.recordMatchIndex(4, 8, 101);
  expect(catchUpTracker.areRoundsShorterThan(10, 101)).toBe(false);
  catchUpTracker.recordMatchIndex(5, 8, 109);
  catchUpTracker.recordMatchIndex(7, 8, 115);
  expect([
    catchUpTracker.areRoundsShorterThan(9, 115),
    catchUpTracker.areRoundsShorterThan(10, 118),
    catchUpTracker.areRoundsShorterThan(10, 119),
  ]).toEqual([false, true, false]);
});
