/** Restores a state from an archive: loads a base snapshot into a state machine, and applies the log entries after it. */
import { isCorruptionError, RaftKvError } from "../../base/errors.ts";
import { reportBlockingWorkProgress } from "../../base/long-work.ts";
import { programTooOldError } from "../../engine/kv/cluster-version.ts";
import { decodeForApplying } from "../../engine/kv/commands/command-codec.ts";
import type { Command } from "../../engine/kv/commands/command.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { KvStateMachine } from "../../engine/kv/state-machine.ts";
import type { StoreReader } from "../../engine/kv/store/store-reader.ts";
import type { Configuration } from "../../engine/raft/configuration.ts";
import type { Entry, Term } from "../../engine/raft/entry.ts";
import { unusableFileError } from "../../engine/storage/refusal.ts";
import type { SnapshotHeader } from "../../engine/storage/snapshot/snapshot-file.ts";
import type { SnapshotContent } from "../../engine/storage/storage.ts";
import type { ReadableObjectStore } from "./archive-objects.ts";
import { loadBase } from "./base-loading.ts";
import type { BaseSnapshotObject, LogObject } from "./catalogue.ts";
import type { RestoreTargetPoint } from "./choice.ts";
import type { ArchivePosition } from "./layout.ts";
import { archivedEntriesAfter, type DamageByObjectName } from "./log-reading.ts";
import { ScratchFile } from "./scratch-file.ts";
import { dropStandbyChangesAfterRevision } from "./step-cutting.ts";

/** The store, the temporary directory and the callbacks that reading an archive needs. */
export interface ArchiveReadContext {
  readonly store: ReadableObjectStore;
  /** The directory for the restored values. It needs free space for a base and the log after it. */
  readonly scratchDirectory: string;
  /**
   * Whether to write the base snapshot's values to named files, which a new member can move into place instead of
   * copying. If the process is killed, these files remain in `scratchDirectory`.
   */
  readonly writesMovableSegmentFiles?: boolean;
  /** Creates the temporary files for restored values. Defaults to ScratchFile.create. */
  readonly createScratchFile?: typeof ScratchFile.create;
  /** Returns the wall-clock time. Defaults to this machine's clock. */
  readonly wallMs?: () => number;
  /** Receives progress text. It may throw to abort the read. */
  readonly onProgress?: (text: string) => void;
}

/**
 * A state restored from an archive. Replaying a compaction frees no data, so old revisions can still be read. It does
 * advance the store's compacted revision, because that number can affect the results of later entries.
 */
export class ArchiveReplay implements AsyncDisposable {
  readonly stateMachine = new KvStateMachine();
  readonly base: BaseSnapshotObject;
  /** The compacted revision of the base snapshot. This replay can read every revision from here on. */
  readonly baseCompactedRevision: Revision;
  /** The last log index at which the replayed state matched a hash that the cluster had computed; 0 before the first match. */
  lastIndexVerifiedByHash = 0;
  readonly #readContext: ArchiveReadContext;
  /** The scratch file for the values of replayed entries. */
  readonly #sharedScratchFile: ScratchFile;
  readonly #scratchFileCleanup: AsyncDisposable;
  #term: Term;
  #configuration: Configuration;
  /**
   * The compacted revision according to the replayed log. `undoCompactionsAndGetStore()` temporarily lowers the store's compacted
   * revision, and `replayUpTo` restores it from this field.
   */
  #compactedRevision: Revision;
  /** The store's revision just before the most recent log entry was applied. */
  #revisionBeforeLastEntry: Revision = Infinity;
  /** The revisions before and after the latest jump: at a takeover, or after members have started from copies. */
  #revisionsBeforeAndAfterJump: readonly [Revision, Revision] = [0, 0];

  private constructor(
    readContext: ArchiveReadContext,
    base: BaseSnapshotObject,
    content: SnapshotContent,
    file: ScratchFile,
    files: AsyncDisposable,
  ) {
    this.#readContext = readContext;
    this.base = base;
    this.#sharedScratchFile = file;
    this.#scratchFileCleanup = files;
    this.#term = content.info.position.term;
    this.#configuration = content.configuration;
    this.baseCompactedRevision = content.state.store.compactedRevision;
    this.#compactedRevision = this.baseCompactedRevision;
    this.stateMachine.restore(content.state);
  }

  /**
   * Loads a base snapshot. If the snapshot is damaged, adds it to `damaged` and resolves to null. Errors of the object
   * store or the scratch files propagate.
   */
  static async open(
    readContext: ArchiveReadContext,
    base: BaseSnapshotObject,
    damaged: DamageByObjectName,
  ): Promise<ArchiveReplay | null> {
    const path = `${readContext.store.location}/${base.name}`;
    await using files = new AsyncDisposableStack();
    const create = async (keepsName: boolean): Promise<ScratchFile> =>
      files.adopt(
        await (readContext.createScratchFile ?? ScratchFile.create)(readContext.scratchDirectory, keepsName),
        (file) => file.close(),
      );
    const shared = await create(false);
    const createOwn =
      readContext.writesMovableSegmentFiles === true ? (): Promise<ScratchFile> => create(true) : null;
    try {
      const content = await loadBase(
        path,
        readContext.store.get(base.name),
        { fileSharedBySegments: shared, createSegmentFile: createOwn },
        (bytes) =>
          reportProgress(
            readContext,
            `reading the base of revision ${base.revision}: ${Math.floor(bytes / 2 ** 20)} MiB`,
          ),
      );
      if (content.clusterId !== base.clusterId || content.info.position.index !== base.index)
        throw new RaftKvError("corruption", `${path} does not have the state that its name says`);
      return new ArchiveReplay(readContext, base, content, shared, files.move());
    } catch (error) {
      if (!isCorruptionError(error)) throw error;
      damaged.set(base.name, error.problem);
      return null;
    }
  }

  get appliedPosition(): ArchivePosition {
    return {
      index: this.stateMachine.appliedIndex,
      revision: this.stateMachine.revision,
      timeMs: this.stateMachine.clusterTimeMs,
    };
  }

  get snapshotHeader(): SnapshotHeader {
    const position = { index: this.stateMachine.appliedIndex, term: this.#term };
    const { version } = this.stateMachine.clusterInfo;
    return { clusterId: this.base.clusterId, position, configuration: this.#configuration, version };
  }

  /**
   * Applies log entries up to the restore point, and resolves to true when it gets there. Resolves to false if the
   * intact entries run out first. For a point in time, false can also mean that the cluster simply had no later write.
   */
  async replayUpTo(
    logs: readonly LogObject[],
    point: RestoreTargetPoint,
    damaged: DamageByObjectName,
  ): Promise<boolean> {
    if (this.#hasReachedRestorePoint(point)) return true;
    const { stateMachine } = this;
    stateMachine.store.compact(this.#compactedRevision);
    for await (const entries of archivedEntriesAfter(
      this.#readContext.store,
      logs,
      stateMachine.appliedIndex,
      damaged,
      stateMachine.lineage.checksum,
    )) {
      for (const entry of entries) {
        const command = entry.payload.kind === "command" ? decodeForApplying(entry.payload.command) : null;
        if (point.kind === "time" && (command?.timeMs ?? 0) > point.timeMs) return true;
        const mayCut = point.kind === "revision" && point.cutsEntry === true;
        const cut = mayCut
          ? dropStandbyChangesAfterRevision(point.revision, command, stateMachine.store)
          : null;
        this.#apply(entry, cut ?? command);
        // If the restore stops partway through a standby's entry, the restored state differs from the archived
        // cluster's state at this index. Its lineage must differ too, so record a no-op in place of the entry. A no-op
        // always creates a lineage sample, which lets later comparisons see the difference.
        stateMachine.addToLineage(
          cut !== null && this.#hasReachedRestorePoint(point)
            ? { ...entry, payload: { kind: "noop" } }
            : entry,
        );
        if (this.#hasReachedRestorePoint(point)) return true;
      }
      this.#sharedScratchFile.spillFullChunks(stateMachine.store.segments);
      reportProgress(this.#readContext, `applying the log: revision ${stateMachine.revision}`);
    }
    return false;
  }

  /**
   * Returns whether `revision` is the current revision, or was created by the last applied entry. One entry can create
   * several revisions.
   */
  isRevisionOfLastEntry(revision: Revision): boolean {
    const present = this.stateMachine.revision;
    return revision === present || (this.#revisionBeforeLastEntry < revision && revision < present);
  }

  /**
   * Throws RaftKvError "failedPrecondition" if a jump has skipped `revision`. A write that the cluster lacks may have had
   * that revision, so its data is unknown.
   */
  throwIfRevisionSkipped(revision: Revision): void {
    const [before, after] = this.#revisionsBeforeAndAfterJump;
    if (revision <= before || revision >= after) return;
    const why = `a takeover or a recovery has skipped the revisions between ${before} and ${after}`;
    throw new RaftKvError(
      "failedPrecondition",
      `${this.#readContext.store.location} has no revision ${revision}: ${why}`,
    );
  }

  /**
   * Returns the store with the replayed compactions undone, so that older revisions can be read. Those compactions only
   * raised the compacted revision, and freed no data. Calling `compact` with the earlier revision lowers it again.
   *
   * Until the next `replayUpTo` restores the compactions, use the replayed state only to read keys and their history.
   */
  undoCompactionsAndGetStore(): StoreReader {
    this.stateMachine.store.compact(this.baseCompactedRevision);
    return this.stateMachine.store;
  }

  /** Returns what a member's Hash call returns for this state. */
  computeStateHash(): string {
    return this.stateMachine.startHashing().finish();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#scratchFileCleanup[Symbol.asyncDispose]();
  }

  #hasReachedRestorePoint(point: RestoreTargetPoint): boolean {
    if (point.kind === "entry") return this.stateMachine.appliedIndex >= point.index;
    return point.kind === "revision" && this.stateMachine.revision >= point.revision;
  }

  /**
   * Applies a batch of changes that a standby copied from its source. The batch can be as large as the store, so values
   * are moved to disk along the way.
   */
  #applyStandbyCommand(index: number, command: Command): void {
    const { stateMachine } = this;
    for (
      let result = stateMachine.beginApply(index, command);
      result === null;
      result = stateMachine.resumeApply()
    )
      this.#sharedScratchFile.spillFullChunks(
        (stateMachine.storeBeingCopiedFromSource ?? stateMachine.store).segments,
      );
  }

  #apply({ index, term, payload }: Entry, command: Command | null): void {
    this.#revisionBeforeLastEntry = this.stateMachine.revision;
    const wasStandby = this.stateMachine.clusterInfo.isStandby;
    if (command === null) this.stateMachine.skipNonCommandEntry(index);
    else if (command.kind === "standby") this.#applyStandbyCommand(index, command);
    else this.stateMachine.apply(index, command);
    if (command?.kind === "jump" || (wasStandby && !this.stateMachine.clusterInfo.isStandby))
      this.#revisionsBeforeAndAfterJump = [this.#revisionBeforeLastEntry, this.stateMachine.revision];
    this.#term = term;
    this.#compactedRevision = this.stateMachine.store.compactedRevision;
    if (payload.kind === "configuration") this.#configuration = payload.configuration;
    // Stop at an unsupported cluster version, because this release could misread the entries after it.
    const unsupported =
      command?.kind === "clusterInfo" ? programTooOldError(this.stateMachine.clusterInfo.version) : null;
    if (unsupported !== null) throw unusableFileError(this.#readContext.store.location, unsupported.message);
  }
}

function reportProgress({ onProgress }: ArchiveReadContext, text: string): void {
  reportBlockingWorkProgress();
  onProgress?.(text);
}
