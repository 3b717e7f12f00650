/**
 * The driver of the core. Every input to the core (a message, a tick, a proposal …) requests a turn, which runs when the
 * event loop has read everything that is ready. Each turn (turn-runner.ts) takes one batch of effects from the core and
 * does this:
 *
 *   1. Send requests and replies. The batch contains only messages that need not wait for an fsync.
 *   2. Write: hand entries, term and vote to the persister, which starts one fsync for all queued writes.
 *   3. Apply: install a snapshot from the leader, or apply committed entries, and answer the callers that wait for them.
 *   4. Run housekeeping, if the state has changed or it was requested (housekeeping-schedule.ts): answer reads, begin a snapshot.
 *
 * When the fsync is done, the persister reports it to the core. A later turn sends the votes and append replies that had
 * to wait for it.
 */
import { RaftKvError } from "../../base/errors.ts";
import type { Command } from "../kv/commands/command.ts";
import type { ConfigurationChange } from "../raft/configuration.ts";
import type { Entry, LogIndex, MemberId, Term } from "../raft/entry.ts";
import type { ProposeResult, Raft } from "../raft/raft.ts";
import type { RaftStatus } from "../raft/status.ts";
import type { ReadRequester } from "../raft/reads.ts";
import type { LogPosition } from "../raft/snapshot-position.ts";
import { CorruptionCheck } from "./checks/corruption-check.ts";
import { DiskStallDetector } from "./checks/disk-stall.ts";
import { GivenUpWritesGuard } from "./checks/given-up-writes.ts";
import { LogDivergenceGuard } from "./checks/history-guard.ts";
import { LeaderAbsence } from "./checks/leader-absence.ts";
import { LeaderFitnessCheck } from "./checks/leader-fitness.ts";
import { LeaderCrashDetector } from "./checks/leader-watch.ts";
import { PeerReconnectDetector } from "./checks/peer-reconnect-watch.ts";
import { FollowerLag } from "./checks/follower-lag.ts";
import { HousekeepingSchedule } from "./housekeeping-schedule.ts";
import { LogFeedForBackups } from "./feed/log-feed.ts";
import { LinearizableReads, type LeadershipConfirmation, type ReadReadiness } from "./linearizable-reads.ts";
import { RaftPeerMessenger } from "./messenger.ts";
import type { NodeContext, NodeObserver, NodeDependencies } from "./node-parts.ts";
import { notifyIfAdminCommand, notifyReconfigured } from "./notifications.ts";
import type { PeerReply, PeerRequest } from "./peer-message.ts";
import type {
  ConfigurationChangeOutcome,
  ProposalRefusal,
  CommandOutcome,
  OutcomeOfAppendedProposal,
} from "./pending-proposals.ts";
import {
  MAX_ELECTION_TIMEOUTS_PER_TRANSFER,
  PendingLeaderTransfers,
  type LeaderTransferOutcome,
} from "./pending-transfers.ts";
import { Persister } from "./persister.ts";
import { LeaderPlacement } from "./placement/leader-placement.ts";
import { Proposer } from "./proposer.ts";
import { createRaftFromStorage, StartupReadBarrier } from "./startup-read-barrier.ts";
import { StateHasher } from "./checks/state-hasher.ts";
import { Ticker } from "./ticker.ts";
import { ClusterWallClock } from "./checks/time-of-day.ts";
import { ClusterVersionMonitor } from "./checks/version-check.ts";
import { Applier, type AppliedCommand } from "./applier.ts";
import { LowDiskWriteGuard } from "./maintenance/disk-admission.ts";
import { encodeProposal } from "../kv/commands/proposal.ts";
import { MaintenanceTasks } from "./maintenance/maintenance.ts";
import { NodeHealth } from "./checks/node-health.ts";
import { TurnRunner } from "./turn-runner.ts";

/** How long a stopping leader waits for its leadership transfer to finish: this time, or this many round trips. */
const SHUTDOWN_LEADER_TRANSFER_TIMEOUT_MS = 500;
const SHUTDOWN_LEADER_TRANSFER_ROUND_TRIPS = 4;

export class Node {
  readonly maintenance: MaintenanceTasks;
  readonly health: NodeHealth;
  readonly leaderAbsence: LeaderAbsence;
  readonly placement: LeaderPlacement;
  readonly followerLag: FollowerLag;
  readonly logFeed: LogFeedForBackups;
  readonly divergenceGuard: LogDivergenceGuard;
  readonly #givenUpWrites: GivenUpWritesGuard;
  readonly #context: NodeContext;
  readonly #raft: Raft;
  readonly #onFailure: (error: unknown) => void;
  readonly #ticker: Ticker;
  readonly #housekeepingSchedule: HousekeepingSchedule;
  readonly #leaderCrashDetector: LeaderCrashDetector;
  readonly #persister: Persister;
  readonly #diskStallDetector: DiskStallDetector;
  readonly wallClock: ClusterWallClock;
  readonly #proposer: Proposer;
  readonly #reads: LinearizableReads;
  readonly #readBarrier: StartupReadBarrier;
  readonly #leaderTransfers: PendingLeaderTransfers;
  readonly #messenger: RaftPeerMessenger;
  readonly #turnRunner: TurnRunner;
  readonly hasher: StateHasher;
  readonly #corruptionCheck: CorruptionCheck;
  readonly versions: ClusterVersionMonitor;
  readonly #observers: NodeObserver[] = [];
  #isTurnRequested = false;
  #state: "running" | "stopping" | "failed" = "running";
  #stopPromise: Promise<void> | null = null;

  constructor({ recovered, onFailure, ...parts }: NodeDependencies) {
    const { limits, clock, tickMs, storage, machine, diskSpace } = parts;
    this.#raft = createRaftFromStorage(parts.raftOptions, recovered);
    if (recovered.snapshot === null) machine.setInitialClusterVersion(recovered.identity.firstVersion);
    if (recovered.snapshot !== null) machine.restore(recovered.snapshot.state);
    this.#onFailure = onFailure;
    this.#housekeepingSchedule = new HousekeepingSchedule(tickMs, () => this.#ticker.reschedule());
    const { incarnation = 0 } = recovered.identity;
    const wake = (): void => this.wake();
    const execute = (command: Command): Promise<CommandOutcome> => this.execute(command);
    const [requestTurn, fail] = [this.requestTurn.bind(this), this.#fail.bind(this)];
    const context = { ...parts, raft: this.#raft, incarnation, wake, requestTurn, fail };
    this.#givenUpWrites = new GivenUpWritesGuard({
      node: context,
      nowEpochMs: () => this.wallClock.nowEpochMs(),
      execute,
      awaitLinearizableRead: () => this.awaitLinearizableRead(),
      isUpgradeWeekOver: () => this.versions.isWeekOver,
    });
    this.divergenceGuard = new LogDivergenceGuard(context, execute);
    const transport = this.#givenUpWrites.countingVotesOf(this.divergenceGuard.wrappingTransport);
    this.#context = { ...context, transport };
    const admission = new LowDiskWriteGuard(this.#context, (to) => void this.transferLeadership(to));
    this.wallClock = new ClusterWallClock(this.#context);
    const { wallClock } = this;
    this.#proposer = new Proposer(this.#context, admission, wallClock);
    this.followerLag = new FollowerLag(this.#context);
    this.#reads = new LinearizableReads({
      ...this.#context,
      followerLag: this.followerLag,
      // Block reads while an entry is partly applied: they could see a lease with only some of its keys.
      appliedIndex: () => (machine.isApplying ? 0 : machine.appliedIndex),
      maxPendingReads: limits.maxPendingReads,
    });
    this.#readBarrier = new StartupReadBarrier(this.#context, this.#reads, recovered);
    this.#leaderTransfers = new PendingLeaderTransfers(this.#raft, clock);
    this.placement = new LeaderPlacement(this.#context);
    const { ownReport } = this.placement;
    const fitness = new LeaderFitnessCheck(this.#context);
    fitness.onResign = () => ownReport.recordResignation();
    this.#messenger = new RaftPeerMessenger(
      this.#context,
      fitness,
      admission,
      wallClock,
      this.placement,
      this.#stepRaft.bind(this),
    );
    this.#diskStallDetector = new DiskStallDetector(tickMs, (isStalled) => {
      this.#stepRaft((raft) => raft.setDiskStalled(isStalled));
      this.wake();
      parts.onEvent({ kind: isStalled ? "diskStalled" : "diskResponds" });
    });
    this.#leaderCrashDetector = new LeaderCrashDetector({
      ...this.#context,
      runTicksSkippedWhileIdle: () => this.#runTicksSkippedWhileIdle(),
    });
    this.leaderAbsence = new LeaderAbsence(this.#context);
    const returnWatch = new PeerReconnectDetector(this.#context);
    this.#ticker = new Ticker(
      clock,
      tickMs,
      () => {
        this.#diskStallDetector.tick(this.#persister.isBusy && !diskSpace.isFull);
        this.#proposer.tick();
        this.health.tick();
        this.leaderAbsence.tick();
        this.#tickCore();
        this.#leaderCrashDetector.tick();
        returnWatch.tick();
        fitness.tick();
        this.placement.tick();
        this.maintenance.tick();
        admission.tick();
      },
      () => {
        this.#stepRaft((raft) => raft.handleProcessPause());
        // The ticker discards the ticks of a timer that a process pause has delayed. An idle node's timer covers
        // several ticks, so frequent pauses would discard most ticks. Mark the node as busy, so that each timer covers
        // only one.
        this.#housekeepingSchedule.recordActivity();
      },
      (lateTicks) => this.#computeTicksToSleep(lateTicks),
    );
    this.#ticker.onTimerFired = (elapsedMs, heldMs) => ownReport.loopDelay.record(elapsedMs, heldMs);
    this.#persister = new Persister(
      storage,
      (sequence) => this.#onPersisted(sequence),
      (error) => this.#fail(error),
    );
    this.logFeed = new LogFeedForBackups(this.#context);
    this.maintenance = new MaintenanceTasks(this.#context, this.#messenger, this.logFeed, this.#reads);
    this.health = new NodeHealth(this.#context, this.#proposer);
    const applier = new Applier(this.#context, (entry, applied) => this.#onEntryApplied(entry, applied));
    this.hasher = new StateHasher(this.#context);
    this.#corruptionCheck = new CorruptionCheck(this.#context, this.hasher, execute);
    this.versions = new ClusterVersionMonitor(
      this.#context,
      execute,
      this.#givenUpWrites,
      recovered.upgrade?.sinceMs,
    );
    this.#turnRunner = new TurnRunner({
      context: this.#context,
      raft: this.#raft,
      messenger: this.#messenger,
      persister: this.#persister,
      applier,
      proposer: this.#proposer,
      reads: this.#reads,
      readBarrier: this.#readBarrier,
      leaderTransfers: this.#leaderTransfers,
      housekeepingSchedule: this.#housekeepingSchedule,
      clusterVersionMonitor: this.versions,
      maintenance: this.maintenance,
      hasher: this.hasher,
      logFeed: this.logFeed,
      observers: this.#observers,
      hasNodeFailed: () => this.#state === "failed",
      fail,
    });
    diskSpace.watchFullness((isFull, why) => this.#onDiskFullChanged(isFull, why));
  }

  /** Applies the entries that the local files show to be committed. It works before `start`, and without peers. */
  replayCommittedLog(): Promise<void> {
    this.wake();
    return this.#readBarrier.whenLogReplayed;
  }

  /** Whether the applied state is at least as new as every state that this server served before it restarted. */
  get hasCaughtUpAfterRestart(): boolean {
    return this.#readBarrier.hasCaughtUpAfterRestart;
  }

  start(): void {
    if (!this.#messenger.updatePeersOrStopIfSelfReplaced(this.#raft.status())) return;
    this.#ticker.start();
    this.maintenance.start();
    this.#corruptionCheck.start();
    this.#givenUpWrites.start();
  }

  /**
   * Stops the node. A leader first spends a short time transferring leadership. The node then awaits `drain`, finishes
   * the disk writes that are not blocked by a full disk, and calls `Storage.close(keepsValues)`. Proposals that have
   * not been applied get the outcome "unknown".
   */
  stop(keepsValues = false, drain?: (transfer: LeaderTransferOutcome) => Promise<void>): Promise<void> {
    this.#stopPromise ??= this.#stop(keepsValues, drain);
    return this.#stopPromise;
  }

  status(): RaftStatus {
    return this.#raft.status();
  }

  /** Returns a log entry from memory. `index` must be between `firstCachedIndex` and `lastLogIndex`. */
  entryAt(index: LogIndex): Entry {
    return this.#raft.entryAt(index);
  }

  /** Returns the term of an entry, or null if the entry is not in the log. Only for checks and reports. */
  termAt(index: LogIndex): Term | null {
    return this.#raft.termAt(index);
  }

  /** Returns the key's value in this server's applied state, or undefined if there is none. The server need not be the leader. */
  get(key: string): string | undefined {
    return this.#context.machine.get(key);
  }

  /** The current term, without the cost of building a `status`. */
  get currentTerm(): Term {
    return this.#raft.currentTerm;
  }

  /** The measured round trip to the farthest voter. */
  get farthestVoterRoundTripMs(): number {
    return this.#raft.farthestVoterRoundTripTicks * this.#context.tickMs;
  }

  get appliedIndex(): LogIndex {
    return this.#context.machine.appliedIndex;
  }

  get isStandby(): boolean {
    return this.#context.machine.clusterInfo.isStandby;
  }

  get isRevisionJumpPostponed(): boolean {
    return this.#givenUpWrites.isJumpPostponed;
  }

  get clusterVersion(): number {
    return this.#context.machine.clusterInfo.version;
  }

  /**
   * Resolves to "ready" when this server has applied every write that any member acknowledged before the call. A
   * following `get` is then linearizable, even on a follower (dissertation §6.4).
   */
  awaitLinearizableRead(): Promise<ReadReadiness> {
    return this.#reads.waitUntilReadable();
  }

  /** Resolves when the command is applied on this server, or when its outcome cannot be known any more. */
  execute(command: Command): Promise<CommandOutcome> {
    const proposal = encodeProposal(command);
    return new Promise((settle) => {
      const proposed = this.propose(proposal.bytes, proposal.changesAuth, settle);
      if (proposed.kind !== "accepted") settle(proposed);
    });
  }

  /** Appends an encoded command to this leader's log. If it is accepted, `settle` is called once, later. */
  propose(
    command: Buffer,
    changesRights: boolean,
    settle: (outcome: OutcomeOfAppendedProposal) => void,
  ): ProposeResult | ProposalRefusal {
    if (this.#state !== "running") return { kind: "stopping" };
    this.#givenUpWrites.proposeJumpIfOwed();
    return this.#proposer.propose(command, changesRights, settle);
  }

  /** On a leader, an upper bound on the index of the last entry that changes users or roles. 0 on other servers. */
  get lastAuthChangeIndex(): LogIndex {
    return this.#proposer.lastAuthChangeIndex;
  }

  /** Confirms leadership with a majority. `asker` is the follower that forwarded the request, if any. */
  confirmLeadership(asker?: ReadRequester): LeadershipConfirmation {
    return this.#reads.confirmLeadership(asker);
  }

  learnCommitted(position: LogPosition): void {
    this.#stepRaft((raft) => raft.learnCommitted(position));
    this.wake();
  }

  markEntryAwaitedByFollower(follower: MemberId, index: LogIndex): void {
    if (this.#raft.markEntryAwaitedByFollower(follower, index)) this.requestTurn();
  }

  addObserver(observer: NodeObserver): void {
    this.#observers.push(observer);
    if (observer.hasWatchingClients !== undefined)
      this.#messenger.hasWatchingClients = observer.hasWatchingClients;
  }

  /** Resolves when the change is committed, or when its outcome cannot be known any more. */
  changeConfiguration(change: ConfigurationChange): Promise<ConfigurationChangeOutcome> {
    if (this.#state !== "running") return Promise.resolve({ kind: "stopping" });
    return this.#proposer.changeConfiguration(change);
  }

  /** Transfers leadership to `to`, or to the best successor if null. Resolves when the new leader is known. */
  transferLeadership(to: MemberId | null): Promise<LeaderTransferOutcome> {
    if (this.#state !== "running") return Promise.resolve({ kind: "notLeader", leaderId: null });
    if (to === this.#context.raftOptions.id) this.placement.recordRequestToLead(this.currentTerm);
    const electionTimeoutMs = this.#raft.maxElectionTicks * this.#context.tickMs;
    const outcome = this.#leaderTransfers.begin(to, MAX_ELECTION_TIMEOUTS_PER_TRANSFER * electionTimeoutMs);
    this.wake();
    return outcome;
  }

  /** Handles a request of another server. Rejects with RaftKvError "overloaded", "diskFull" or "unavailable". */
  handleRequest(request: PeerRequest): Promise<PeerReply> {
    if (this.#state !== "running")
      return Promise.reject(new RaftKvError("unavailable", "the server is stopping"));
    if (!this.#housekeepingSchedule.isIdle && !this.#ticker.isSleeping) return this.#dispatch(request);
    this.#ticker.runTicksSkippedWhileIdle();
    const reply = this.#dispatch(request);
    this.#ticker.reschedule();
    return reply;
  }

  #dispatch(request: PeerRequest): Promise<PeerReply> {
    const refusal = this.divergenceGuard.rejectIfDiverged(request);
    if (refusal !== null) return refusal;
    if (request.kind === "snapshotChunk") return this.maintenance.snapshotReceiver.handle(request);
    if (request.kind === "readIndex") return this.#reads.handleReadIndex(request);
    if (request.kind === "versions") return Promise.resolve(this.versions.buildClusterVersionReply());
    if (request.kind === "fetchValues")
      return Promise.resolve(this.maintenance.valueRepair.handleFetchValuesRequest(request));
    if (request.kind === "hashState") return Promise.resolve(this.hasher.handleHashRequest(request));
    if (request.kind === "requestVote")
      return this.#givenUpWrites.answerCandidate(request, () => this.#messenger.handlePeerRequest(request));
    return this.#messenger.handlePeerRequest(request);
  }

  #stepRaft(feed: (raft: Raft) => void, endsHeartbeat: boolean = false): void {
    if (this.#state !== "running") return;
    feed(this.#raft);
    if (!endsHeartbeat || !this.#raft.isIdleLeader) this.requestTurn();
  }

  readonly #roundTripTicksTo = (peer: MemberId): number =>
    (this.#context.transport.roundTripMs?.(peer) ?? 0) / this.#context.tickMs;

  #tickCore(): void {
    this.#raft.updateRoundTrips(this.#roundTripTicksTo);
    const hasEffects = this.#raft.tick();
    // Housekeeping must run when the leader is lost. An event from the core normally triggers it, but a core that
    // cannot campaign emits no event.
    if (hasEffects && this.#raft.leaderId === null) this.wake();
    if (this.#housekeepingSchedule.tickAndCheckIfDue() || hasEffects) this.requestTurn();
  }

  /**
   * Returns how many ticks the node may sleep. The timer can fire up to `lateTicks` late, and the extra ticks could
   * push a follower past its election timeout. A follower therefore sleeps `lateTicks` less.
   */
  #computeTicksToSleep(lateTicks: number): number {
    if (!this.#housekeepingSchedule.isIdle) return 1;
    const leads = this.#raft.leaderId === this.#context.raftOptions.id;
    return this.#raft.skippableTicks + (leads ? 1 : -lateTicks);
  }

  #runTicksSkippedWhileIdle(): void {
    this.#ticker.runTicksSkippedWhileIdle();
    this.wake();
  }

  /** Requests a turn with housekeeping. */
  wake(): void {
    this.#housekeepingSchedule.isDue = true;
    this.#housekeepingSchedule.recordActivity();
    this.requestTurn();
  }

  /** Schedules a turn, unless one is scheduled already. */
  requestTurn(): void {
    if (this.#isTurnRequested) return;
    this.#isTurnRequested = true;
    this.#context.clock.defer(this.#beginTurn);
  }

  readonly #beginTurn = (): void => {
    if (this.#state === "running") this.#givenUpWrites.proposeJumpIfOwed();
    if (this.#state === "running") for (const observer of this.#observers) observer.beforeTurn?.();
    this.#isTurnRequested = false;
    const { isDue, ranLastTurn } = this.#housekeepingSchedule;
    this.#housekeepingSchedule.isDue = this.#housekeepingSchedule.ranLastTurn = false;
    if (this.#state === "running" && (isDue || ranLastTurn)) this.maintenance.beforeTurn();
    if (this.#state === "running") this.#turnRunner.run(isDue);
  };

  /** Notifies all components of an applied entry. Returns false if no later entry may be applied. */
  #onEntryApplied(entry: Entry, applied: AppliedCommand | null): boolean {
    const { index, term, payload } = entry;
    this.logFeed.onEntryApplied(entry, applied?.command ?? null);
    if (applied === null) {
      this.#proposer.settleApplied(index, term, null);
      if (payload.kind === "configuration") notifyReconfigured(this.#observers, entry, this.#raft);
    } else {
      const { command, result } = applied;
      if (command.routed !== null) for (const each of this.#observers) each.onApply?.(command.routed, result);
      this.#proposer.settleApplied(index, term, result);
      if (result.kind === "applied") notifyIfAdminCommand(this.#observers, entry, command);
      if (command.kind === "jump") this.#givenUpWrites.onJumpApplied();
      if (command.kind === "standby") this.maintenance.valueRepair.attachToStore();
      if (command.kind === "clusterInfo" && this.versions.stopIfUnsupported(this.clusterVersion))
        return false;
    }
    this.maintenance.snapshotTaker.recordAppliedBytes(
      payload.kind === "command" ? payload.command.length : 0,
    );
    this.hasher.onEntryApplied(index);
    return true;
  }

  #onPersisted(sequence: number): void {
    this.#context.diskSpace.recordWriteSuccess();
    this.#diskStallDetector.recordWriteSuccess();
    this.maintenance.snapshotTaker.onPersisted();
    if (this.#state === "running" && this.#raft.reportPersisted(sequence)) this.requestTurn();
    this.#readBarrier.onLogPersisted();
  }

  /** Fails pending writes when the disk fills up, because space may never return. Reads continue. */
  #onDiskFullChanged(isFull: boolean, why: string): void {
    this.#stepRaft((raft) => raft.setDiskFull(isFull));
    this.wake();
    if (isFull) {
      this.#proposer.settleAllAsUnknown("the disk is full");
      this.maintenance.snapshotTaker.onDiskFull();
    }
    this.#context.onEvent(isFull ? { kind: "diskFull", why } : { kind: "diskHasSpace" });
  }

  #fail(error: unknown, why = "the server's disk failed"): void {
    // Stopping the server rejects the writes that wait for disk space. Do not report that as a disk failure.
    const isGivenUp = error instanceof RaftKvError && error.code === "diskFull";
    if (this.#state === "failed" || (this.#state === "stopping" && isGivenUp)) return;
    this.#halt("failed", why);
    this.#onFailure(error);
  }

  #halt(state: "stopping" | "failed", why: string): void {
    const { transport, diskSpace } = this.#context;
    this.#state = state;
    this.#ticker.stop();
    this.#leaderCrashDetector.stop();
    this.#corruptionCheck.stop();
    this.#givenUpWrites.stop();
    this.maintenance.valueRepair.stop();
    this.hasher.cancel();
    this.logFeed.stop();
    transport.close();
    diskSpace.close();
    Promise.all([this.maintenance.stop(), this.#messenger.stop()]).catch((error: unknown) =>
      this.#fail(error),
    );
    this.#proposer.settleAllAsUnknown(why);
    this.#reads.stop();
    this.#leaderTransfers.cancel();
    this.#readBarrier.handleNodeHalted();
    for (const observer of this.#observers) observer.onHalted?.();
  }

  async #stop(
    keepsValues: boolean,
    drain?: (transfer: LeaderTransferOutcome) => Promise<void>,
  ): Promise<void> {
    if (this.#state === "running") {
      const timeoutMs = Math.max(
        SHUTDOWN_LEADER_TRANSFER_TIMEOUT_MS,
        SHUTDOWN_LEADER_TRANSFER_ROUND_TRIPS * this.farthestVoterRoundTripMs,
      );
      const transferred = this.#leaderTransfers.begin(null, timeoutMs);
      this.wake();
      await (drain === undefined ? transferred : transferred.then(drain));
    }
    // Check the state again, because a disk failure during the wait may already have halted the node.
    if (this.#state === "running") {
      const deferred = this.#raft.takeDeferredDiskWrites();
      if (deferred !== null) this.#persister.add(deferred);
      this.#halt("stopping", "the server is stopping");
    }
    await Promise.all([this.#persister.waitUntilIdle(), this.maintenance.stop(), this.#messenger.stop()]);
    if (this.#state === "stopping")
      await this.#readBarrier.saveCommitIndexOnShutdown().catch(this.#context.fail);
    await this.#context.storage.close(keepsValues);
  }
}
