/**
 * Checks idle servers for leaks. To run for months, a server must meet these conditions:
 *
 *   its log becomes short when snapshots are taken
 *   its directory contains only the files that it uses
 *   the disk space of deleted keys comes back
 *   its history of changes obeys the auto-compaction retention (without one, the history limits)
 *   it accepts as many calls at once as its limits allow, and no more (rule I3)
 *   it takes a snapshot whenever it is asked for one
 */
import type { AutoCompactionRetention } from "../../base/config/retention.ts";
import { RaftKvError } from "../../base/errors.ts";
import { encodeCommand } from "../../engine/kv/commands/command-codec.ts";
import type { PutCommand } from "../../engine/kv/commands/command.ts";
import type { SnapshotChunk } from "../../engine/node/peer-message.ts";
import { MAX_CHUNKS_IN_FLIGHT } from "../../engine/node/peer-message.ts";
import { MAX_FOLLOWER_SILENCE_MS } from "../../engine/node/snapshots/snapshot-sender.ts";
import { isLogFile, isSegmentFile, serverPaths } from "../../engine/storage/server-files.ts";
import { loadServerFiles } from "../../engine/storage/recovery/server-recovery.ts";
import { check } from "../checks/violation.ts";
import { STATE_DIRECTORY } from "../world/disk.ts";
import { SIM_QUEUE_LIMITS } from "../world/node-options.ts";
import { segmentFilePaths } from "./file-damage.ts";
import { CONVERGENCE_TIMEOUT_US, putEndKey, type HealedCluster } from "./healed-cluster.ts";
import { checkSpaceReclaimed } from "./reclaimed-space.ts";
import { commitAtLeader } from "./targeted/limits.ts";

/** How long the cluster runs before a check is made or repeated: several election timeouts. */
const SETTLE_TIME_US = 1_200_000;
/**
 * How many snapshots each member may take before its log must be short. One may not be enough, because the leader
 * cannot compact its log while it tries to send a snapshot to a dead follower. The limit leaves it time to give up.
 */
const MAX_SNAPSHOTS_UNTIL_LOG_SHRINKS = 6;
/** How many times a leak check may fail before that counts as a violation. */
const MAX_LEAK_CHECK_ATTEMPTS = 4;

/** Used to fill a server's queue of snapshot chunks without side effects. The server rejects it without reading its data. */
const SNAPSHOT_CHUNK_WITH_STALE_TERM: SnapshotChunk = {
  kind: "snapshotChunk",
  term: 0,
  leaderId: 0,
  info: { position: { index: 1, term: 1 }, totalBytes: 1, checksum: "" },
  offset: 0,
  data: new Uint8Array(0),
};

/** Throws a Violation if an idle server has leaked log entries, files, history or queue capacity. */
export function checkIdleServers(healed: HealedCluster): void {
  healed.beginPhase("nothing happens any more: no server may have collected anything");
  checkQueueCapacity(healed);
  healed.runUntilConverged("after the queues were filled");
  checkSnapshotRequestsAreAnswered(healed);
  checkLogLengths(healed);
  checkNoLeakedFiles(healed);
  const { settings } = healed.cluster;
  if (settings.retention === null) checkHistoryLimits(healed);
  else checkRetention(healed, settings.retention);
  checkSpaceReclaimed(healed);
  // Converge again, because the leader may have appended a compaction meanwhile.
  healed.runUntilConverged("after all servers were checked");
}

/** Requests two snapshots from every member. The second must be answered although nothing was written since the first. */
function checkSnapshotRequestsAreAnswered(healed: HealedCluster): void {
  for (const what of ["a snapshot", "another snapshot"]) {
    healed.runUntilSettled(
      `a request for ${what}`,
      Promise.allSettled(healed.runningMembers.map(({ node }) => node.maintenance.takeSnapshot())),
    );
  }
}

/** Checks that repeated snapshots shrink every member's log to the configured length. */
function checkLogLengths(healed: HealedCluster): void {
  const { settings, fail } = healed.cluster;
  const { everyEntries, keepEntries } = settings.snapshot;
  const { leader, runningMembers } = healed;
  if (everyEntries === 0 || leader === null) return;
  const maxEntries = Math.max(everyEntries, settings.keys + 1) + keepEntries;
  const tooLong = (): readonly string[] =>
    runningMembers.flatMap(({ server: { id }, node }) => {
      const { firstLogIndex, lastLogIndex } = node.status();
      const isTooLong = lastLogIndex - firstLogIndex + 1 > maxEntries;
      return isTooLong ? [`server ${id} has entries ${firstLogIndex} to ${lastLogIndex}`] : [];
    });
  let areShort = false;
  for (let round = 0; round < MAX_SNAPSHOTS_UNTIL_LOG_SHRINKS && !areShort; round += 1) {
    // Write an entry, so that the snapshots below have something new to include.
    const value = `end-${round}`;
    void putEndKey(leader.node, value);
    healed.runFor(SETTLE_TIME_US);
    healed.runUntilConverged("after one more entry");
    for (const { node } of runningMembers) {
      node.maintenance.takeSnapshot().catch((error: unknown) => {
        // Ignore expected errors: a leader refuses to take a snapshot if it cannot confirm its leadership.
        if (!(error instanceof RaftKvError)) fail(error);
      });
    }
    areShort = healed.runAtMost(
      SETTLE_TIME_US,
      () => tooLong().length === 0,
      "the logs need another snapshot",
    );
  }
  check("Bounded log", areShort, () => {
    return `after ${MAX_SNAPSHOTS_UNTIL_LOG_SHRINKS} snapshots, at most ${maxEntries} entries may be left: ${tooLong().join(", ")}`;
  });
}

/**
 * Checks that no server leaks files or file handles. Leaked files would use disk space until the next restart. A server
 * may keep its last log file and its segments open. For each member that is down, the leader may also keep a snapshot
 * and one segment open, and retain old log files.
 */
function checkNoLeakedFiles(healed: HealedCluster): void {
  const transfers = healed.configuration.length - healed.runningMembers.length;
  const findNeedless = (): readonly string[] =>
    healed.runningMembers.flatMap(({ server: { id, disk, state } }) => {
      if (state.kind !== "running") return [];
      const content = healed.runUntilSettled(
        "a read of a server's files",
        loadServerFiles(disk.faultFreeFileSystem, serverPaths(STATE_DIRECTORY, id), id),
      );
      const segments = state.machine.store.segments.all();
      // A segment's keys file and values file stay open for appending until a checkpoint covers the whole segment.
      const hasCheckpoint = content?.stateFileContent.segments !== undefined;
      const appended = hasCheckpoint ? segments.filter(({ isSealed }) => !isSealed) : segments;
      // Two files are always open: the log, and the file that records where the log ends.
      const maxOpenFiles = 2 + segments.length + 2 * appended.length + 2 * transfers;
      const heldBytes = state.storage.replacedFiles?.logBytesFrom(1) ?? 0;
      const budgetBytes = Math.max(
        healed.cluster.settings.heldBytes,
        state.storage.snapshotInfo?.totalBytes ?? 0,
      );
      const mayHoldLog = transfers > 0 && state.node.status().role === "leader" && heldBytes <= budgetBytes;
      const valueFiles = segmentFilePaths(disk, id).length;
      return [
        ...(disk.openFileCount > maxOpenFiles ? [`${disk.openFileCount} open files of server ${id}`] : []),
        ...(valueFiles > 2 * segments.length
          ? [`${valueFiles} files for ${segments.length} segments of server ${id}`]
          : []),
        ...(content?.leftOvers.names ?? []).filter(
          (name) => !isSegmentFile(name) && !(mayHoldLog && isLogFile(name)),
        ),
      ];
    });
  let needless = retryUntilNoProblems(healed, findNeedless);
  if (needless.length > 0 && transfers > 0) {
    // While the leader sends a snapshot, it keeps the snapshot's segment files. If the follower has stopped, the
    // transfer ends only by a timeout, so wait for that timeout.
    healed.runFor(MAX_FOLLOWER_SILENCE_MS * 1000);
    needless = retryUntilNoProblems(healed, findNeedless);
  }
  check(
    "Bounded files",
    needless.length === 0,
    () => `nothing happens, and there are ${needless.join(", ")}`,
  );
}

/** Checks that the leader compacts the revision history until it is within the configured limits. */
function checkHistoryLimits(healed: HealedCluster): void {
  const { revisions, bytes } = healed.cluster.settings.history;
  const tooLong = (): readonly string[] =>
    healed.runningMembers.flatMap(({ server: { id, state } }) => {
      if (state.kind !== "running") return [];
      const { history, revision } = state.machine.store;
      const isFull = history.length > revisions || history.retainedBytes > bytes;
      // The latest revision is never compacted, even if its changes alone exceed the limits.
      const isTooLong = isFull && history.revisionOfNthOldestChange(0) !== revision;
      return isTooLong
        ? [`server ${id} has ${history.length} changes of ${history.retainedBytes} bytes`]
        : [];
    });
  let areShort = tooLong().length === 0;
  for (let attempt = 0; attempt < MAX_LEAK_CHECK_ATTEMPTS && !areShort; attempt += 1) {
    // Write once more. If a compaction ran during a snapshot, the compacted history stays in memory until the next
    // write.
    void healed.leader?.node.execute(createPut(`history ${attempt}`));
    areShort = healed.runAtMost(
      CONVERGENCE_TIMEOUT_US,
      () => tooLong().length === 0,
      "the history needs another write",
    );
  }
  check("Bounded history", areShort, () => {
    return `at most ${revisions} changes of ${bytes} bytes may be left: ${tooLong().join(", ")}`;
  });
}

/** Checks that the leader compacts all revisions that are outside the auto-compaction retention. */
function checkRetention(healed: HealedCluster, retention: AutoCompactionRetention): void {
  const { model } = healed.cluster.checks.stateMachineChecker;
  const due = model.revision - (retention.mode === "revision" ? retention.revisions : 0);
  healed.runUntil(
    "Bounded history",
    2 * CONVERGENCE_TIMEOUT_US,
    () => Math.max(1, model.compactedRevision) >= due,
    () => {
      return `the retention keeps nothing before revision ${due}, but the history begins at ${model.compactedRevision}`;
    },
  );
}

/** Checks that no queue slots have leaked: an idle server must accept exactly as many concurrent calls as its limits allow. */
function checkQueueCapacity(healed: HealedCluster): void {
  // Disable authentication. While it is enabled, the permission check for each watch message takes a slot in the read
  // queue.
  if (healed.cluster.checks.stateMachineChecker.model.currentState.authState.isEnabled)
    commitAtLeader(healed, { kind: "auth", change: { kind: "disable" } });
  const refusals = retryUntilNoProblems(healed, (attempt) => [
    ...findReadQueueProblems(healed),
    ...findWriteQueueProblems(healed, attempt),
    ...findSnapshotChunkQueueProblems(healed),
  ]);
  check("Bounded queues", refusals.length === 0, () => `no other calls wait: ${refusals.join("; ")}`);
}

/**
 * Calls `find` until it reports no problems or the attempts run out, and returns its last result. Problems can be
 * temporary, for example while a lease expires or a snapshot is due.
 *
 * On a nearly full disk, garbage collection frees only a little space with each checkpoint, and can take long. So an
 * attempt does not count toward the limit if the stores have shrunk since the earlier attempts.
 */
function retryUntilNoProblems(
  healed: HealedCluster,
  find: (attempt: number) => readonly string[],
): readonly string[] {
  let found: readonly string[] = [];
  let leastBytes = totalSegmentBytesOfRunningMembers(healed);
  for (let attempt = 0, left = MAX_LEAK_CHECK_ATTEMPTS; left > 0; attempt += 1) {
    found = find(attempt);
    if (found.length === 0) break;
    healed.runFor(SETTLE_TIME_US);
    const bytes = totalSegmentBytesOfRunningMembers(healed);
    if (bytes < leastBytes) leastBytes = bytes;
    else left -= 1;
  }
  return found;
}

function totalSegmentBytesOfRunningMembers({ runningMemberServers }: HealedCluster): number {
  const sizes = runningMemberServers.map(({ machine }) => machine?.store.segments.totalBytes ?? 0);
  return sizes.reduce((sum, size) => sum + size, 0);
}

function findReadQueueProblems(healed: HealedCluster): readonly string[] {
  return healed.runningMembers.flatMap(({ server, node }) => {
    const reads = Array.from({ length: SIM_QUEUE_LIMITS.maxPendingReads + 1 }, () =>
      node.awaitLinearizableRead(),
    );
    const outcomes =
      healed.runUntilSettled("a full queue of reads", Promise.all(reads), "Bounded queues") ?? [];
    const refused = outcomes.filter(({ kind }) => kind === "overloaded").length;
    return refused === 1 ? [] : [`server ${server.id} refuses ${refused} of ${reads.length} reads, not one`];
  });
}

function findWriteQueueProblems(healed: HealedCluster, attempt: number): readonly string[] {
  const { leader } = healed;
  if (leader === null) return [];
  const { maxPendingBytes } = SIM_QUEUE_LIMITS;
  const small = createPut(`small ${attempt}`);
  // `small` and `large` together fill the write queue exactly. `large` also fills a whole section of a snapshot, so
  // later snapshots test the splitting of data over several sections.
  const large = createPutOfEncodedSize(maxPendingBytes - encodeCommand(small).length, attempt);
  const puts = [small, large, createPut(`too much ${attempt}`)].map((put) => leader.node.execute(put));
  const outcomes = (
    healed.runUntilSettled("a full queue of puts", Promise.all(puts), "Bounded queues") ?? []
  ).map(({ kind }) => kind);
  return outcomes.join() === "done,done,overloaded"
    ? []
    : [
        `server ${leader.server.id} accepts ${maxPendingBytes} bytes of writes, and then more: ${outcomes.join()}`,
      ];
}

function findSnapshotChunkQueueProblems(healed: HealedCluster): readonly string[] {
  return healed.runningMembers.flatMap(({ server, node }) => {
    const chunks = Array.from({ length: MAX_CHUNKS_IN_FLIGHT }, () =>
      node.handleRequest(SNAPSHOT_CHUNK_WITH_STALE_TERM),
    );
    const outcomes =
      healed.runUntilSettled("a full queue of snapshot chunks", Promise.allSettled(chunks)) ?? [];
    const refused = outcomes.filter(({ status }) => status === "rejected").length;
    return refused === 0 ? [] : [`server ${server.id} refuses ${refused} of ${chunks.length} snapshots`];
  });
}

function createPut(value: string): PutCommand {
  return { kind: "put", key: "capacity", value, request: null, routed: null };
}

/** Returns a put that takes `byteLength` bytes in the log. Its value repeats `digit`. */
function createPutOfEncodedSize(byteLength: number, digit: number): PutCommand {
  const value = `${digit}`.repeat(byteLength);
  return createPut(value.slice(encodeCommand(createPut(value)).length - byteLength));
}
