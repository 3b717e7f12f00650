/** Runs one turn, which executes one batch of effects from the core. node.ts lists the steps and explains their order. */
import type { Raft } from "../raft/raft.ts";
import type { RaftStatus } from "../raft/status.ts";
import type { LogPosition } from "../raft/snapshot-position.ts";
import { CorruptStateError } from "../storage/recovery/corrupt-mark.ts";
import type { HousekeepingSchedule } from "./housekeeping-schedule.ts";
import type { ReadyBatch } from "../raft/batch.ts";
import type { LogFeedForBackups } from "./feed/log-feed.ts";
import type { LinearizableReads } from "./linearizable-reads.ts";
import type { RaftPeerMessenger } from "./messenger.ts";
import type { NodeContext, NodeObserver } from "./node-parts.ts";
import type { PendingLeaderTransfers } from "./pending-transfers.ts";
import type { Persister } from "./persister.ts";
import type { Proposer } from "./proposer.ts";
import type { StartupReadBarrier } from "./startup-read-barrier.ts";
import type { StateHasher } from "./checks/state-hasher.ts";
import type { ClusterVersionMonitor } from "./checks/version-check.ts";
import type { Applier } from "./applier.ts";
import type { MaintenanceTasks } from "./maintenance/maintenance.ts";

interface TurnRunnerDependencies {
  readonly context: NodeContext;
  readonly raft: Raft;
  readonly messenger: RaftPeerMessenger;
  readonly persister: Persister;
  readonly applier: Applier;
  readonly proposer: Proposer;
  readonly reads: LinearizableReads;
  readonly readBarrier: StartupReadBarrier;
  readonly leaderTransfers: PendingLeaderTransfers;
  readonly housekeepingSchedule: HousekeepingSchedule;
  readonly clusterVersionMonitor: ClusterVersionMonitor;
  readonly maintenance: MaintenanceTasks;
  readonly hasher: StateHasher;
  readonly logFeed: LogFeedForBackups;
  readonly observers: readonly NodeObserver[];
  readonly hasNodeFailed: () => boolean;
  readonly fail: (error: unknown, why: string) => void;
}

export class TurnRunner {
  readonly #context: NodeContext;
  readonly #raft: Raft;
  readonly #messenger: RaftPeerMessenger;
  readonly #persister: Persister;
  readonly #applier: Applier;
  readonly #proposer: Proposer;
  readonly #reads: LinearizableReads;
  readonly #readBarrier: StartupReadBarrier;
  readonly #leaderTransfers: PendingLeaderTransfers;
  readonly #housekeepingSchedule: HousekeepingSchedule;
  readonly #clusterVersionMonitor: ClusterVersionMonitor;
  readonly #maintenance: MaintenanceTasks;
  readonly #hasher: StateHasher;
  readonly #logFeed: LogFeedForBackups;
  readonly #observers: readonly NodeObserver[];
  readonly #hasNodeFailed: () => boolean;
  readonly #fail: (error: unknown, why: string) => void;

  constructor(dependencies: TurnRunnerDependencies) {
    this.#context = dependencies.context;
    this.#raft = dependencies.raft;
    this.#messenger = dependencies.messenger;
    this.#persister = dependencies.persister;
    this.#applier = dependencies.applier;
    this.#proposer = dependencies.proposer;
    this.#reads = dependencies.reads;
    this.#readBarrier = dependencies.readBarrier;
    this.#leaderTransfers = dependencies.leaderTransfers;
    this.#housekeepingSchedule = dependencies.housekeepingSchedule;
    this.#clusterVersionMonitor = dependencies.clusterVersionMonitor;
    this.#maintenance = dependencies.maintenance;
    this.#hasher = dependencies.hasher;
    this.#logFeed = dependencies.logFeed;
    this.#observers = dependencies.observers;
    this.#hasNodeFailed = dependencies.hasNodeFailed;
    this.#fail = dependencies.fail;
  }

  run(isHousekeepingDue: boolean): void {
    // A read index may need a round of heartbeats. Request it before `takeBatch`, so that they are sent in this turn.
    this.#reads.requestReadIndex();
    const batch = this.#messenger.takeBatch();
    const status = this.#raft.status();
    if (!this.#messenger.updatePeersOrStopIfSelfReplaced(status)) return;
    this.#messenger.send(batch);
    if (batch.diskWrites !== null) this.#persister.add(batch.diskWrites);
    if (batch.snapshotToInstall !== null) this.#installSnapshot(batch.snapshotToInstall);
    const mustPause = this.#maintenance.storeMaintenance.mustPauseApplying;
    const hasApplied = this.#applier.apply(batch.committed, mustPause);
    if (this.#hasNodeFailed()) return;
    this.#raft.reportApplied(this.#context.machine.appliedIndex);
    if (hasApplied || batch.snapshotToInstall !== null) this.#messenger.applyBacklog.onApplied();
    if (this.#hasher.differsFromMajority())
      return this.#fail(new CorruptStateError(status.id), "the server is corrupt");
    const hasChanged =
      hasApplied ||
      batch.snapshotToInstall !== null ||
      batch.events.length + batch.readIndexOutcomes.length > 0;
    if (hasChanged || batch.diskWrites !== null) this.#housekeepingSchedule.recordActivity();
    if (hasChanged || isHousekeepingDue) this.#runHousekeeping(batch, status, hasApplied);
    if (
      this.#raft.hasCommittedEntriesToDeliver ||
      (this.#applier.hasQueuedEntries &&
        !mustPause &&
        this.#context.machine.damagedValueBlockingApply === null)
    )
      this.#context.wake();
  }

  #runHousekeeping(batch: ReadyBatch, status: RaftStatus, hasApplied: boolean): void {
    this.#housekeepingSchedule.recordRun();
    if (batch.snapshotToInstall !== null || hasApplied) this.#context.onApplied?.();
    if (hasApplied) this.#logFeed.publishAppliedEntries();
    for (const event of batch.events) this.#context.onEvent(event);
    if (this.#proposer.mustFailPendingProposals)
      this.#proposer.settleAllAsUnknown("leadership was lost before it was committed");
    this.#reads.settleReads(batch.readIndexOutcomes, status);
    this.#readBarrier.runHousekeeping(status);
    this.#leaderTransfers.resolveFinishedTransfers(status);
    this.#maintenance.afterTurn(status);
    this.#clusterVersionMonitor.pollIfDue(status);
    for (const observer of this.#observers) observer.afterTurn?.();
  }

  #installSnapshot(position: LogPosition): void {
    const state = this.#maintenance.snapshotReceiver.takeReceivedState(position);
    this.#maintenance.snapshotTaker.abandonSnapshot();
    this.#hasher.cancel();
    this.#applier.dropQueuedEntries();
    this.#maintenance.storeMaintenance.releaseStoreAfterLastReader();
    this.#context.machine.restore(state);
    this.#logFeed.onSnapshotInstalled();
    this.#maintenance.valueRepair.attachToStore();
  }
}
