/**
 * Decides how long to keep the files that checkpoints have replaced. It passes the following needs to
 * storage/retention/retention-rule.ts, highest priority first:
 *
 *   - Repairs need old log files, which contain copies of values. The files are kept while a segment is damaged. A sole
 *     voter also keeps them until it has verified the new segments.
 *   - A backup archive needs the log from the first entry that it lacks, even if its agent stops reporting.
 *   - A follower needs the log from the first entry that it lacks, until a snapshot is cheaper.
 *   - A tool that copies the data directory lists the files first. If a listed file were deleted, the copy would
 *     contain neither that file nor its replacement.
 *
 * These needs are not persisted. After a restart, all remaining files are kept until the needs are known again.
 */
import { isDiskFull } from "../../../base/errors.ts";
import { votersOf } from "../../raft/configuration.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { ReplacedFiles, RetentionPolicy } from "../../storage/retention/replaced-files.ts";
import {
  applyRetentionRule,
  totalFileBytes,
  type RetentionRequest,
  type ReplacedFile,
} from "../../storage/retention/retention-rule.ts";
import type { Timer } from "../../../base/clock.ts";
import type { ArchiveProgress } from "../feed/archive-progress.ts";
import type { FileRetentionOptions, NodeContext } from "../node-parts.ts";

const MIB = 1024 * 1024;

const DEFAULT_FILE_RETENTION: FileRetentionOptions = { budgetBytes: 512 * MIB, keepForCopyToolsMs: 10_000 };
/**
 * The budget for held files is this fraction of the store's size, or the configured budget if that is larger. A large
 * store needs a larger budget, because sending or copying the store takes longer.
 */
const BUDGET_TO_SNAPSHOT_RATIO = 1 / 4;
/** A follower up to this many checkpoints behind catches up from the log, even if a snapshot would be smaller. */
const MAX_CHECKPOINTS_BEHIND = 4;

/**
 * Old log files that are kept to repair damaged values may use only this fraction of the budget for held files.
 * Otherwise a repair that never finishes would crowd out the files that backups need.
 */
const REPAIR_BUDGET_FRACTION = 1 / 2;

/**
 * Obsolete files are kept briefly in case an external tool is copying the data directory. A member cannot tell whether
 * such a copy is running, so these files may use only COPY_TOOL_FREE_DISK_FRACTION of the free disk space. The log
 * files among them are also limited to COPY_TOOL_BUDGET_FRACTION of the budget for held files.
 */
const COPY_TOOL_BUDGET_FRACTION = 1 / 4;
const COPY_TOOL_FREE_DISK_FRACTION = 1 / 16;
const ASSUMED_COPY_BYTES_PER_MS = 20_000;

const SWEEP_INTERVAL_MS = 1000;
/** The pause between two chunks when segments are read back for verification: at most 200 MB/s. */
const VERIFY_PAUSE_MS = 5;

/** Returns how many bytes of old log a follower may be sent to catch up from index `from`. Beyond that, it gets a snapshot. */
export function maxCatchUpBytes({ storage, snapshots }: NodeContext, from: LogIndex): number {
  const { position, totalBytes = 0 } = storage.snapshotInfo ?? {};
  const isRecent = (position?.index ?? 0) - from < MAX_CHECKPOINTS_BEHIND * snapshots.entries;
  return Math.max(totalBytes, isRecent ? MAX_CHECKPOINTS_BEHIND * snapshots.bytes : 0);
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
  readonly #missedLogIndexByConsumer = new Map<string, LogIndex>();
  /** The log index up to which values have been verified by reading them back from the segment files. */
  #verifiedThroughIndex: LogIndex = 0;
  #isVerificationDue = false;
  #sweepTimer: Timer | null = null;
  #sweepInProgress: Promise<void> | null = null;
  #isStopped = false;

  constructor(node: NodeContext, files: ReplacedFiles, archives: ArchiveProgress) {
    this.#node = node;
    this.#options = node.holds ?? DEFAULT_FILE_RETENTION;
    this.#files = files;
    this.#archiveProgress = archives;
    files.policy = this;
    files.onDamage = (path) => node.onEvent({ kind: "heldFileDamaged", path });
    if (!files.isEmpty) this.#scheduleSweep(SWEEP_INTERVAL_MS);
  }

  nowMs(): number {
    return this.#node.clock.nowMs();
  }

  selectFilesToDelete(files: readonly ReplacedFile[]): readonly ReplacedFile[] {
    const budgetBytes = this.#budgetBytes();
    const others = [...this.#retentionForLogReaders(), ...this.#retentionForCopyTools(budgetBytes)];
    const { toDelete, unmetRequests } = applyRetentionRule(
      files,
      [...this.#retentionForRepairs(budgetBytes), ...others],
      budgetBytes,
    );
    for (const hold of unmetRequests) this.#reportDroppedRetention(hold, budgetBytes);
    // A sole voter must verify new segments before it deletes the log files that could repair them. It does so as late
    // as possible: when nothing else needs those log files, or when they use too much of the retention budget.
    const unchecked = files.filter((file) => file.lastIndex > this.#verifiedThroughIndex);
    const withoutRepair = applyRetentionRule(files, others, budgetBytes);
    this.#isVerificationDue =
      this.#isOnlyVoter &&
      (totalFileBytes(unchecked) > REPAIR_BUDGET_FRACTION * budgetBytes ||
        withoutRepair.toDelete.some((file) => unchecked.includes(file)));
    if (toDelete.length < files.length) this.#scheduleSweep(SWEEP_INTERVAL_MS);
    return toDelete;
  }

  /** Deletes held files at once if the disk is full. Called during housekeeping. */
  sweepIfDiskFull(): void {
    if (!this.#files.isEmpty && !this.#isStopped && this.#budgetBytes() === 0)
      this.#files.deleteUnneeded().catch(this.#node.fail);
  }

  /** Deletes the files kept for tools that copy the data directory, and resolves when this object no longer uses the storage. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#sweepTimer?.cancel();
    await this.#sweepInProgress;
    await this.#files.deleteUnneeded();
  }

  get #snapshotBytes(): number {
    return this.#node.storage.snapshotInfo?.totalBytes ?? 0;
  }

  get #isOnlyVoter(): boolean {
    return votersOf(this.#node.raft.status().configuration).length === 1;
  }

  /** Returns the disk budget for held files, which never exceeds the space left for new data. */
  #budgetBytes(): number {
    const { isBlockedOnSpace, availableBytes } = this.#node.diskSpace;
    if (isBlockedOnSpace) return 0;
    return Math.min(
      availableBytes,
      Math.max(this.#options.budgetBytes, BUDGET_TO_SNAPSHOT_RATIO * this.#snapshotBytes),
    );
  }

  /**
   * Returns which old log files to keep for repairing damaged values. The oldest are preferred, because they most
   * likely predate the damage.
   */
  #retentionForRepairs(budgetBytes: number): readonly RetentionRequest[] {
    // A sole voter cannot repair values from peers, so the log files for repairs may displace those kept for backups.
    const maxBytes = this.#isOnlyVoter ? Infinity : REPAIR_BUDGET_FRACTION * budgetBytes;
    if (this.#node.storage.hasDamagedValues)
      return [logRetentionRequest("the repair of damaged values", 1, maxBytes, "oldest")];
    if (!this.#isOnlyVoter) return [];
    return [
      logRetentionRequest("the check of new segments", this.#verifiedThroughIndex + 1, Infinity, "oldest"),
    ];
  }

  /**
   * Returns which old log files to keep for backup archives and followers. Those whose position in the log is known
   * have priority. For the others, the newest files are kept as far as the budget allows.
   */
  #retentionForLogReaders(): readonly RetentionRequest[] {
    const { raft } = this.#node;
    const known: RetentionRequest[] = [];
    const unknown: RetentionRequest[] = [];
    for (const [name, from] of this.#archiveProgress.firstNeededIndexes) {
      if (from === 0) unknown.push(logRetentionRequest(`archive ${name}`, 1, Infinity, "newest"));
      else known.push(logRetentionRequest(`archive ${name}`, from, Infinity, "none"));
    }
    for (const [id, promised] of raft.matchOrSnapshotIndexes) {
      if (promised === 0)
        unknown.push(logRetentionRequest(null, 1, maxCatchUpBytes(this.#node, Infinity), "newest"));
      else
        known.push(
          logRetentionRequest(
            `member ${id}`,
            promised + 1,
            maxCatchUpBytes(this.#node, promised + 1),
            "none",
          ),
        );
    }
    // Keep the old log files while no leader is known. If this member is elected, its followers may need them. So may a
    // backup archive that this member does not know yet, because it has not replayed the entry that registers it.
    if (raft.leaderId === null) unknown.push(logRetentionRequest(null, 1, Infinity, "newest"));
    // An archive or follower needs the log without gaps. Once the first file that it needs is deleted, the later files
    // are useless to it.
    return [...known.filter((hold) => !this.#wasNeededFileDeleted(hold)), ...unknown];
  }

  #retentionForCopyTools(budgetBytes: number): readonly RetentionRequest[] {
    const { keepForCopyToolsMs } = this.#options;
    const { isLowOnSpace, availableBytes } = this.#node.diskSpace;
    if (keepForCopyToolsMs === 0 || this.#isStopped || isLowOnSpace) return [];
    const maxBytes = COPY_TOOL_FREE_DISK_FRACTION * availableBytes;
    const needs = {
      afterMs: this.nowMs() - keepForCopyToolsMs - this.#snapshotBytes / ASSUMED_COPY_BYTES_PER_MS,
    };
    const hold = { consumerName: null, neededFiles: needs, maxBytes, keepWhenOverBudget: "newest" } as const;
    // Give old checkpoint files priority. They are small, and they are needed longest: a tool that copies files in name
    // order reaches them only after all segments.
    return [
      { ...hold, fileKinds: ["checkpoint"] },
      { ...hold, fileKinds: ["log"], maxBytes: Math.min(maxBytes, COPY_TOOL_BUDGET_FRACTION * budgetBytes) },
      { ...hold, fileKinds: ["segment"] },
    ];
  }

  #wasNeededFileDeleted(hold: RetentionRequest): boolean {
    return (
      hold.consumerName !== null &&
      this.#missedLogIndexByConsumer.get(hold.consumerName) === firstNeededIndex(hold)
    );
  }

  #reportDroppedRetention(hold: RetentionRequest, budgetBytes: number): void {
    const { consumerName, maxBytes } = hold;
    if (consumerName === null || this.#wasNeededFileDeleted(hold)) return;
    this.#missedLogIndexByConsumer.set(consumerName, firstNeededIndex(hold));
    this.#node.onEvent({
      kind: "holdDropped",
      holder: consumerName,
      maxBytes: Math.floor(Math.min(maxBytes, budgetBytes)),
    });
  }

  #scheduleSweep(delayMs: number): void {
    if (this.#isStopped || this.#sweepTimer !== null) return;
    this.#sweepTimer = this.#node.clock.setTimer(delayMs, () => {
      this.#sweepInProgress = this.#verifyAndSweep().then((nextMs) => {
        this.#sweepTimer = null;
        return this.#files.isEmpty ? undefined : this.#scheduleSweep(nextMs);
      }, this.#node.fail);
    });
  }

  /** Verifies segments if that is due, and deletes unneeded files. Resolves to the delay before the next step. */
  async #verifyAndSweep(): Promise<number> {
    if (this.#isVerificationDue) {
      try {
        const index = await this.#node.storage.verifyNextWrittenChunk();
        if (index === null) return VERIFY_PAUSE_MS;
        this.#verifiedThroughIndex = index;
      } catch (error) {
        if (!isDiskFull(error)) throw error;
      }
    }
    const wasDue = this.#isVerificationDue;
    await this.#files.deleteUnneeded();
    return this.#isVerificationDue && !wasDue ? VERIFY_PAUSE_MS : SWEEP_INTERVAL_MS;
  }
}

function logRetentionRequest(
  holder: RetentionRequest["consumerName"],
  fromIndex: LogIndex,
  maxBytes: number,
  ifTooLarge: RetentionRequest["keepWhenOverBudget"],
): RetentionRequest {
  return {
    consumerName: holder,
    fileKinds: ["log"],
    neededFiles: { fromIndex },
    maxBytes,
    keepWhenOverBudget: ifTooLarge,
  };
}

function firstNeededIndex({ neededFiles }: RetentionRequest): LogIndex {
  return "fromIndex" in neededFiles ? neededFiles.fromIndex : 0;
}
