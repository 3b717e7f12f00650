/**
 * Detects when a restarted server has caught up with every state that it served before the restart (rule P12). This
 * requires an upper bound on the log index that it served. The last log index is not such a bound, because a server can
 * apply committed entries before they reach its disk. The valid bounds are:
 *
 *   - The index saved by a clean shutdown.
 *   - The last log index of a sole voter, because a sole voter commits only entries that are on its disk.
 *   - Any read index obtained since the restart.
 *
 * A read index may refer to a new leader's no-op that never commits, and an idle cluster may then never reach that
 * index. So the server keeps requesting read indexes until it has applied its log up to any of them.
 *
 * Before the server opens its port, it applies all entries that it knows to be committed. Calls then wait for this
 * barrier.
 */
import { assert } from "../../base/assert.ts";
import { checksumOfSampleAtOrBefore } from "../kv/state/lineage.ts";
import { votersOf } from "../raft/configuration.ts";
import type { LogIndex } from "../raft/entry.ts";
import type { RaftOptions } from "../raft/options.ts";
import { Raft } from "../raft/raft.ts";
import type { RaftStatus } from "../raft/status.ts";
import { LOG_ORIGIN } from "../raft/snapshot-position.ts";
import type { RecoveredStorage } from "../storage/storage.ts";
import type { Timer } from "../../base/clock.ts";
import type { LinearizableReads } from "./linearizable-reads.ts";
import type { NodeContext } from "./node-parts.ts";

/**
 * How often the commit index is saved to disk. After a crash, the check for diverged logs uses the saved index to know
 * which entries are committed.
 */
const COMMIT_INDEX_SAVE_INTERVAL_MS = 100;
/**
 * On every Nth run, the timer that saves the commit index also fsyncs the end mark (the file that records how far the
 * log was synced). A run counts even if it has no new commit index to save.
 */
const COMMIT_INDEX_SAVES_PER_FSYNC = 10;
/** The delay between two requests for a read index. */
const READ_INDEX_RETRY_MS = 50;

export class StartupReadBarrier {
  readonly #context: NodeContext;
  readonly #reads: LinearizableReads;
  /** Before the restart, this server served no state newer than this log index. Infinity if no bound is known. */
  readonly #maxIndexServedBeforeRestart: LogIndex;
  readonly #commitIndexAtStart: LogIndex;
  readonly #replayCompletion = Promise.withResolvers<void>();
  #isReplaying = true;
  #nextReadIndexRequestAtMs = -Infinity;
  #savedCommitIndex: LogIndex;
  /** The timer for the next save of the commit index. It stays set until that write has finished. */
  #commitIndexSaveTimer: Timer | null = null;
  #commitIndexSavesSinceFsync = 0;
  #latestCommitIndexSave = Promise.resolve();
  #hasNodeHalted = false;

  constructor(context: NodeContext, reads: LinearizableReads, { committed }: RecoveredStorage) {
    const status = context.raft.status();
    this.#context = context;
    this.#reads = reads;
    this.#commitIndexAtStart = status.commitIndex;
    this.#savedCommitIndex = status.commitIndex;
    if (committed?.coversServed === true) this.#maxIndexServedBeforeRestart = committed.index;
    else this.#maxIndexServedBeforeRestart = isOnlyVoter(status) ? status.lastLogIndex : Infinity;
  }

  /** Whether this server has caught up with everything it may have served before. It never reverts to false. */
  get hasCaughtUpAfterRestart(): boolean {
    return this.#context.machine.appliedIndex >= this.#indexToApplyBeforeReads;
  }

  /** Resolves when the node has applied all entries that were known to be committed at startup, or when it halts. */
  get whenLogReplayed(): Promise<void> {
    return this.#replayCompletion.promise;
  }

  /** Tracks the log replay. Also decides when to request a read index, and when to save the commit index. */
  runHousekeeping(status: RaftStatus): void {
    const { machine } = this.#context;
    // End the wait for the replay early if a damaged value blocks it. The member must go on to open its ports, because
    // members repair such values from each other.
    if (
      this.#isReplaying &&
      (machine.appliedIndex >= this.#commitIndexAtStart || machine.damagedValueBlockingApply !== null)
    ) {
      this.#isReplaying = false;
      this.#replayCompletion.resolve();
    }
    if (
      this.#maxIndexServedBeforeRestart === Infinity &&
      !this.hasCaughtUpAfterRestart &&
      status.leaderId !== null
    )
      this.#requestReadIndex();
    this.#scheduleCommitIndexSave(status);
  }

  /** Called when more of the log is durable. */
  onLogPersisted(): void {
    if (this.#commitIndexSaveTimer === null) this.#scheduleCommitIndexSave(this.#context.raft.status());
  }

  handleNodeHalted(): void {
    this.#hasNodeHalted = true;
    this.#commitIndexSaveTimer?.cancel();
    this.#replayCompletion.resolve();
  }

  /** Saves the commit index at a clean stop. Call it once the node has stopped applying entries and has written its log. */
  async saveCommitIndexOnShutdown(): Promise<void> {
    const { machine, raft } = this.#context;
    await this.#latestCommitIndexSave;
    // `coversServed` tells the next run that no client has read beyond the saved index. It is false if the previous run
    // crashed and this run has not caught up since.
    const coversServed = this.#indexToApplyBeforeReads <= raft.status().commitIndex;
    const index = Math.max(
      machine.appliedIndex,
      this.#savedCommitIndex,
      coversServed ? this.#indexToApplyBeforeReads : 0,
    );
    await this.#saveCommitIndex(index, coversServed);
  }

  get #indexToApplyBeforeReads(): LogIndex {
    return Math.min(this.#maxIndexServedBeforeRestart, this.#reads.lowestReadIndexSinceStartup);
  }

  #requestReadIndex(): void {
    const { clock } = this.#context;
    if (clock.nowMs() < this.#nextReadIndexRequestAtMs) return;
    this.#nextReadIndexRequestAtMs = Infinity;
    void this.#reads
      .waitUntilReadable()
      .then(() => (this.#nextReadIndexRequestAtMs = clock.nowMs() + READ_INDEX_RETRY_MS));
  }

  #scheduleCommitIndexSave(status: RaftStatus): void {
    if (this.#commitIndexSaveTimer !== null || this.#hasNodeHalted) return;
    if (durableCommitIndexOf(status) <= this.#savedCommitIndex && this.#commitIndexSavesSinceFsync === 0)
      return;
    this.#commitIndexSaveTimer = this.#context.clock.setTimer(COMMIT_INDEX_SAVE_INTERVAL_MS, () => {
      this.#latestCommitIndexSave = this.#saveCommitIndexAndReschedule().catch(this.#context.fail);
    });
  }

  async #saveCommitIndexAndReschedule(): Promise<void> {
    const { raft } = this.#context;
    const earlierIndex = this.#savedCommitIndex;
    this.#savedCommitIndex = Math.max(earlierIndex, durableCommitIndexOf(raft.status()));
    this.#commitIndexSavesSinceFsync = (this.#commitIndexSavesSinceFsync + 1) % COMMIT_INDEX_SAVES_PER_FSYNC;
    const syncs = this.#commitIndexSavesSinceFsync === 0;
    if (syncs || this.#savedCommitIndex > earlierIndex)
      await this.#saveCommitIndex(this.#savedCommitIndex, false, syncs);
    this.#commitIndexSaveTimer = null;
    this.#scheduleCommitIndexSave(raft.status());
  }

  async #saveCommitIndex(index: LogIndex, coversServed: boolean, syncs: boolean = true): Promise<void> {
    assert(
      index <= this.#context.raft.status().commitIndex,
      "the next start applies only committed entries (rule P12)",
    );
    const term = this.#context.raft.termAt(index);
    // The term is null while a leader's snapshot is replacing the log.
    if (term === null) return;
    const { machine, storage } = this.#context;
    const applied = Math.min(index, machine.appliedIndex);
    const checksum = checksumOfSampleAtOrBefore(machine.lineage.samples, applied);
    const lineage = checksum === 0 ? undefined : { index: applied, checksum };
    await storage.saveCommitIndex({ index, term, lineage }, coversServed, syncs);
  }
}

function durableCommitIndexOf({ commitIndex, durableIndex }: RaftStatus): LogIndex {
  return Math.min(commitIndex, durableIndex);
}

function isOnlyVoter({ id, abstains, configuration, configurationIndex, commitIndex }: RaftStatus): boolean {
  const voters = votersOf(configuration);
  return !abstains && configurationIndex <= commitIndex && voters.length === 1 && voters[0] === id;
}

/** Creates the Raft core from the state recovered from disk. */
export function createRaftFromStorage(options: RaftOptions, recovered: RecoveredStorage): Raft {
  const { identity, hardState, log, snapshot } = recovered;
  return new Raft(options, {
    hardState,
    log,
    snapshot: snapshot?.info.position ?? LOG_ORIGIN,
    configuration: snapshot?.configuration ?? identity.members,
    configurationAppliesFromIndex: identity.membersFrom ?? 0,
    commitIndex: recovered.committed?.index ?? 0,
  });
}
