/**
 * Serves linearizable reads (dissertation §6.4). Reads that arrive in the same turn form a group:
 *
 *   1. At the end of the turn, the group requests a read index from the leader, which may be this server.
 *   2. The leader confirms its leadership with a majority, and replies with its commit index.
 *   3. When this server has applied the log up to that index, the reads are ready (rule L4).
 *
 * The read index covers only writes that were acknowledged before step 1, so a read never joins a group that has
 * already sent its request. If the round trip to the leader is short, only one request is in flight at a time
 * (pipeline.ts).
 *
 * When the leader is lost, a pending read fails at once, unless its read index is known to be committed (rule C5).
 */
import { declarePendingWork } from "../../base/process/pending-work.ts";
import { assert, unreachable } from "../../base/assert.ts";
import { RaftKvError } from "../../base/errors.ts";
import { remove } from "../../base/remove.ts";
import { SequentialIdMap } from "../../base/sequence-map.ts";
import type { ReadId, ReadIndexOutcome } from "../raft/batch.ts";
import type { LogIndex, MemberId, Term } from "../raft/entry.ts";
import type { Raft } from "../raft/raft.ts";
import type { RaftStatus } from "../raft/status.ts";
import type { ReadRequester } from "../raft/reads.ts";
import type { Clock } from "../../base/clock.ts";
import type { FollowerLag } from "./checks/follower-lag.ts";
import type { NodeMetricsRecorder } from "./node-parts.ts";
import type { PeerReply, ReadIndexRequest, ReadIndexReply } from "./peer-message.ts";
import { PeerRequestPacer } from "./pipeline.ts";
import type { Transport } from "./transport.ts";

/** Whether the state machine can be read now. In all cases but "ready", the caller may try again. */
export type ReadReadiness =
  /** The state machine now includes every write that completed before the read was requested. Read it without delay. */
  | { readonly kind: "ready" }
  /** This server knows no leader, or has just lost its leadership. */
  | { readonly kind: "notLeader"; readonly leaderId: MemberId | null }
  | { readonly kind: "overloaded" }
  | { readonly kind: "stopping" }
  /**
   * Either the leader does not reply, or this server has not applied the read index in time. In the second case, the
   * caller can keep waiting for that index with `resume`. A new read would get a newer index, which a lagging server
   * might never reach in time.
   */
  | {
      readonly kind: "unavailable";
      readonly why: string;
      readonly resume?: () => Promise<ReadReadiness>;
    };

/** The two stages of confirming leadership. Both promises resolve to whether this server leads. */
export interface LeadershipConfirmation {
  /** Resolves to whether a majority has confirmed this server's leadership since `confirmLeadership` was called. */
  readonly majorityAcknowledged: Promise<boolean>;
  /**
   * Resolves to true when the leadership is confirmed, and this server has applied every write that completed before
   * `confirmLeadership` was called.
   */
  readonly waitUntilApplied: () => Promise<boolean>;
}

const RESOLVED_TRUE = Promise.resolve(true);
const RESOLVED_FALSE = Promise.resolve(false);
const LEADERSHIP_NOT_CONFIRMED: LeadershipConfirmation = {
  majorityAcknowledged: RESOLVED_FALSE,
  waitUntilApplied: () => RESOLVED_FALSE,
};

/**
 * How long a linearizable read waits for its read index to be applied. After that, its outcome is "unavailable", with a
 * `resume` function that starts another wait.
 */
export const READ_APPLY_TIMEOUT_MS = 2000;

export interface LinearizableReadsDependencies {
  readonly clock: Pick<Clock, "nowMs" | "setTimer">;
  readonly raft: Pick<
    Raft,
    | "requestReadIndex"
    | "readIndexWithoutHeartbeat"
    | "markEntryAwaitedByFollower"
    | "status"
    | "learnCommitted"
    | "termAt"
  >;
  readonly transport: Transport;
  readonly appliedIndex: () => LogIndex;
  readonly followerLag: Pick<FollowerLag, "recordReport" | "requestReport" | "observe">;
  /** The maximum number of pending reads. Both local reads and ReadIndexRequest requests from other servers count. */
  readonly maxPendingReads: number;
  /** Requests a turn of the driver loop. */
  readonly wake: () => void;
  readonly metrics?: NodeMetricsRecorder;
}

/** Answers another server's ReadIndexRequest request. `readIndex` is null if this server could not confirm its leadership. */
type ReadIndexCallback = (readIndex: LogIndex | null) => void;

interface ReadGroup {
  /** How many local reads wait for `outcome`. */
  localReadCount: number;
  readonly outcome: PromiseWithResolvers<ReadReadiness>;
  readonly readIndexCallbacks: ReadIndexCallback[];
}

/** A group of reads that has requested its read index. */
interface ReadGroupSentToLeader extends ReadGroup {
  readonly leaderId: MemberId;
  /** The term of the leader that was asked. */
  readonly term: Term;
  readonly requestedAtMs: number;
}

/** A group of reads that has its read index, and waits for it to be applied. */
interface ConfirmedReadGroup extends ReadGroupSentToLeader {
  readonly readIndex: LogIndex;
  readonly confirmedAtMs: number;
}

export class LinearizableReads {
  readonly #dependencies: LinearizableReadsDependencies;
  /** The reads that have not requested a read index yet. */
  #nextReadGroup = createEmptyReadGroup();
  /** The groups that wait for a read index from the local Raft core. */
  #groupsAwaitingQuorum = new SequentialIdMap<ReadGroupSentToLeader>();
  /** The groups that wait for a read index from a remote leader. */
  #groupsAwaitingReadIndexReply: ReadGroupSentToLeader[] = [];
  readonly #readIndexRequestPacer: PeerRequestPacer;
  /** The groups that wait for their read index to be applied, in order of confirmation. */
  #groupsAwaitingApply: ConfirmedReadGroup[] = [];
  #nextReadId: ReadId = 1;
  #pendingReadCount = 0;
  #isStopped = false;
  #lowestReadIndexSinceStartup: LogIndex = Infinity;

  constructor(parts: LinearizableReadsDependencies) {
    this.#dependencies = parts;
    this.#readIndexRequestPacer = new PeerRequestPacer(parts.clock, parts.wake);
    declarePendingWork("pending reads", () => this.#pendingReadCount);
    declarePendingWork("groups of reads that wait for a quorum", () => this.#groupsAwaitingQuorum.size);
    declarePendingWork(
      "groups of reads that wait for the leader",
      () => this.#groupsAwaitingReadIndexReply.length,
    );
    declarePendingWork("groups of reads that wait for an entry", () => this.#groupsAwaitingApply.length);
  }

  /** The lowest read index confirmed since this process started, or Infinity. */
  get lowestReadIndexSinceStartup(): LogIndex {
    return this.#lowestReadIndexSinceStartup;
  }

  /** Resolves to "ready" when the state machine can serve a linearizable read. */
  waitUntilReadable(): Promise<ReadReadiness> {
    if (this.#isStopped) return Promise.resolve({ kind: "stopping" });
    if (this.#isFull) return Promise.resolve({ kind: "overloaded" });
    const group = this.#joinNextGroup();
    group.localReadCount += 1;
    return group.outcome.promise;
  }

  /** Confirms with a majority that this server is still the leader. */
  confirmLeadership(asker?: ReadRequester): LeadershipConfirmation {
    const { raft, appliedIndex } = this.#dependencies;
    const leads = (): boolean => raft.status().role === "leader";
    const { id, role, currentTerm: term } = raft.status();
    if (this.#isStopped || role !== "leader") return LEADERSHIP_NOT_CONFIRMED;
    // Check the role again after the read. A deposed leader's read can also succeed, with a read index from the new
    // leader.
    const applied = (read: Promise<ReadReadiness>): Promise<boolean> =>
      read.then(({ kind }) => kind === "ready" && leads());
    // Without an asker, this leader is a majority by itself if it is the only voter.
    const readIndex = raft.readIndexWithoutHeartbeat(asker ?? { id, term });
    if (readIndex !== null)
      return {
        majorityAcknowledged: RESOLVED_TRUE,
        waitUntilApplied: () =>
          readIndex <= appliedIndex() ? RESOLVED_TRUE : applied(this.waitUntilReadable()),
      };
    const read = this.waitUntilReadable();
    return {
      majorityAcknowledged: new Promise((settle) =>
        this.#joinNextGroup().readIndexCallbacks.push((index) => settle(index !== null)),
      ),
      waitUntilApplied: () => applied(read),
    };
  }

  /** Handles a ReadIndexRequest request of another server. Rejects with RaftKvError "overloaded". */
  async handleReadIndex({ asker }: ReadIndexRequest): Promise<ReadIndexReply> {
    if (this.#isFull) throw new RaftKvError("overloaded", "too many reads wait for this server");
    const { raft, wake, appliedIndex } = this.#dependencies;
    const readIndex =
      (asker === undefined ? null : raft.readIndexWithoutHeartbeat(asker)) ??
      (await new Promise<LogIndex | null>((settle) => this.#joinNextGroup().readIndexCallbacks.push(settle)));
    if (asker !== undefined && readIndex !== null && raft.markEntryAwaitedByFollower(asker.id, readIndex))
      wake();
    // Send `indexTerm` only if the read index is committed, because the requester takes it as proof of the commit. A
    // new leader's read index is its no-op, which may never commit.
    const indexTerm =
      readIndex !== null && readIndex <= raft.status().commitIndex ? raft.termAt(readIndex) : null;
    return {
      kind: "readIndexReply",
      readIndex,
      ...(readIndex === null || appliedIndex() === 0 ? {} : { appliedIndex: appliedIndex() }),
      ...(indexTerm === null ? {} : { indexTerm }),
    };
  }

  /**
   * Requests a read index for the new reads. The driver calls this before it takes the turn's work from the Raft core,
   * so that the request is sent in the same turn.
   */
  requestReadIndex(): void {
    const { localReadCount, readIndexCallbacks } = this.#nextReadGroup;
    if (localReadCount === 0 && readIndexCallbacks.length === 0) return;
    const { id, currentTerm: term } = this.#dependencies.raft.status();
    const read = this.#dependencies.raft.requestReadIndex(this.#nextReadId);
    if (read.kind === "accepted") {
      this.#groupsAwaitingQuorum.set(this.#nextReadId, {
        ...this.#takeNextReadGroup(),
        leaderId: id,
        term,
        requestedAtMs: this.#dependencies.clock.nowMs(),
      });
      this.#nextReadId += 1;
    } else if (read.leaderId === null) {
      this.#fail(this.#takeNextReadGroup(), read);
    } else {
      this.#answerReadIndexRequests(readIndexCallbacks, null);
      if (
        localReadCount > 0 &&
        (this.#groupsAwaitingReadIndexReply.length === 0 || this.#readIndexRequestPacer.canPipelineNow())
      )
        this.#askLeaderForReadIndex(id, read.leaderId, term);
    }
  }

  /** Records confirmed read indexes, and answers the reads that are ready or have failed. Runs after entries are applied. */
  settleReads(outcomes: readonly ReadIndexOutcome[], status: RaftStatus): void {
    for (const { readId, readIndex } of outcomes) {
      const group = this.#groupsAwaitingQuorum.get(readId);
      this.#groupsAwaitingQuorum.delete(readId);
      if (group === undefined) continue;
      assert(
        readIndex === null || group.term !== status.currentTerm || readIndex >= (status.noopIndex ?? 0),
        "a leader's read index covers its no-op (rule L2)",
      );
      if (readIndex === null) this.#fail(group, { kind: "notLeader", leaderId: status.leaderId });
      else this.#onReadIndexConfirmed(group, readIndex);
    }
    this.#resolveReadsUpToAppliedIndex();
    this.#failReadsSentToFormerLeader(status);
    this.#failTimedOutReads();
    this.#dependencies.followerLag.observe();
  }

  /** Answers "stopping" to all readers. */
  stop(): void {
    this.#isStopped = true;
    const all = [
      this.#takeNextReadGroup(),
      ...this.#groupsAwaitingReadIndexReply,
      ...this.#groupsAwaitingQuorum.values(),
      ...this.#groupsAwaitingApply,
    ];
    this.#groupsAwaitingReadIndexReply = [];
    this.#groupsAwaitingQuorum = new SequentialIdMap();
    this.#groupsAwaitingApply = [];
    for (const group of all) this.#fail(group, { kind: "stopping" });
  }

  get #isFull(): boolean {
    return this.#pendingReadCount >= this.#dependencies.maxPendingReads;
  }

  #joinNextGroup(): ReadGroup {
    this.#pendingReadCount += 1;
    this.#dependencies.wake();
    return this.#nextReadGroup;
  }

  #takeNextReadGroup(): ReadGroup {
    const group = this.#nextReadGroup;
    this.#nextReadGroup = createEmptyReadGroup();
    return group;
  }

  #askLeaderForReadIndex(id: MemberId, leaderId: MemberId, term: Term): void {
    const { transport, wake, clock } = this.#dependencies;
    const group = { ...this.#takeNextReadGroup(), leaderId, term, requestedAtMs: clock.nowMs() };
    this.#groupsAwaitingReadIndexReply.push(group);
    const ended = this.#readIndexRequestPacer.startTrackingMessage();
    transport.send(leaderId, { kind: "readIndex", asker: { id, term } }, (reply) => {
      ended(reply !== null);
      if (!remove(this.#groupsAwaitingReadIndexReply, group)) return;
      this.#handleReply(group, reply);
      wake();
    });
  }

  #handleReply(group: ReadGroupSentToLeader, reply: PeerReply | null): void {
    const readIndex = reply?.kind === "readIndexReply" ? reply.readIndex : null;
    const term = reply?.kind === "readIndexReply" ? reply.indexTerm : undefined;
    if (reply?.kind === "readIndexReply")
      this.#dependencies.followerLag.recordReport(group.leaderId, reply.appliedIndex ?? 0);
    if (readIndex !== null && term !== undefined)
      this.#dependencies.raft.learnCommitted({ index: readIndex, term });
    if (readIndex !== null) this.#onReadIndexConfirmed(group, readIndex);
    else if (reply === null) this.#fail(group, unavailableOutcome(group, "did not answer"));
    else this.#fail(group, unavailableOutcome(group, "does not lead any more"));
  }

  #onReadIndexConfirmed(group: ReadGroupSentToLeader, readIndex: LogIndex): void {
    this.#lowestReadIndexSinceStartup = Math.min(this.#lowestReadIndexSinceStartup, readIndex);
    this.#answerReadIndexRequests(group.readIndexCallbacks, readIndex);
    const confirmedMs = this.#dependencies.clock.nowMs();
    this.#dependencies.metrics?.recordConfirmedRead(confirmedMs - group.requestedAtMs);
    this.#groupsAwaitingApply.push({ ...group, readIndex, confirmedAtMs: confirmedMs });
  }

  #resolveReadsUpToAppliedIndex(): void {
    if (this.#groupsAwaitingApply.length === 0) return;
    const appliedIndex = this.#dependencies.appliedIndex();
    const ready = this.#groupsAwaitingApply.filter(({ readIndex }) => readIndex <= appliedIndex);
    this.#groupsAwaitingApply = this.#groupsAwaitingApply.filter(({ readIndex }) => readIndex > appliedIndex);
    for (const group of ready) this.#answer(group, { kind: "ready" });
  }

  /**
   * Fails pending reads if the leader that they asked has lost its leadership. A read keeps waiting if this server
   * knows that its read index is committed.
   */
  #failReadsSentToFormerLeader({ id, currentTerm, leaderId, commitIndex }: RaftStatus): void {
    if (this.#groupsAwaitingApply.length === 0 && this.#groupsAwaitingReadIndexReply.length === 0) return;
    const hasLostLeader = (group: ReadGroupSentToLeader): boolean =>
      group.term !== currentTerm || group.leaderId !== leaderId;
    const isLost = (group: ConfirmedReadGroup): boolean =>
      group.readIndex > commitIndex && hasLostLeader(group);
    const lost: ReadGroupSentToLeader[] = this.#groupsAwaitingApply.filter(isLost);
    if (lost.length > 0)
      this.#groupsAwaitingApply = this.#groupsAwaitingApply.filter((group) => !isLost(group));
    if (this.#groupsAwaitingReadIndexReply.some(hasLostLeader)) {
      lost.push(...this.#groupsAwaitingReadIndexReply.filter(hasLostLeader));
      this.#groupsAwaitingReadIndexReply = this.#groupsAwaitingReadIndexReply.filter(
        (group) => !hasLostLeader(group),
      );
      // With these requests no longer in flight, the next group can request its read index.
      this.#dependencies.wake();
    }
    for (const group of lost) {
      const wasLeader = group.leaderId === id;
      this.#fail(
        group,
        wasLeader ? { kind: "notLeader", leaderId } : unavailableOutcome(group, "does not lead any more"),
      );
    }
  }

  #failTimedOutReads(): void {
    const oldestMs = this.#dependencies.clock.nowMs() - READ_APPLY_TIMEOUT_MS;
    for (
      let group = this.#groupsAwaitingApply[0];
      group !== undefined;
      group = this.#groupsAwaitingApply[0]
    ) {
      if (group.confirmedAtMs > oldestMs) return;
      this.#groupsAwaitingApply.shift();
      this.#fail(group, {
        kind: "unavailable",
        why: "this server is behind the leader",
        resume: this.#createCallbackToAwaitApplyAgain(group),
      });
    }
  }

  /**
   * The reads in `late` timed out before their read index was applied. Returns the `resume` function for their outcome,
   * which waits again for the same index. Concurrent calls of that function share one new group.
   */
  #createCallbackToAwaitApplyAgain(late: ConfirmedReadGroup): () => Promise<ReadReadiness> {
    let group: ConfirmedReadGroup | null = null;
    return () => {
      if (this.#isStopped || this.#isFull) return this.waitUntilReadable();
      if (group === null || !this.#groupsAwaitingApply.includes(group)) {
        group = { ...late, ...createEmptyReadGroup(), confirmedAtMs: this.#dependencies.clock.nowMs() };
        this.#groupsAwaitingApply.push(group);
        // The leader may have applied the read index since its reply.
        this.#dependencies.followerLag.requestReport();
      }
      group.localReadCount += 1;
      this.#pendingReadCount += 1;
      this.#dependencies.wake();
      return group.outcome.promise;
    };
  }

  #fail(group: ReadGroup, readiness: ReadReadiness): void {
    if (group.localReadCount > 0) this.#dependencies.metrics?.recordFailedRead();
    this.#answerReadIndexRequests(group.readIndexCallbacks, null);
    this.#answer(group, readiness);
  }

  #answer(group: ReadGroup, readiness: ReadReadiness): void {
    this.#pendingReadCount -= group.localReadCount;
    group.outcome.resolve(readiness);
  }

  /**
   * Answers other servers' requests for a read index. Empties `remoteReaders`, so that a later failure does not answer
   * them again.
   */
  #answerReadIndexRequests(remoteReaders: ReadIndexCallback[], readIndex: LogIndex | null): void {
    this.#pendingReadCount -= remoteReaders.length;
    for (const settle of remoteReaders.splice(0)) settle(readIndex);
  }
}

function createEmptyReadGroup(): ReadGroup {
  return { localReadCount: 0, outcome: Promise.withResolvers(), readIndexCallbacks: [] };
}

function unavailableOutcome({ leaderId }: ReadGroupSentToLeader, why: string): ReadReadiness {
  return { kind: "unavailable", why: `server ${leaderId} ${why}` };
}

/** Throws RaftKvError "notLeader", "overloaded" or "unavailable" unless the state machine is ready. */
export function requireReadyToRead(readiness: ReadReadiness): void {
  switch (readiness.kind) {
    case "ready":
      return;
    case "notLeader":
      throw new RaftKvError("notLeader", "leadership was lost meanwhile; retry at the leader");
    case "overloaded":
      throw new RaftKvError("overloaded", "too many reads wait; retry later");
    case "stopping":
      throw new RaftKvError("unavailable", "the server is stopping");
    case "unavailable":
      throw new RaftKvError("unavailable", `${readiness.why}; retry later`);
    default:
      unreachable(readiness);
  }
}
