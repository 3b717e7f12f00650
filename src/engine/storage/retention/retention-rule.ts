/**
 * The one rule for files that a checkpoint has replaced: a file stays while a holder needs it, and all holders share one budget.
 * They are served in the order of their holds, and a file that several need counts once.
 *
 * Example: the budget is 48 MiB, and there are four old log files of 16 MiB, A to D. An archive needs C and D, and gets them. A follower
 * needs all four, which do not fit. B is of no use to it without A, so its hold is dropped. A copy needs D. So A and B are deleted.
 */
import type { LogIndex } from "../../raft/entry.ts";

export interface ReplacedFile {
  readonly kind: "log" | "segment" | "checkpoint";
  readonly path: string;
  readonly bytes: number;
  /** When it was replaced. -Infinity: before this process began. */
  readonly sinceMs: number;
  /** A log file has no entry after this one. 0 for other files. */
  readonly lastIndex: LogIndex;
}

/** What one holder needs. */
export interface Hold {
  /** Names the holder. null: it may not exist, as a copy may not, so the loss of its files is no event. */
  readonly holder: string | null;
  readonly kinds: readonly ReplacedFile["kind"][];
  /** It needs only files that have this entry or a later one, or that were replaced after this time. */
  readonly needs: { readonly fromIndex: LogIndex } | { readonly afterMs: number };
  /** Its own limit, besides the budget. */
  readonly maxBytes: number;
  /** Which files it keeps if they do not all fit. */
  readonly ifTooLarge: "none" | "oldest" | "newest";
}

export interface Retention {
  readonly toDelete: readonly ReplacedFile[];
  /** The holds that lose a file. */
  readonly dropped: readonly Hold[];
}

/** `files` has the oldest first. */
export function applyRetentionRule(
  files: readonly ReplacedFile[],
  holds: readonly Hold[],
  budgetBytes: number,
): Retention {
  const kept = new Set<ReplacedFile>();
  for (const hold of holds) {
    const needed = files.filter((file) => isNeeded(file, hold));
    const ordered = hold.ifTooLarge === "newest" ? needed.toReversed() : needed;
    const fitting = fittingFiles(ordered, hold.maxBytes, kept, budgetBytes);
    if (fitting.length === needed.length || hold.ifTooLarge !== "none")
      for (const file of fitting) kept.add(file);
  }
  const toDelete = files.filter((file) => !kept.has(file));
  return { toDelete, dropped: holds.filter((hold) => toDelete.some((file) => isNeeded(file, hold))) };
}

function isNeeded({ kind, lastIndex, sinceMs }: ReplacedFile, { kinds, needs }: Hold): boolean {
  return (
    kinds.includes(kind) && ("fromIndex" in needs ? lastIndex >= needs.fromIndex : sinceMs > needs.afterMs)
  );
}

/** Returns the first files that fit into `maxBytes`, and into the budget beside those that are kept already. */
function fittingFiles(
  files: readonly ReplacedFile[],
  maxBytes: number,
  kept: ReadonlySet<ReplacedFile>,
  budgetBytes: number,
): readonly ReplacedFile[] {
  let ownBytes = 0;
  let allBytes = bytesOf([...kept]);
  const end = files.findIndex((file) => {
    ownBytes += file.bytes;
    if (!kept.has(file)) allBytes += file.bytes;
    return ownBytes > maxBytes || allBytes > budgetBytes;
  });
  return end === -1 ? files : files.slice(0, end);
}

export function bytesOf(files: readonly ReplacedFile[]): number {
  return files.reduce((sum, { bytes }) => sum + bytes, 0);
}
