/**
 * Decides how long to keep the files that a checkpoint has replaced. A file stays while a consumer, such as a follower
 * or an archive, needs it. All consumers share one disk budget. Their requests are served in order, and a file that
 * several consumers need counts once.
 *
 * Example: the budget is 48 MiB, and there are four old log files of 16 MiB, A to D. An archive needs C and D, and gets
 * them. A follower needs all four, which do not fit. B is of no use to the follower without A, so nothing is kept for
 * the follower. An rsync that is copying the data directory needs D. So A and B are deleted.
 */
import type { LogIndex } from "../../raft/entry.ts";

export interface ReplacedFile {
  readonly kind: "log" | "segment" | "checkpoint";
  readonly path: string;
  readonly bytes: number;
  /** When the file was replaced; -Infinity if that was before this process started. */
  readonly replacedAtMs: number;
  /** The index of the last entry in a log file; 0 for other kinds of files. */
  readonly lastLogIndex: LogIndex;
}

/** The replaced files that one consumer, such as a follower or an archive, still needs. */
export interface RetentionRequest {
  /**
   * Names the consumer in the warning that is logged if files are deleted while it still needs them. Null suppresses
   * the warning. Use null if the files are kept only as a precaution, for example in case rsync is copying the
   * directory.
   */
  readonly consumerName: string | null;
  readonly fileKinds: readonly ReplacedFile["kind"][];
  /** Selects the needed files: those with entries from `fromIndex` on, or those replaced after `afterMs`. */
  readonly fileSelector: { readonly fromIndex: LogIndex } | { readonly afterMs: number };
  /** The most bytes of files to keep for this consumer. The disk budget that all consumers share applies too. */
  readonly maxBytes: number;
  /** Which of the needed files are kept if they exceed the size limits. */
  readonly keepWhenOverBudget: "none" | "oldest" | "newest";
}

export interface RetentionDecision {
  readonly toDelete: readonly ReplacedFile[];
  /** The consumers that still need a file in `toDelete`. */
  readonly unmetRequests: readonly RetentionRequest[];
}

/** `files` are the files that newer checkpoints have made obsolete, and must be ordered oldest first. */
export function chooseFilesToDelete(
  files: readonly ReplacedFile[],
  holds: readonly RetentionRequest[],
  budgetBytes: number,
): RetentionDecision {
  const kept = new Set<ReplacedFile>();
  for (const hold of holds) {
    const needed = files.filter((file) => isNeeded(file, hold));
    const ordered = hold.keepWhenOverBudget === "newest" ? needed.toReversed() : needed;
    const fitting = filesWithinBudget(ordered, hold.maxBytes, kept, budgetBytes);
    if (fitting.length === needed.length || hold.keepWhenOverBudget !== "none")
      for (const file of fitting) kept.add(file);
  }
  const toDelete = files.filter((file) => !kept.has(file));
  return { toDelete, unmetRequests: holds.filter((hold) => toDelete.some((file) => isNeeded(file, hold))) };
}

function isNeeded(
  { kind, lastLogIndex, replacedAtMs }: ReplacedFile,
  { fileKinds, fileSelector }: RetentionRequest,
): boolean {
  return (
    fileKinds.includes(kind) &&
    ("fromIndex" in fileSelector
      ? lastLogIndex >= fileSelector.fromIndex
      : replacedAtMs > fileSelector.afterMs)
  );
}

/** Returns the longest prefix of `files` that fits into `maxBytes`, and that together with `kept` fits into `budgetBytes`. */
function filesWithinBudget(
  files: readonly ReplacedFile[],
  maxBytes: number,
  kept: ReadonlySet<ReplacedFile>,
  budgetBytes: number,
): readonly ReplacedFile[] {
  let ownBytes = 0;
  let allBytes = totalFileBytes([...kept]);
  const end = files.findIndex((file) => {
    ownBytes += file.bytes;
    if (!kept.has(file)) allBytes += file.bytes;
    return ownBytes > maxBytes || allBytes > budgetBytes;
  });
  return end === -1 ? files : files.slice(0, end);
}

export function totalFileBytes(files: readonly ReplacedFile[]): number {
  return files.reduce((sum, { bytes }) => sum + bytes, 0);
}
