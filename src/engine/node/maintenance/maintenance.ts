/** The background work of a node on its files: snapshots, freeing space, the disk reserve, scrubbing and repair. */
import type { RaftStatus } from "../../raft/status.ts";
import type { LogFeedForBackups } from "../feed/log-feed.ts";
import { type LinearizableReads, requireReadyToRead } from "../linearizable-reads.ts";
import type { RaftPeerMessenger } from "../messenger.ts";
import type { NodeContext } from "../node-parts.ts";
import { ScrubScheduler } from "../repair/scrub-scheduler.ts";
import { ValueRepair } from "../repair/value-repair.ts";
import { SnapshotReceiver } from "../snapshots/snapshot-receiver.ts";
import { SnapshotTaker } from "../snapshots/snapshot-taker.ts";
import { FileRetention } from "./file-retention.ts";
import { ReserveKeeper } from "./reserve-keeper.ts";
import { StoreMaintenance } from "./store-maintenance.ts";
import type { SnapshotInfo, SnapshotSource } from "../../storage/snapshot/snapshot-stream.ts";

export class MaintenanceTasks {
  readonly snapshotReceiver: SnapshotReceiver;
  readonly snapshotTaker: SnapshotTaker;
  readonly storeMaintenance: StoreMaintenance;
  readonly #scrubScheduler: ScrubScheduler;
  readonly valueRepair: ValueRepair;
  readonly #reserveKeeper: ReserveKeeper | null;
  readonly #retention: FileRetention | null;
  readonly #context: NodeContext;
  readonly #reads: LinearizableReads;

  constructor(
    context: NodeContext,
    messenger: RaftPeerMessenger,
    feed: LogFeedForBackups,
    reads: LinearizableReads,
  ) {
    this.#context = context;
    this.#reads = reads;
    this.#reserveKeeper = context.reserve === undefined ? null : new ReserveKeeper(context, context.reserve);
    this.snapshotReceiver = new SnapshotReceiver(context, (request) => messenger.submitToRaft(request));
    this.snapshotTaker = new SnapshotTaker(context, feed);
    const { replacedFiles } = context.storage;
    this.#retention =
      replacedFiles === undefined ? null : new FileRetention(context, replacedFiles, feed.archiveProgress);
    this.storeMaintenance = new StoreMaintenance(context);
    this.#scrubScheduler = new ScrubScheduler(context);
    this.valueRepair = new ValueRepair(context, () => this.snapshotTaker.recordSegmentRepair());
    context.machine.onBeforeStoreReplaced = () => {
      this.snapshotTaker.beforeStoreReplaced();
      this.storeMaintenance.releaseStoreAfterLastReader();
    };
  }

  /**
   * Takes a snapshot, and resolves once it has become the current snapshot. The snapshot includes every entry that this
   * server applied before the call. On the leader, it also includes every write that any member had acknowledged.
   *
   * Rejects with RaftKvError "notLeader" if the leader cannot confirm its leadership, or with "unavailable", "diskFull"
   * or "overloaded".
   */
  async takeSnapshot(): Promise<SnapshotInfo> {
    if (this.#context.raft.status().role === "leader")
      requireReadyToRead(await this.#reads.waitUntilReadable());
    await this.valueRepair.untilRepaired();
    return this.snapshotTaker.takeNow();
  }

  /**
   * Opens the current snapshot, or resolves to null if there is none. The caller must close the snapshot before the
   * node stops.
   */
  openSnapshot(): Promise<SnapshotSource | null> {
    return this.#context.storage.openSnapshot();
  }

  start(): void {
    this.#scrubScheduler.start();
  }

  tick(): void {
    this.#reserveKeeper?.tick();
  }

  beforeTurn(): void {
    this.storeMaintenance.runStep(this.snapshotTaker.needsCheckpointAfterGc);
  }

  afterTurn(status: RaftStatus): void {
    this.#scrubScheduler.reportRepairedFiles();
    this.#reserveKeeper?.deductWritesFromAvailableSpace();
    this.#retention?.deleteHeldFilesIfDiskFull();
    this.snapshotTaker.startSnapshotIfDue(status);
    this.snapshotReceiver.discardIfObsolete();
    this.valueRepair.startDueRepairs();
  }

  async stop(): Promise<void> {
    await Promise.all([
      this.storeMaintenance.stop(),
      this.#scrubScheduler.stop(),
      this.#reserveKeeper?.stop(),
      this.#retention?.stop(),
      this.snapshotTaker.stop(),
      this.snapshotReceiver.stop(),
    ]);
  }
}
