/**
 * Routes this member's client writes to the leader, so that each takes effect at most once.
 *
 *   1. A write gets retry ids, unless it already has some, and waits for the Raft node's next turn.
 *   2. This member checks the callers' permissions, and sends all waiting writes to the leader in one message. The
 *      leader refuses them if its log has a possible permission change that this member has not applied. This member
 *      then applies that change, and repeats step 2.
 *   3. The leader replies when it has applied the writes, so this member learns the commit index without waiting for a
 *      heartbeat.
 *   4. This member applies the entry, finds the write by its ids, and responds to its caller.
 *
 * Example: a follower at applied index 40 authorizes a put, but entry 42 revokes a role. The leader replies "behind"
 * with index 42. The follower waits until it has applied 42, authorizes the put again, and then resends or denies it.
 *
 * A write is resent when its message is lost or refused, and when the term changes. It is also resent if this member
 * skips its entry by installing a snapshot, and so misses the result. The state machine deduplicates resent writes
 * (rule C1). A leader takes the same steps, without messages.
 */
import { declarePendingWork } from "../../base/process/pending-work.ts";
import { requireDefined } from "../../base/assert.ts";
import { remove } from "../../base/remove.ts";
import { LOAD_THRESHOLDS } from "../../base/load-thresholds.ts";
import { decodeCommand } from "../../engine/kv/commands/command-codec.ts";
import type { Command } from "../../engine/kv/commands/command.ts";
import type { Clock, Timer } from "../../base/clock.ts";
import type { NodeLimits } from "../../engine/node/node-parts.ts";
import type { Node } from "../../engine/node/node.ts";
import { PeerRequestPacer } from "../../engine/node/pipeline.ts";
import type { LogIndex, MemberId, Term } from "../../engine/raft/entry.ts";
import { FAST_LINK_BATCH_SIZE_MULTIPLIER } from "../../engine/raft/options.ts";
import { RetryIdAllocator } from "./call-ids.ts";
import type { ForwardHandler } from "./forward-handler.ts";
import {
  QUOTA_ERROR_MEANING_RETRY_LATER,
  type ForwardReply,
  type LeaderLink,
  type NoReplyCause,
  type QuotaBlockedCommand,
} from "./leader-link.ts";
import { PendingWrites, type PendingWrite, type WriteOutcome, type WriteCaller } from "./pending-writes.ts";
import { mayAddData } from "../../engine/kv/commands/declarations.ts";
import { encodeProposal } from "../../engine/kv/commands/proposal.ts";

/** The pause before retrying a request that the leader refused. Pending writes are checked for expiry at the same interval. */
export const ROUTING_RETRY_DELAY_MS = 20;

/** The usual limit on unanswered Forward messages. At high latency, `PeerRequestPacer.canPipelineNow` allows more. */
const MAX_IN_FLIGHT_BATCHES = 4;
/**
 * A member refuses new writes once the size of its pending writes exceeds a limit. The limit is this ratio multiplied
 * by `maxPendingBytes`, the size of the leader's proposal queue.
 */
const MAX_BACKLOG_TO_LEADER_QUEUE_RATIO = 8;

export interface RoutingDependencies {
  readonly node: Node;
  readonly clock: Clock;
  readonly link: LeaderLink;
  /** Uniquely identifies this process. It is part of the retry ids that this process assigns (call-ids.ts). */
  readonly routerId: number;
  readonly limits: Pick<NodeLimits, "maxPendingProposals" | "maxPendingBytes">;
}

type Batch = readonly PendingWrite[];

export class WriteRouting {
  readonly #dependencies: RoutingDependencies;
  readonly #forwardHandler: ForwardHandler;
  readonly #retryIdAllocator: RetryIdAllocator;
  readonly #batchPacer: PeerRequestPacer;
  readonly #pendingWrites = new PendingWrites((ids) => this.#retryIdAllocator.markFinished(ids));
  /** Writes to be sent, oldest first. */
  #sendQueue: PendingWrite[] = [];
  /** Batches that the leader of `#lastSeenTerm` has not replied to. */
  #inFlightBatches: Batch[] = [];
  /** Batches that are committed, and not applied here yet. */
  #batchesAwaitingApply: (readonly [index: LogIndex, batch: Batch])[] = [];
  /**
   * Writes whose quota check the leader could not decide yet (QUOTA_ERROR_MEANING_RETRY_LATER). They wait here for
   * ROUTING_RETRY_DELAY_MS, so that the other writes can be sent meanwhile.
   */
  readonly #writesAwaitingQuotaRetry: PendingWrite[] = [];
  #lastSeenTerm: Term = 0;
  /**
   * The leader refuses writes as "behind" if this member authorized them before applying an entry that may change
   * permissions. This is the index of that entry. This member forwards no writes until it has applied the entry.
   */
  #logIndexToApplyBeforeForwarding: LogIndex = 0;
  /** The earliest time at which a pending write can expire. */
  #nextWriteExpiryAtMs = Infinity;
  #isPausedUntilRetry = false;
  #isStopped = false;
  #retryTimer: Timer | null = null;

  constructor(parts: RoutingDependencies, forwardHandler: ForwardHandler) {
    this.#dependencies = parts;
    this.#forwardHandler = forwardHandler;
    this.#retryIdAllocator = new RetryIdAllocator(parts.routerId);
    this.#batchPacer = new PeerRequestPacer(
      parts.clock,
      () => parts.node.requestTurn(),
      2,
      LOAD_THRESHOLDS.forwardBatchBytes,
    );
    parts.node.addObserver({
      beforeTurn: () => this.#sendQueuedWrites(),
      onApply: (ids, result) => this.#pendingWrites.resolveApplied(ids, result),
      afterTurn: () => this.#afterTurn(),
      onHalted: () => this.#stop(),
    });
    declarePendingWork(
      "writes to send",
      () => this.#sendQueue.length + this.#writesAwaitingQuotaRetry.length,
    );
    declarePendingWork(
      "forwarded batches",
      () => this.#inFlightBatches.length + this.#batchesAwaitingApply.length,
    );
  }

  /** Resolves when this member has applied the command. At the latest, resolves when the writer's deadline passes. */
  write(command: Command, writer: WriteCaller): Promise<WriteOutcome> {
    const { node, limits, clock } = this.#dependencies;
    if (this.#isStopped) return Promise.resolve({ kind: "stopping" });
    const { count, bytes: waitingBytes } = this.#pendingWrites;
    if (
      count >= limits.maxPendingProposals ||
      waitingBytes > MAX_BACKLOG_TO_LEADER_QUEUE_RATIO * limits.maxPendingBytes
    ) {
      return Promise.resolve({ kind: "overloaded" });
    }
    const ids = command.routed ?? this.#retryIdAllocator.next();
    const { bytes, changesAuth } = encodeProposal(command, ids, writer.author);
    const { promise, resolve: settle } = Promise.withResolvers<WriteOutcome>();
    const write = {
      bytes,
      changesAuth,
      retryIds: ids,
      writer,
      receivedAtMs: clock.nowMs(),
      settle,
      possiblyAppliedAttempts: 0,
      lastRefusal: null,
      isSettled: false,
      earlierDuplicate: null,
    };
    this.#pendingWrites.add(write);
    this.#sendQueue.push(write);
    this.#scheduleExpiryCheck(writer);
    if (this.#retryTimer === null) this.#ensureRetryTimer();
    node.requestTurn();
    return promise;
  }

  #sendQueuedWrites(): void {
    if (this.#pendingWrites.count === 0) return;
    const { node } = this.#dependencies;
    const { id, currentTerm, leaderId, diskFull } = node.status();
    if (currentTerm !== this.#lastSeenTerm) this.#enterTerm(currentTerm);
    // With a full disk, this member could not store and apply the entry, so it could never respond.
    if (diskFull)
      for (const write of this.#sendQueue.splice(0))
        this.#pendingWrites.failWrite(write, { kind: "diskFull" });
    if (leaderId === null) return;
    while (
      this.#sendQueue.length > 0 &&
      !this.#isPausedUntilRetry &&
      node.appliedIndex >= this.#logIndexToApplyBeforeForwarding
    ) {
      if (leaderId !== id && !this.#canSendAnotherBatch && !this.#batchPacer.canPipelineNow()) return;
      const batch = this.#takeBatch();
      if (batch.length === 0) continue;
      this.#inFlightBatches.push(batch);
      if (leaderId === id)
        this.#forwardHandler.propose(batch, node.appliedIndex, (reply) => this.#handleReply(batch, reply));
      else this.#forward(id, leaderId, batch);
    }
  }

  #forward(from: MemberId, leaderId: MemberId, batch: Batch): void {
    const { node, link } = this.#dependencies;
    const commands = batch.map(({ bytes }) => bytes);
    const ended = this.#batchPacer.startTrackingMessage(
      commands.reduce((sum, { length }) => sum + length, 0),
    );
    link.forward(leaderId, { commands, checkedIndex: node.appliedIndex, from }, (reply) => {
      ended(typeof reply !== "string");
      node.placement.ownReport.recordForward((batch[0] as PendingWrite).receivedAtMs);
      if (typeof reply !== "string" && reply.committedPosition !== null)
        node.followerLag.recordReport(leaderId, reply.committedPosition.index);
      this.#handleReply(batch, reply);
    });
  }

  get #canSendAnotherBatch(): boolean {
    const size = this.#inFlightBatches.length;
    if (size === 0 || size >= MAX_IN_FLIGHT_BATCHES) return size === 0;
    let lackedBytes = this.#maxBatchBytes;
    return (
      this.#sendQueue.length >= LOAD_THRESHOLDS.minWritesPerPipelinedForward ||
      this.#sendQueue.some((write) => (lackedBytes -= write.bytes.length) <= 0)
    );
  }

  get #maxBatchBytes(): number {
    return this.#batchPacer.hasHighBandwidth
      ? FAST_LINK_BATCH_SIZE_MULTIPLIER * LOAD_THRESHOLDS.forwardBatchBytes
      : LOAD_THRESHOLDS.forwardBatchBytes;
  }

  /** Requeues all in-flight writes for the new term, without waiting for the former leader, which may be frozen. */
  #enterTerm(term: Term): void {
    this.#lastSeenTerm = term;
    this.#isPausedUntilRetry = false;
    this.#logIndexToApplyBeforeForwarding = 0;
    this.#requeue(this.#inFlightBatches.splice(0).flat());
  }

  #takeBatch(): Batch {
    const nowMs = this.#dependencies.clock.nowMs();
    const batch: PendingWrite[] = [];
    const maxBytes = this.#maxBatchBytes;
    let taken = 0;
    let bytes = 0;
    for (const write of this.#sendQueue) {
      if (batch.length === LOAD_THRESHOLDS.forwardBatchWrites || bytes >= maxBytes) break;
      taken += 1;
      if (write.isSettled || this.#failIfTimedOutOrDeposed(write, nowMs)) continue;
      if (write.writer.hasPermission()) {
        write.possiblyAppliedAttempts += 1;
        bytes += write.bytes.length;
        batch.push(write);
      } else {
        this.#pendingWrites.failWrite(write, { kind: "denied" });
      }
    }
    this.#sendQueue = this.#sendQueue.slice(taken);
    return batch;
  }

  #handleReply(batch: Batch, reply: ForwardReply | NoReplyCause): void {
    const accepted = typeof reply === "string" ? Number(reply === "lost") * batch.length : reply.accepted;
    const refused = batch.slice(accepted);
    for (const write of refused) write.possiblyAppliedAttempts -= 1;
    const withheld = typeof reply === "string" ? undefined : reply.withheld;
    if (withheld !== undefined)
      for (const { at } of withheld)
        requireDefined(batch[at], "a withheld write was sent").possiblyAppliedAttempts -= 1;
    if (!remove(this.#inFlightBatches, batch)) return;
    const { node } = this.#dependencies;
    if (typeof reply === "string") {
      this.#isPausedUntilRetry = true;
      this.#requeue(batch);
    } else {
      const { refusal, committedPosition } = reply;
      for (const write of refused) write.lastRefusal = refusal;
      if (refusal === "behind") this.#logIndexToApplyBeforeForwarding = reply.rightsIndex;
      else if (refusal !== null) this.#isPausedUntilRetry = true;
      if (refusal === "diskFull") {
        // The leader stopped at the first command that it refused, and did not examine the later ones. Fail that
        // command, and every later one that needs disk space. The others, such as deletions, are resent.
        for (const write of refused.filter(({ bytes }, at) => at === 0 || mayAddData(decodeCommand(bytes))))
          this.#pendingWrites.failWrite(write, { kind: refusal, isOfLeader: true });
      }
      const appended =
        withheld === undefined
          ? batch.slice(0, accepted)
          : this.#handleQuotaRefusals(batch.slice(0, accepted), withheld);
      this.#requeue(committedPosition === null ? appended.concat(refused) : refused);
      if (committedPosition !== null && appended.some(({ isSettled }) => !isSettled)) {
        this.#batchesAwaitingApply.push([committedPosition.index, appended]);
        node.learnCommitted(committedPosition);
      }
    }
    if (this.#sendQueue.length > 0) node.requestTurn();
  }

  /** Fails or postpones the writes that a quota kept out of the log. Returns the rest of the batch. */
  #handleQuotaRefusals(batch: Batch, withheld: readonly QuotaBlockedCommand[]): Batch {
    const errors = new Map(withheld.map(({ at, error }) => [at, error]));
    for (const [at, write] of batch.entries()) {
      // The reply may come after the write has timed out.
      const error = write.isSettled ? undefined : errors.get(at);
      if (error === QUOTA_ERROR_MEANING_RETRY_LATER) this.#writesAwaitingQuotaRetry.push(write);
      else if (error !== undefined) this.#pendingWrites.failWrite(write, { kind: "overQuota", error });
    }
    return batch.filter((_, at) => !errors.has(at));
  }

  #afterTurn(): void {
    const { node } = this.#dependencies;
    const { appliedIndex } = node;
    if (this.#batchesAwaitingApply.some(([index]) => index <= appliedIndex)) {
      // Applying a write's entry normally completes the write. If the write is still pending, this member skipped the
      // entry by installing a snapshot. Resend it: the state machine recognises the retry, and returns the stored
      // result.
      for (const [index, batch] of this.#batchesAwaitingApply)
        if (index <= appliedIndex) this.#requeue(batch);
      this.#batchesAwaitingApply = this.#batchesAwaitingApply.filter(([index]) => index > appliedIndex);
      if (this.#sendQueue.length > 0) node.wake();
    }
    if (this.#logIndexToApplyBeforeForwarding > 0 && appliedIndex >= this.#logIndexToApplyBeforeForwarding) {
      this.#logIndexToApplyBeforeForwarding = 0;
      node.wake();
    }
    // The timer would wake the process for nothing.
    if (this.#hasNothingToRetry) {
      this.#retryTimer?.cancel();
      this.#retryTimer = null;
    }
  }

  get #hasNothingToRetry(): boolean {
    const queued =
      this.#sendQueue.length + this.#writesAwaitingQuotaRetry.length + this.#batchesAwaitingApply.length;
    return this.#pendingWrites.count + queued === 0 && !this.#isPausedUntilRetry;
  }

  #requeue(writes: Batch): void {
    const waiting = writes.filter(({ isSettled }) => !isSettled);
    if (waiting.length > 0) this.#sendQueue = waiting.concat(this.#sendQueue);
  }

  #ensureRetryTimer(): void {
    this.#retryTimer ??= this.#dependencies.clock.setTimer(ROUTING_RETRY_DELAY_MS, () =>
      this.#retryAndExpireWrites(),
    );
  }

  #retryAndExpireWrites(): void {
    const { node, clock } = this.#dependencies;
    const nowMs = clock.nowMs();
    this.#retryTimer = null;
    this.#isPausedUntilRetry = false;
    this.#requeue(this.#writesAwaitingQuotaRetry.splice(0));
    if (nowMs >= this.#nextWriteExpiryAtMs) {
      this.#nextWriteExpiryAtMs = Infinity;
      for (const write of this.#pendingWrites.all())
        if (!this.#failIfTimedOutOrDeposed(write, nowMs)) this.#scheduleExpiryCheck(write.writer);
    }
    this.#sendQueue = this.#sendQueue.filter(({ isSettled }) => !isSettled);
    // Drop batches whose writes have all ended. They would pile up without bound on a member that cannot apply entries.
    this.#batchesAwaitingApply = this.#batchesAwaitingApply.filter(([, batch]) =>
      batch.some(({ isSettled }) => !isSettled),
    );
    if (this.#pendingWrites.count > 0) this.#ensureRetryTimer();
    if (this.#sendQueue.length > 0) node.wake();
  }

  #scheduleExpiryCheck({ deadlineMs, failsIfNotLeader }: WriteCaller): void {
    this.#nextWriteExpiryAtMs =
      failsIfNotLeader === true ? -Infinity : Math.min(this.#nextWriteExpiryAtMs, deadlineMs);
  }

  #failIfTimedOutOrDeposed(write: PendingWrite, nowMs: number): boolean {
    const { deadlineMs, failsIfNotLeader } = write.writer;
    const isDeposed = failsIfNotLeader === true && this.#dependencies.node.status().role !== "leader";
    if (nowMs < deadlineMs && !isDeposed) return false;
    this.#pendingWrites.failWrite(write, { kind: "timedOut", refusal: write.lastRefusal });
    return true;
  }

  #stop(): void {
    this.#isStopped = true;
    this.#retryTimer?.cancel();
    for (const write of this.#pendingWrites.all()) this.#pendingWrites.failWrite(write, { kind: "stopping" });
  }
}
