/**
 * Decides how long to keep the files that checkpoints have replaced. The files have four uses, listed here with the
 * highest priority first. Each use becomes a RetentionRequest for storage/retention/retention-rule.ts.
 *
 * - Repairs need old log files, which contain copies of values. The files are kept while a segment is damaged. In a
 *   cluster with one voter, they are also kept until the new segments are verified.
 * - A backup archive needs the log from the first entry that it lacks, even if its agent stops reporting.
 * - A follower needs the log from the first entry that it lacks, unless it is so far behind that sending a snapshot is
 *   cheaper.
 * - An external tool that copies the data directory needs recently replaced files. It lists the directory once, and
 *   then copies the listed files. If one of them were deleted meanwhile, the copy would contain neither that file nor
 *   its replacement.
 *
 * The requests are not persisted. After a restart, all remaining files are kept until the requests are known again.
 */
import { isDiskFull } from "../../../base/errors.ts";
import { votersOf } from "../../raft/configuration.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { ReplacedFiles, RetentionPolicy } from "../../storage/retention/replaced-files.ts";
import {
  chooseFilesToDelete,
  totalFileBytes,
  type RetentionRequest,
  type ReplacedFile,
} from "../../storage/retention/retention-rule.ts";
import type { Timer } from "../../../base/clock.ts";
import type { ArchiveProgress } from "../feed/archive-progress.ts";
import type { FileRetentionOptions, NodeContext } from "../node-parts.ts";

const MIB = 1024 * 1024;

const DEFAULT_FILE_RETENTION: FileRetentionOptions = {
  heldFileBudgetBytes: 512 * MIB,
  keepForExternalDirCopyMs: 10_000,
};
/**
 * The budget for held files is this fraction of the store's size, or the configured budget if that is larger. A large
 * store needs a larger budget, because sending or copying the store takes longer.
 */
const HELD_FILE_BUDGET_AS_SHARE_OF_STORE = 1 / 4;
/** A follower up to this many checkpoints behind catches up from the log, even if a snapshot would be smaller. */
const MAX_FOLLOWER_LAG_IN_CHECKPOINTS = 4;

/**
 * Old log files that are kept to repair damaged values may use only this fraction of the budget for held files.
 * Otherwise a repair that never finishes would crowd out the files that backups need.
 */
const RETENTION_BUDGET_SHARE_FOR_REPAIR = 1 / 2;

/**
 * Obsolete files are kept briefly in case an external tool is copying the data directory. A member cannot tell whether
 * a copy is running, so it spends little space on these files:
 *
 * - Each kind of file (checkpoint, log, segment) may use FREE_DISK_SHARE_FOR_EXTERNAL_COPY of the free disk space.
 * - The log files are also limited to RETENTION_BUDGET_SHARE_FOR_EXTERNAL_COPY of the retention budget.
 */
const RETENTION_BUDGET_SHARE_FOR_EXTERNAL_COPY = 1 / 4;
const FREE_DISK_SHARE_FOR_EXTERNAL_COPY = 1 / 16;
const ASSUMED_COPY_BYTES_PER_MS = 20_000;

const FILE_CLEANUP_INTERVAL_MS = 1000;
/** The pause between two chunks when segments are read back for verification: at most 200 MB/s. */
const SEGMENT_VERIFICATION_PAUSE_MS = 5;

/** Returns how many bytes of old log a follower may be sent to catch up from index `from`. Beyond that, it gets a snapshot. */
export function maxCatchUpBytes({ storage, snapshots }: NodeContext, from: LogIndex): number {
  const { position, totalBytes = 0 } = storage.snapshotInfo ?? {};
  const isRecent = (position?.index ?? 0) - from < MAX_FOLLOWER_LAG_IN_CHECKPOINTS * snapshots.entries;
  return Math.max(totalBytes, isRecent ? MAX_FOLLOWER_LAG_IN_CHECKPOINTS * snapshots.bytes : 0);
}

export class FileRetention implements RetentionPolicy {
  readonly #node: NodeContext;
  readonly #options: FileRetentionOptions;
  readonly #files: ReplacedFiles;
  readonly #archiveProgress: ArchiveProgress;
  /**
   * The consumers (followers, backups and repairs) that still needed a log file when it was deleted. Maps each
   * consumer's name to the first log index that it needed.
   */
  readonly #deletedLogIndexEachConsumerNeeded = new Map<string, LogIndex>();
  /** The log index up to which values have been verified by reading them back from the segment files. */
  #segmentsVerifiedThroughIndex: LogIndex = 0;
  #isSegmentVerificationDue = false;
  #fileCleanupTimer: Timer | null = null;
  #fileCleanupInProgress: Promise<void> | null = null;
  #isStopped = false;

  constructor(node: NodeContext, files: ReplacedFiles, archives: ArchiveProgress) {
    this.#node = node;
    this.#options = node.fileRetentionOptions ?? DEFAULT_FILE_RETENTION;
    this.#files = files;
    this.#archiveProgress = archives;
    files.retentionPolicy = this;
    files.onDamage = (path) => node.onEvent({ kind: "heldFileDamaged", path });
    if (!files.isEmpty) this.#scheduleFileCleanup(FILE_CLEANUP_INTERVAL_MS);
  }

  nowMs(): number {
    return this.#node.clock.nowMs();
  }

  selectFilesToDelete(files: readonly ReplacedFile[]): readonly ReplacedFile[] {
    const budgetBytes = this.#retentionBudgetBytes();
    const others = [
      ...this.#retentionRequestsForLogReaders(),
      ...this.#retentionRequestsForExternalCopy(budgetBytes),
    ];
    const { toDelete, unmetRequests } = chooseFilesToDelete(
      files,
      [...this.#retentionRequestsForRepairs(budgetBytes), ...others],
      budgetBytes,
    );
    for (const hold of unmetRequests) this.#reportUnmetRetentionRequest(hold, budgetBytes);
    // A sole voter can repair a damaged segment only from its own log. It must therefore verify new segments before it
    // deletes the log files with the same values. Verification is put off until those log files are needed for nothing
    // else, or use too much of the retention budget.
    const unchecked = files.filter((file) => file.lastLogIndex > this.#segmentsVerifiedThroughIndex);
    const withoutRepair = chooseFilesToDelete(files, others, budgetBytes);
    this.#isSegmentVerificationDue =
      this.#clusterHasOneVoter &&
      (totalFileBytes(unchecked) > RETENTION_BUDGET_SHARE_FOR_REPAIR * budgetBytes ||
        withoutRepair.toDelete.some((file) => unchecked.includes(file)));
    if (toDelete.length < files.length) this.#scheduleFileCleanup(FILE_CLEANUP_INTERVAL_MS);
    return toDelete;
  }

  /** Deletes held files at once if the disk is full. Called during housekeeping. */
  deleteHeldFilesIfDiskFull(): void {
    if (!this.#files.isEmpty && !this.#isStopped && this.#retentionBudgetBytes() === 0)
      this.#files.deleteUnneeded().catch(this.#node.fail);
  }

  /**
   * Resolves when this object no longer uses the storage. Also deletes the files that were kept only in case a tool is
   * copying the data directory.
   */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#fileCleanupTimer?.cancel();
    await this.#fileCleanupInProgress;
    await this.#files.deleteUnneeded();
  }

  get #snapshotBytes(): number {
    return this.#node.storage.snapshotInfo?.totalBytes ?? 0;
  }

  get #clusterHasOneVoter(): boolean {
    return votersOf(this.#node.raft.status().configuration).length === 1;
  }

  /** Returns the disk budget for held files, which never exceeds the space left for new data. */
  #retentionBudgetBytes(): number {
    const { lacksSpaceForWritesOrSnapshot, availableBytes } = this.#node.diskSpace;
    if (lacksSpaceForWritesOrSnapshot) return 0;
    return Math.min(
      availableBytes,
      Math.max(this.#options.heldFileBudgetBytes, HELD_FILE_BUDGET_AS_SHARE_OF_STORE * this.#snapshotBytes),
    );
  }

  /**
   * Returns which old log files to keep for repairing damaged values. A repair needs the entry that wrote the value.
   * Files written after the damage cannot contain that entry, so the oldest files are kept if not all fit.
   */
  #retentionRequestsForRepairs(budgetBytes: number): readonly RetentionRequest[] {
    // A sole voter cannot fetch values from peers. Its repairs may therefore use all of `budgetBytes`, even if that
    // leaves nothing for backups.
    const maxBytes = this.#clusterHasOneVoter ? Infinity : RETENTION_BUDGET_SHARE_FOR_REPAIR * budgetBytes;
    if (this.#node.storage.hasDamagedValues)
      return [createRequestToKeepLogFiles("the repair of damaged values", 1, maxBytes, "oldest")];
    if (!this.#clusterHasOneVoter) return [];
    return [
      createRequestToKeepLogFiles(
        "the check of new segments",
        this.#segmentsVerifiedThroughIndex + 1,
        Infinity,
        "oldest",
      ),
    ];
  }

  /**
   * Returns which old log files to keep for the readers of the log: backup archives and followers. Readers whose log
   * position is known have priority. For the other readers, the newest files are kept as far as the budget allows.
   */
  #retentionRequestsForLogReaders(): readonly RetentionRequest[] {
    const { raft } = this.#node;
    const known: RetentionRequest[] = [];
    const unknown: RetentionRequest[] = [];
    for (const [name, from] of this.#archiveProgress.firstNeededIndexByArchive) {
      if (from === 0) unknown.push(createRequestToKeepLogFiles(`archive ${name}`, 1, Infinity, "newest"));
      else known.push(createRequestToKeepLogFiles(`archive ${name}`, from, Infinity, "none"));
    }
    for (const [id, promised] of raft.matchOrSnapshotIndexes) {
      if (promised === 0)
        unknown.push(createRequestToKeepLogFiles(null, 1, maxCatchUpBytes(this.#node, Infinity), "newest"));
      else
        known.push(
          createRequestToKeepLogFiles(
            `member ${id}`,
            promised + 1,
            maxCatchUpBytes(this.#node, promised + 1),
            "none",
          ),
        );
    }
    // Keep the old log files while no leader is known, because it is not yet clear who needs them. This member may be
    // elected, and have followers that lag. It may also learn of a backup archive from an entry that it has not
    // replayed yet.
    if (raft.leaderId === null) unknown.push(createRequestToKeepLogFiles(null, 1, Infinity, "newest"));
    // An archive or follower needs the log without gaps. Once the first file that it needs is deleted, the later files
    // are useless to it.
    return [...known.filter((hold) => !this.#wasNeededFileDeleted(hold)), ...unknown];
  }

  #retentionRequestsForExternalCopy(budgetBytes: number): readonly RetentionRequest[] {
    const { keepForExternalDirCopyMs } = this.#options;
    const { isLowOnSpace, availableBytes } = this.#node.diskSpace;
    if (keepForExternalDirCopyMs === 0 || this.#isStopped || isLowOnSpace) return [];
    const maxBytes = FREE_DISK_SHARE_FOR_EXTERNAL_COPY * availableBytes;
    const needs = {
      afterMs: this.nowMs() - keepForExternalDirCopyMs - this.#snapshotBytes / ASSUMED_COPY_BYTES_PER_MS,
    };
    const hold = { consumerName: null, fileSelector: needs, maxBytes, keepWhenOverBudget: "newest" } as const;
    // Give old checkpoint files priority. They are small, and they are needed longest: a tool that copies files in name
    // order reaches them ("snapshot-…") only after all segments ("segment-…").
    return [
      { ...hold, fileKinds: ["checkpoint"] },
      {
        ...hold,
        fileKinds: ["log"],
        maxBytes: Math.min(maxBytes, RETENTION_BUDGET_SHARE_FOR_EXTERNAL_COPY * budgetBytes),
      },
      { ...hold, fileKinds: ["segment"] },
    ];
  }

  #wasNeededFileDeleted(hold: RetentionRequest): boolean {
    return (
      hold.consumerName !== null &&
      this.#deletedLogIndexEachConsumerNeeded.get(hold.consumerName) === firstNeededIndex(hold)
    );
  }

  #reportUnmetRetentionRequest(hold: RetentionRequest, budgetBytes: number): void {
    const { consumerName, maxBytes } = hold;
    if (consumerName === null || this.#wasNeededFileDeleted(hold)) return;
    this.#deletedLogIndexEachConsumerNeeded.set(consumerName, firstNeededIndex(hold));
    this.#node.onEvent({
      kind: "holdDropped",
      holder: consumerName,
      maxBytes: Math.floor(Math.min(maxBytes, budgetBytes)),
    });
  }

  #scheduleFileCleanup(delayMs: number): void {
    if (this.#isStopped || this.#fileCleanupTimer !== null) return;
    this.#fileCleanupTimer = this.#node.clock.setTimer(delayMs, () => {
      this.#fileCleanupInProgress = this.#verifySegmentsAndCleanUpFiles().then((nextMs) => {
        this.#fileCleanupTimer = null;
        return this.#files.isEmpty ? undefined : this.#scheduleFileCleanup(nextMs);
      }, this.#node.fail);
    });
  }

  /** Verifies segments if that is due, and deletes unneeded files. Resolves to the delay before the next step. */
  async #verifySegmentsAndCleanUpFiles(): Promise<number> {
    if (this.#isSegmentVerificationDue) {
      try {
        const index = await this.#node.storage.continueVerifyingCheckpoint();
        if (index === null) return SEGMENT_VERIFICATION_PAUSE_MS;
        this.#segmentsVerifiedThroughIndex = index;
      } catch (error) {
        if (!isDiskFull(error)) throw error;
      }
    }
    const wasDue = this.#isSegmentVerificationDue;
    await this.#files.deleteUnneeded();
    return this.#isSegmentVerificationDue && !wasDue
      ? SEGMENT_VERIFICATION_PAUSE_MS
      : FILE_CLEANUP_INTERVAL_MS;
  }
}

function createRequestToKeepLogFiles(
  holder: RetentionRequest["consumerName"],
  fromIndex: LogIndex,
  maxBytes: number,
  ifTooLarge: RetentionRequest["keepWhenOverBudget"],
): RetentionRequest {
  return {
    consumerName: holder,
    fileKinds: ["log"],
    fileSelector: { fromIndex },
    maxBytes,
    keepWhenOverBudget: ifTooLarge,
  };
}

function firstNeededIndex({ fileSelector }: RetentionRequest): LogIndex {
  return "fromIndex" in fileSelector ? fileSelector.fromIndex : 0;
}
