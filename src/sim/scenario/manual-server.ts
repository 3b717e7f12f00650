/**
 * A single Raft core that is driven by hand. Every call passes inputs to the core and executes the work that it
 * returns. Writes become durable only with `persist`. Each call checks the server's invariants, and that no message
 * acknowledges anything that is not durable.
 */
import { assert, requireDefined, unreachable } from "../../base/assert.ts";
import type { ReadyBatch, OutgoingReply, OutgoingRequest, ReadId, RpcId } from "../../engine/raft/batch.ts";
import {
  type Configuration,
  type ConfigurationChange,
  initialConfiguration,
} from "../../engine/raft/configuration.ts";
import type { Entry, LogIndex, MemberId, Term } from "../../engine/raft/entry.ts";
import type { RaftEvent } from "../../engine/raft/event.ts";
import type { HardState } from "../../engine/raft/hard-state.ts";
import { stateViolations, stateTransitionViolations } from "../checks/raft/raft-invariants.ts";
import type { MembershipProposalResult } from "../../engine/raft/membership.ts";
import type { Reply, Request } from "../../engine/raft/message.ts";
import type { RaftOptions } from "../../engine/raft/options.ts";
import { Raft } from "../../engine/raft/raft.ts";
import type { RaftStatus } from "../../engine/raft/status.ts";
import { LOG_ORIGIN, type LogPosition } from "../../engine/raft/snapshot-position.ts";
import type { LeaderTransferStartResult } from "../../engine/raft/transfer.ts";
import { textCommand } from "./text-command.ts";
import type { Random } from "../../base/random.ts";
import { ManuallyFlushedDisk } from "./manual-disk.ts";

/**
 * A server's initial state. By default it is server 0 of the voters {0, 1, 2}, with an empty log and no vote. Its term
 * defaults to the term of its last log entry.
 */
export interface ServerSpec {
  readonly id?: MemberId;
  readonly voters?: readonly MemberId[];
  /** The cluster configuration in the server's snapshot. If set, it overrides `voters`. */
  readonly configuration?: Configuration;
  /** The position of the server's snapshot. `log` continues after it. */
  readonly base?: LogPosition;
  readonly log?: readonly Entry[];
  readonly term?: Term;
  readonly votedFor?: MemberId;
  /** The complete hard state. If set, it overrides `term` and `votedFor`. */
  readonly hardState?: HardState;
  readonly options?: Partial<RaftOptions>;
}

/** Returns the default Raft options. The batch and in-flight limits are high enough that no scenario reaches them by accident. */
function defaultOptions(id: MemberId): RaftOptions {
  return {
    id,
    electionTimeoutMinTicks: 10,
    electionTimeoutMaxTicks: 20,
    heartbeatTicks: 3,
    maxBatchEntries: 100,
    maxBatchBytes: 1_000_000,
    maxInflight: 8,
    maxEntriesPerApplyBatch: 1000,
    randomInt: (min) => min,
  };
}

export class ManualServer {
  readonly id: MemberId;
  readonly disk: ManuallyFlushedDisk;
  /** The sent requests that `drainOutbox` has not returned yet, oldest first. */
  outbox: OutgoingRequest[] = [];
  readonly sentReplies = new Map<RpcId, Reply>();
  readonly events: RaftEvent[] = [];
  /** The index of the last entry that was applied, or that the installed snapshot contains. */
  appliedIndex: LogIndex;
  /** All entries that the Raft core has reported as committed since the server started. */
  committedEntries: Entry[] = [];
  /** The read index of each finished read; null if leadership could not be confirmed. */
  readonly finishedReadIndices = new Map<ReadId, LogIndex | null>();

  readonly #options: RaftOptions;
  #raft: Raft;
  #unansweredIncomingRequests = new Map<RpcId, Request>();
  #nextRpcId = 1;
  /** Maps each pending read to the lowest read index that would not be stale. */
  #minReadIndexByReadId = new Map<ReadId, LogIndex>();
  #nextReadId = 1;

  constructor(spec: ServerSpec = {}) {
    const { id = 0, voters = [0, 1, 2], log = [], votedFor = null, base = LOG_ORIGIN } = spec;
    this.id = id;
    this.#options = { ...defaultOptions(id), ...spec.options };
    const currentTerm = spec.term ?? log.at(-1)?.term ?? base.term;
    const hardState = spec.hardState ?? { currentTerm, votedFor, abstainsUntil: null };
    const configuration = spec.configuration ?? initialConfiguration(voters);
    this.disk = new ManuallyFlushedDisk({
      hardState,
      log: { base, entries: log },
      snapshot: base,
      configuration,
    });
    this.appliedIndex = base.index;
    this.#raft = this.#newRaftFromDisk();
  }

  get status(): RaftStatus {
    return this.#raft.status();
  }

  /** The log entries that have not been compacted. */
  get log(): readonly Entry[] {
    const { firstLogIndex, lastLogIndex } = this.status;
    const length = lastLogIndex - firstLogIndex + 1;
    return Array.from({ length }, (_, i) => this.#raft.entryAt(firstLogIndex + i));
  }

  termAt(index: LogIndex): Term | null {
    return this.#raft.termAt(index);
  }

  entryAt(index: LogIndex): Entry {
    return this.#raft.entryAt(index);
  }

  /** Calls `inputs` with the Raft core, then executes the resulting messages, writes and commits. */
  runTurn<T>(inputs: (raft: Raft) => T): T {
    const before = this.status;
    const result = inputs(this.#raft);
    do {
      this.processBatch(this.#raft.takeBatch());
    } while (this.#raft.hasCommittedEntriesToDeliver);
    const after = this.status;
    const [violation] = [
      ...stateViolations(after, (index) => this.#raft.termAt(index)),
      ...stateTransitionViolations(before, after),
    ];
    assert(violation === undefined, `server ${this.id}: ${violation}`);
    const answered = after.role === "leader" || this.#minReadIndexByReadId.size === 0;
    assert(answered, `server ${this.id}: a ${after.role} keeps reads waiting`);
    return result;
  }

  tick(ticks = 1): void {
    for (let i = 0; i < ticks; i += 1) this.runTurn((raft) => raft.tick());
  }

  /**
   * Passes a request to the Raft core, and must be called inside `runTurn`. Returns the id under which the reply will
   * appear in `replies`.
   */
  passIncomingRequestToCore(raft: Raft, request: Request): RpcId {
    const rpc = this.#nextRpcId;
    this.#nextRpcId += 1;
    this.#unansweredIncomingRequests.set(rpc, request);
    if (request.kind === "installSnapshot") {
      this.disk.receivedSnapshotConfigs.set(request.snapshot.index, request.configuration);
    }
    raft.handleRequest(rpc, request);
    return rpc;
  }

  reportRequestLost(to: MemberId, request: Request): void {
    this.runTurn((raft) => raft.handleLostRequest(to, request));
  }

  /** Proposes commands in one turn. Returns false if one is not accepted. */
  propose(...commands: readonly string[]): boolean {
    return this.runTurn((raft) =>
      commands.every((text) => raft.propose(textCommand(text)).kind === "accepted"),
    );
  }

  changeMembership(change: ConfigurationChange): MembershipProposalResult {
    return this.runTurn((raft) => raft.changeConfiguration(change));
  }

  transferLeadership(to: MemberId | null = null): LeaderTransferStartResult {
    return this.runTurn((raft) => raft.transferLeadership(to));
  }

  /**
   * Starts a linearizable read, whose read index must be at least `floor`. Returns the id under which the result will
   * appear in `finishedReadIndices`, or null if the server is not the leader.
   */
  startLinearizableRead(floor: LogIndex = this.status.commitIndex): ReadId | null {
    const read = this.#nextReadId;
    this.#nextReadId += 1;
    return this.runTurn((raft) => {
      if (raft.requestReadIndex(read).kind !== "accepted") return null;
      this.#minReadIndexByReadId.set(read, floor);
      return read;
    });
  }

  /** Takes a snapshot at `index`, by default the applied index, and discards the log entries up to `through`. */
  compact(through: LogIndex, index: LogIndex = this.appliedIndex): boolean {
    // If the entry at `index` is already compacted, its term is unknown. Any term will do then, because the core
    // rejects the snapshot by its index alone.
    const term = this.termAt(index) ?? 1;
    return this.runTurn((raft) => raft.compact({ index, term }, through));
  }

  /** Reports a full disk to the Raft core. No write becomes durable until `recoverFromFullDisk` is called. */
  fillDisk(): void {
    this.disk.isFull = true;
    this.runTurn((raft) => raft.setDiskFull(true));
  }

  /** Makes the pending writes durable, then reports free disk space to the core. */
  recoverFromFullDisk(): void {
    this.disk.isFull = false;
    this.persist();
    this.runTurn((raft) => raft.setDiskFull(false));
  }

  /**
   * Makes the `count` oldest write batches durable. Without `count`, it keeps flushing until the Raft core issues no
   * more writes.
   */
  persist(count?: number): void {
    while (this.disk.canFlush) {
      const sequence = this.disk.flush(count ?? this.disk.pendingBatchCount);
      this.runTurn((raft) => raft.reportPersisted(sequence));
      if (count !== undefined) return;
    }
  }

  /** Empties the outbox and returns its contents. */
  drainOutbox(): readonly OutgoingRequest[] {
    return this.outbox.splice(0);
  }

  /** Kills and restarts the server. Pending disk writes are lost, except that `random`, if given, may pick some to survive. */
  restart(random?: Random): void {
    this.disk.crash(random);
    this.disk.isFull = false;
    this.outbox = [];
    this.committedEntries = [];
    this.appliedIndex = this.disk.snapshot.index;
    this.#unansweredIncomingRequests = new Map();
    this.#minReadIndexByReadId = new Map();
    this.#raft = this.#newRaftFromDisk();
  }

  #newRaftFromDisk(): Raft {
    return new Raft(this.#options, this.disk.recoveredState);
  }

  protected processBatch(batch: ReadyBatch): void {
    this.events.push(...batch.events);
    for (const outgoing of batch.requests) {
      this.#checkOutgoingRequest(outgoing);
      this.outbox.push(outgoing);
    }
    for (const outgoing of batch.replies) {
      this.#checkOutgoingReply(outgoing);
      this.sentReplies.set(outgoing.rpcId, outgoing.reply);
    }
    for (const { readId, readIndex } of batch.readIndexOutcomes) {
      const floor = requireDefined(
        this.#minReadIndexByReadId.get(readId),
        `read ${readId}, which is not pending`,
      );
      this.#minReadIndexByReadId.delete(readId);
      this.finishedReadIndices.set(readId, readIndex);
      const fresh = readIndex === null || readIndex >= floor;
      assert(fresh, `server ${this.id}: a stale read at ${readIndex}, after ${floor} was committed`);
    }
    if (batch.diskWrites !== null) this.disk.write(batch.diskWrites);
    if (batch.snapshotToInstall !== null) {
      assert(
        batch.snapshotToInstall.index > this.appliedIndex,
        `snapshot ${batch.snapshotToInstall.index} is not newer`,
      );
      this.appliedIndex = batch.snapshotToInstall.index;
    }
    for (const entry of batch.committed) {
      assert(entry.index === this.appliedIndex + 1, `entry ${entry.index} is committed out of order`);
      this.committedEntries.push(entry);
      this.appliedIndex = entry.index;
    }
  }

  /** Raft figure 2: a vote and its term are durable before any message mentions them. */
  #checkVoteIsDurable(term: Term, candidate: MemberId): void {
    const { currentTerm, votedFor } = this.disk.hardState;
    const durable = currentTerm === term && votedFor === candidate;
    assert(durable, `server ${this.id}: vote for ${candidate} in ${term} left before it was durable`);
  }

  #checkOutgoingRequest({ request }: OutgoingRequest): void {
    if (request.kind === "requestVote" && !request.preVote) this.#checkVoteIsDurable(request.term, this.id);
  }

  #checkOutgoingReply({ rpcId, reply }: OutgoingReply): void {
    const request = requireDefined(
      this.#unansweredIncomingRequests.get(rpcId),
      `a reply to the unknown rpc ${rpcId}`,
    );
    this.#unansweredIncomingRequests.delete(rpcId);
    if (request.kind === "requestVote" && request.preVote) return;
    // With a full disk, a server may send refusals in a term that is not durable, because a refusal promises nothing.
    const termIsDurable =
      reply.term <= this.disk.hardState.currentTerm || (this.disk.isFull && isRefusal(reply));
    assert(termIsDurable, `server ${this.id}: it answered in term ${reply.term} before that was durable`);
    if (request.kind === "requestVote") {
      assert(reply.kind === "requestVoteReply", "answers match");
      if (reply.voteGranted) this.#checkVoteIsDurable(request.term, request.candidateId);
      return;
    }
    if (request.kind === "timeoutNow") return;
    assert(reply.kind === `${request.kind}Reply` && reply.kind !== "requestVoteReply", "answers match");
    if (!reply.success) return;
    for (const position of acknowledgedPositions(request)) {
      const durable = position.index === 0 || this.disk.hasDurableEntry(position);
      assert(durable, `server ${this.id}: entry ${position.index} was acknowledged before it was durable`);
    }
  }
}

function isRefusal(reply: Reply): boolean {
  return reply.kind === "requestVoteReply" ? !reply.voteGranted : !reply.success;
}

/** Returns the positions that a successful reply claims to be durable. */
function acknowledgedPositions(
  request: Exclude<Request, { kind: "requestVote" | "timeoutNow" }>,
): readonly LogPosition[] {
  switch (request.kind) {
    case "appendEntries":
      return [{ index: request.prevLogIndex, term: request.prevLogTerm }, ...request.entries];
    case "installSnapshot":
      return [request.snapshot];
    default:
      return unreachable(request);
  }
}
