/**
 * Reads one cluster's log into the upload queue from one member at a time, preferably an up-to-date follower.
 *
 * Calls are hedged. Example: member 2 is asked at 0 ms, and should answer by 200 ms even without new entries. If it is
 * still silent at 400 ms, member 3 is asked too, and the first answer is queued. A member is skipped if it replies that
 * it is partitioned or behind. Where even the fastest recent answer took longer than the 200 ms, the reader waits longer.
 */
import { requireDefined } from "../../base/assert.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import { RecentRoundTrips } from "../../net/grpc/client/round-trips.ts";
import type { LogReply } from "../../net/wire/wire.ts";
import { entriesFromWire } from "../../net/wire/codec.ts";
import type { LogUploadQueue } from "./log-queue.ts";
import type { SourceMember, SourceMembers } from "./sources.ts";
import type { FailureLog } from "./failure-log.ts";
import type { ConditionVariable } from "./condition.ts";
import { lineageChecksumAfter, checksumOfSampleAtOrBefore } from "../../engine/kv/state/lineage.ts";
import type { AppliedLineage } from "../archive/ancestry.ts";
import { lineageFieldForObjectName } from "../archive/layout.ts";
import { readUpToDateLogPosition } from "./continuation.ts";

/** How long a member holds a ReadLog call open while it has no new entry. */
const LONG_POLL_WAIT_MS = 200;
const HEDGE_AFTER_MS = 400;
const CALL_TIMEOUT_MS = 30_000;
/**
 * The pause between ReadLog calls. Entries accumulate during the pause, and one large batch costs the member less than
 * many small ones.
 */
const READ_LOG_PAUSE_MS = 50;
/**
 * The reader prefers to read from a working follower. If a member fails or turns out to be the leader, the reader
 * avoids that member for this long.
 */
const AVOID_LEADER_OR_FAILED_MEMBER_MS = 5000;
/** Failing reads are reported only after this long, so that an election or a member's restart causes no warning. */
const REPORT_READ_FAILURE_AFTER_MS = 3000;
/**
 * A different cluster may answer at a configured address. The agent switches to it only if the archived cluster has
 * been silent for this long.
 */
const CLUSTER_REPLACED_AFTER_SILENCE_MS = 500;

export class LogReader {
  /** The member that most recently served the log. */
  source: SourceMember | null = null;
  isReadingFromLeader = false;
  /** The start time of the last ReadLog call that brought the reader fully up to date. */
  caughtUpAtMs = -Infinity;
  /** The wall-clock time that the member reported when the reader last caught up, or Infinity if it reported none. */
  memberWallClockAtCatchUpMs = Infinity;
  /** The time at which a member last served the log. Initially the reader's start time. */
  lastReadAtMs: number;
  /**
   * Set when the members' log no longer continues the archived log, and null until then:
   * - If another cluster has replaced the archived one, this is the new cluster's id.
   * - If the archived cluster still runs but its log has diverged, this is the archived cluster's id.
   */
  successorClusterId: string | null = null;
  /**
   * Whether the running checksum of the entries read differs from the member's. This reveals a log that has diverged
   * since the last lineage sample, which the samples cannot show.
   */
  hasChecksumMismatch = false;
  /** The lineage with the highest applied index that any member has reported. */
  lineage: AppliedLineage = { appliedIndex: 0, waypoints: [] };
  /** The running checksum of all log entries before `queue.nextIndexToRead`, or 0 if it is unknown. */
  #runningLogChecksum = 0;
  readonly #condition: ConditionVariable;
  readonly #sourceMembers: SourceMembers;
  readonly #logUploadQueue: LogUploadQueue;
  readonly #clusterId: string;
  readonly #failureLog: FailureLog;
  readonly #sourcesWithPendingRead = new Set<SourceMember>();
  readonly #avoidedSinceMsByMember = new WeakMap<SourceMember, number>();
  /** The sources that no longer have the next entry. */
  readonly #sourcesLackingNextEntry = new Set<SourceMember>();
  /** By how much the recent calls have outlasted the long poll. */
  readonly #roundTrips = new RecentRoundTrips();
  #lastError: unknown = null;

  constructor(
    condition: ConditionVariable,
    sources: SourceMembers,
    queue: LogUploadQueue,
    clusterId: string,
    failures: FailureLog,
  ) {
    this.#condition = condition;
    this.#sourceMembers = sources;
    this.#logUploadQueue = queue;
    this.#clusterId = clusterId;
    this.#failureLog = failures;
    this.lastReadAtMs = condition.clock.nowMs();
  }

  /**
   * Whether to give up on reading the next entry. That is the case if all members have discarded it, or if at least one
   * has and no read has succeeded for REPORT_READ_FAILURE_AFTER_MS.
   */
  get isNextEntryCompacted(): boolean {
    if (this.#sourcesLackingNextEntry.size === 0) return false;
    const isLate = this.#condition.clock.nowMs() > this.lastReadAtMs + REPORT_READ_FAILURE_AFTER_MS;
    return isLate || this.#sourceMembers.all.every((source) => this.#sourcesLackingNextEntry.has(source));
  }

  /**
   * Empties the upload queue, and continues reading at `index`. With index 0, the reader fetches no entries, but keeps
   * polling so that `source` is a reachable member.
   */
  continueAt(index: LogIndex, checksum: number): void {
    this.#logUploadQueue.clearAndRestartAt(index);
    this.#runningLogChecksum = checksum;
    this.#sourcesLackingNextEntry.clear();
  }

  setLineage({ appliedIndex, waypoints }: AppliedLineage): void {
    this.lineage = { appliedIndex, waypoints };
  }

  /** Adopts a member's lineage if it is ahead of the known one. Throws RaftKvError if the two have diverged. */
  advanceLineage(member: AppliedLineage): void {
    if (!this.#matchesLineage(member)) throw new RaftKvError("unavailable", "a member has another history");
    if (member.appliedIndex > this.lineage.appliedIndex) this.setLineage(member);
  }

  /** Resolves to whether an up-to-date member has applied every entry that this reader has read, including the queued ones. */
  async clusterHasAppliedQueuedEntries(): Promise<boolean> {
    const { appliedIndex } = this.lineage;
    const asked = this.#sourceMembers.all.map((source) => readUpToDateLogPosition(source, this.#clusterId));
    const member = await Promise.any(asked).catch(() => null);
    if (member === null || this.hasChecksumMismatch) return false;
    return member.appliedIndex >= appliedIndex && this.#matchesLineage(member);
  }

  /**
   * Stops reading because the cluster `successor` has replaced the archived one. Omit `successor` if the same cluster's
   * log has diverged from the archive.
   */
  stopReading(successor: string = this.#clusterId): void {
    this.successorClusterId ??= successor;
    this.#condition.notifyAll();
  }

  #matchesLineage({ appliedIndex, waypoints }: AppliedLineage): boolean {
    const index = Math.min(appliedIndex, this.lineage.appliedIndex);
    return (
      checksumOfSampleAtOrBefore(waypoints, index) ===
      checksumOfSampleAtOrBefore(this.lineage.waypoints, index)
    );
  }

  /** Reads until the backup ends or the cluster is replaced. */
  async run(): Promise<void> {
    const condition = this.#condition;
    let source = this.#nextSource(null);
    while (!condition.isClosed() && this.successorClusterId === null) {
      const { reply } = await this.#hedgedRead(source);
      const nowMs = condition.clock.nowMs();
      const hasMore =
        reply !== null &&
        reply.entries.length > 0 &&
        reply.appliedIndex >= this.#logUploadQueue.nextIndexToRead;
      const isGood = reply !== null && (reply.isCurrent || hasMore);
      if (isGood) this.#failureLog.recordSuccess();
      else if (
        nowMs > this.lastReadAtMs + REPORT_READ_FAILURE_AFTER_MS &&
        this.#sourcesLackingNextEntry.size === 0
      )
        this.#failureLog.recordAndGetBackoffMs(
          this.#lastError ?? new RaftKvError("unavailable", "no member answers"),
        );
      if (!isGood || reply.isLeader) this.#avoidedSinceMsByMember.set(source, nowMs);
      if (!isGood) source = this.#nextSource(source);
      else if (reply.isLeader || !this.#sourceMembers.all.includes(source))
        source = this.#preferredSourceOrCurrent(source);
      condition.notifyAll();
      if (!hasMore)
        await condition.pause(
          isGood && this.#logUploadQueue.nextIndexToRead === 0 ? LONG_POLL_WAIT_MS : READ_LOG_PAUSE_MS,
        );
    }
  }

  /**
   * Reads from `source`. Resolves with a null reply if the answer is late, so that the caller can try another member.
   * Entries that arrive later are still queued.
   */
  async #hedgedRead(source: SourceMember): Promise<{ readonly reply: LogReply | null }> {
    const outcome: { reply: LogReply | null } = { reply: null };
    if (this.#sourcesWithPendingRead.has(source)) return outcome;
    this.#sourcesWithPendingRead.add(source);
    void this.#read(source).then((reply) => {
      outcome.reply = reply;
      this.#sourcesWithPendingRead.delete(source);
      this.#condition.notifyAll();
      return reply;
    });
    const patienceMs = HEDGE_AFTER_MS + 2 * this.#roundTrips.shortestMs;
    await this.#condition.until(() => !this.#sourcesWithPendingRead.has(source), patienceMs);
    return outcome;
  }

  /** Makes one ReadLog call and queues its entries. Resolves to null if the member cannot serve the log. */
  async #read(source: SourceMember): Promise<LogReply | null> {
    const queue = this.#logUploadQueue;
    const from = queue.hasCapacity ? queue.nextIndexToRead : 0;
    const knownIndex = this.lineage.appliedIndex;
    const askedMs = this.#condition.clock.nowMs();
    const request = { clusterId: this.#clusterId, from, waitMs: LONG_POLL_WAIT_MS };
    try {
      const reply = await source.call("ReadLog", request, CALL_TIMEOUT_MS);
      this.#roundTrips.record(Math.max(0, this.#condition.clock.nowMs() - askedMs - LONG_POLL_WAIT_MS));
      if (reply.clusterId !== this.#clusterId) {
        if (
          source.isAtConfiguredAddress &&
          reply.isCurrent &&
          askedMs > this.lastReadAtMs + CLUSTER_REPLACED_AFTER_SILENCE_MS &&
          this.#haveOtherSourcesFailed(source)
        )
          this.successorClusterId = reply.clusterId;
        throw new RaftKvError("unavailable", `a member belongs to cluster ${reply.clusterId}`);
      }
      // `isCurrent` means that the member has every acknowledged write. If it is still behind an index that this reader
      // saw earlier, the whole cluster was rolled back.
      if (reply.isCurrent && reply.appliedIndex < knownIndex) this.stopReading();
      if (
        !this.#matchesLineage(reply) &&
        !this.#matchesLineage(await readUpToDateLogPosition(source, this.#clusterId))
      )
        this.stopReading();
      this.advanceLineage(reply);
      if (reply.isGone) {
        if (from === queue.nextIndexToRead) this.#sourcesLackingNextEntry.add(source);
        this.source ??= source;
        return null;
      }
      this.#enqueueEntriesFromReply(source, reply, from, askedMs);
      return reply;
    } catch (error) {
      if (!(error instanceof RaftKvError)) throw error;
      this.#lastError = error;
      return null;
    }
  }

  #enqueueEntriesFromReply(source: SourceMember, reply: LogReply, from: LogIndex, askedMs: number): void {
    const queue = this.#logUploadQueue;
    const entries = entriesFromWire(from, reply.entries);
    if (entries.length === 0 && !reply.isCurrent)
      throw new RaftKvError("unavailable", "the cluster has no leader");
    this.source = source;
    this.isReadingFromLeader = reply.isLeader;
    this.lastReadAtMs = this.#condition.clock.nowMs();
    if (from === 0 || from !== queue.nextIndexToRead || this.successorClusterId !== null) return;
    const { revision, timeMs, keys, runningChecksum, waypoints } = reply;
    const checksum =
      this.#runningLogChecksum === 0
        ? runningChecksum
        : entries.reduce(lineageChecksumAfter, this.#runningLogChecksum);
    // A VM that resumes from a memory snapshot can rewrite its log without starting a new term. Lineage samples would
    // miss that, because they are taken at the start of a term. So also compare the running checksum, which covers
    // every entry.
    this.hasChecksumMismatch = runningChecksum !== 0 && runningChecksum !== checksum;
    if (this.hasChecksumMismatch) return this.stopReading();
    this.#runningLogChecksum = checksum;
    const trace = lineageFieldForObjectName(
      keys,
      checksum,
      checksumOfSampleAtOrBefore(waypoints, from + entries.length - 1),
    );
    this.#sourcesLackingNextEntry.clear();
    if (reply.isCurrent && from + entries.length > reply.appliedIndex) {
      this.caughtUpAtMs = askedMs;
      this.memberWallClockAtCatchUpMs = reply.timeOfDayMs ?? Infinity;
    }
    if (entries.length > 0)
      queue.add({ entries, revisionAsOfLastEntry: revision, timestampAsOfLastEntryMs: timeMs, ...trace });
  }

  #haveOtherSourcesFailed(source: SourceMember): boolean {
    return this.#sourceMembers.all.every(
      (other) =>
        other === source || (this.#avoidedSinceMsByMember.get(other) ?? -Infinity) > this.lastReadAtMs,
    );
  }

  #nextSource(source: SourceMember | null): SourceMember {
    const { all } = this.#sourceMembers;
    return requireDefined(
      all[(all.findIndex((each) => each === source) + 1) % all.length],
      "there is a source",
    );
  }

  #preferredSourceOrCurrent(source: SourceMember): SourceMember {
    const { all } = this.#sourceMembers;
    const sinceMs = this.#condition.clock.nowMs() - AVOID_LEADER_OR_FAILED_MEMBER_MS;
    const better = all.find((other) => (this.#avoidedSinceMsByMember.get(other) ?? -Infinity) < sinceMs);
    return better ?? (all.includes(source) ? source : this.#nextSource(null));
  }
}
