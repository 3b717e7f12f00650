/**
 * Snapshots (Raft §7 and figure 13). A server discards log entries that a snapshot of its own state replaces. A
 * follower that needs an entry which is no longer on the leader's disk gets the leader's newest snapshot instead:
 *
 *   1. The leader sends InstallSnapshot when it cannot fetch the entry at nextIndex (fetches.ts).
 *   2. The follower ignores a snapshot that is not beyond its commitIndex. If its log already holds the snapshot's
 *      last entry, it only advances its commitIndex. Otherwise the snapshot replaces its state and its whole log.
 *   3. Once that is durable, the follower replies, and the leader continues with AppendEntries after the snapshot. If
 *      the follower refuses or does not reply, the leader tries again with the next heartbeat.
 *
 * The driver transfers the data (see InstallSnapshot in message.ts).
 */
import { assert } from "../../base/assert.ts";
import type { RpcId } from "./batch.ts";
import type { LogIndex, MemberId } from "./entry.ts";
import { acceptLeader } from "./follower.ts";
import type { InstallSnapshot, InstallSnapshotReply } from "./message.ts";
import type { Progress } from "./progress.ts";
import type { LogPosition } from "./snapshot-position.ts";
import type { RaftState } from "./state.ts";

/** Records a local snapshot, and discards the log up to `through`. Returns false if the snapshot is outdated. */
export function compactRaftLog(
  state: RaftState,
  snapshot: LogPosition,
  through: LogIndex,
  mayRepeat: boolean,
): boolean {
  if (snapshot.index < state.snapshotPosition.index + Number(!mayRepeat)) return false;
  assert(state.log.termAt(snapshot.index) === snapshot.term, `snapshot ${snapshot.index} of another history`);
  assert(
    through <= snapshot.index,
    `entries up to ${through} cannot go with a snapshot at ${snapshot.index}`,
  );
  state.compact(snapshot, Math.max(through, state.log.base.index));
  return true;
}

/**
 * Returns whether a follower needs a snapshot. Compacted entries can often still be sent from retained log files. But
 * once the log has been compacted, a follower with an empty log always gets a snapshot, so that it does not replay
 * every past write.
 */
export function needsSnapshot({ log, snapshotPosition, options }: RaftState, progress: Progress): boolean {
  const { nextIndex, replicationFailedAtIndex } = progress;
  if (nextIndex === replicationFailedAtIndex) return nextIndex <= snapshotPosition.index;
  return nextIndex <= log.base.index && (nextIndex === 1 || options.windowBytes === undefined);
}

export function sendSnapshot(state: RaftState, to: MemberId, progress: Progress): void {
  const { currentTerm: term, id: leaderId, snapshotPosition } = state;
  const configuration = state.configurations.at(snapshotPosition.index);
  const request: InstallSnapshot = {
    kind: "installSnapshot",
    term,
    leaderId,
    snapshot: snapshotPosition,
    configuration,
  };
  progress.recordSnapshotSent(request);
  state.send(to, request);
}

export function handleInstallSnapshot(state: RaftState, rpc: RpcId, request: InstallSnapshot): void {
  const { snapshot } = request;
  const success = acceptLeader(state, request, [snapshot]);
  const reply = { kind: "installSnapshotReply", term: state.currentTerm, success } as const;
  if (!success) {
    state.replyWhenDurable(rpc, reply);
    return;
  }
  if (snapshot.index > state.commitIndex) {
    if (state.log.matchesOrIsCompacted(snapshot)) state.commitTo(snapshot.index);
    else state.installSnapshot(snapshot, request.configuration);
  }
  state.replyWhenDurable(rpc, reply, snapshot.index);
}

export function handleInstallSnapshotReply(
  state: RaftState,
  from: MemberId,
  request: InstallSnapshot,
  reply: InstallSnapshotReply,
): void {
  const progress = state.getProgressOrStepDown(from, request.term, reply.term);
  if (progress === null) return;
  const wasOutstanding = progress.endSnapshotTransferIfInflight(request);
  if (!wasOutstanding && request.snapshot.index < progress.commitIndexWhenMemberAdded) return;
  if (reply.term < state.currentTerm) return;
  progress.lastContactTick = state.nowTick;
  progress.wasRequestLostSinceLastReply = false;
  if (reply.success) recordMatchIndex(state, progress, request.snapshot.index);
  else if (wasOutstanding) progress.paused = true;
}

/** Records that a follower durably holds the log up to `index`. */
export function recordMatchIndex(state: RaftState, progress: Progress, index: LogIndex): void {
  progress.recordMatchIndex(index);
  progress.catchUpTracker.recordMatchIndex(progress.matchIndex, state.log.lastIndex, state.nowTick);
}

/** Handles an InstallSnapshot that failed or timed out. */
export function handleInstallSnapshotLost(state: RaftState, to: MemberId, request: InstallSnapshot): void {
  const progress = state.progressOf(to, request.term);
  if (progress?.endSnapshotTransferIfInflight(request) === true) progress.paused = true;
}
