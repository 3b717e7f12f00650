import type { ByteString } from "../../base/byte-string.ts";
import { isUnimplemented, isCompacted } from "../../client/core/classify.ts";
import type { HistoryChange } from "../../engine/kv/history/history-types.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { newestRevision, type ChangeBatch, type RevisionHistorySource } from "../undo/history-source.ts";
import type { PlannedWrite } from "./planned-write.ts";

export interface KeyChangesQuery {
  readonly range: KeyRange;
  readonly firstRevision: Revision;
  readonly lastRevision: Revision;
}

export interface KeyChangeBatch extends Pick<ChangeBatch, "hasGap"> {
  readonly changes: readonly Pick<HistoryChange, "key" | "revision" | "isDeletion">[];
}

/** The part of a RevisionHistorySource that tells which keys were deleted. A watch can provide it, too. */
export interface KeyChangeSource {
  /** Yields changes, the oldest first. Rejects with RaftKvError. */
  changes(query: KeyChangesQuery): AsyncIterable<KeyChangeBatch>;
}

export function recreatesKey({ expectedModRevision }: PlannedWrite): boolean {
  return expectedModRevision === 0;
}

/**
 * Tracks the keys that other clients have deleted since a revision, so that a plan of writes does not recreate them.
 * The deletions are read from the change history, because a Txn compare cannot detect them: a key that was put and
 * deleted again looks the same as a key that stayed absent.
 */
export class ConcurrentDeletionTracker {
  readonly #firstDeletionByKey = new Map<ByteString, Revision>();
  /** The revisions that the plan itself wrote. They need not be read, and may be compacted. */
  readonly #ownRevisions: ReadonlySet<Revision>;
  /** Used for etcd, which cannot list past changes. */
  readonly #watchedHistory: KeyChangeSource;
  /** A range that covers all keys that the plan will recreate. null if there are none. */
  #recreatedKeysRange: KeyRange | null = null;
  #lastReadRevision: Revision;
  /** From this revision on, the changes of other clients are not all known, as after a compaction. */
  #firstMissingRevision: Revision = Infinity;

  constructor(since: Revision, own: ReadonlySet<Revision>, watchedHistory: KeyChangeSource) {
    this.#lastReadRevision = since;
    this.#ownRevisions = own;
    this.#watchedHistory = watchedHistory;
  }

  /**
   * If the step recreates a deleted key, widens the range that `readNewDeletions` checks so that it includes the key.
   * Call this for all steps before the first `readNewDeletions`.
   */
  trackKeyIfRecreatedBy(step: PlannedWrite): void {
    if (!recreatesKey(step)) return;
    const { key } = step;
    const after = `${key}\0`;
    const { start, end } = this.#recreatedKeysRange ?? { start: key, end: after };
    this.#recreatedKeysRange = {
      start: key < start ? key : start,
      end: end !== null && end < after ? after : end,
    };
  }

  /** Returns whether another client has deleted the key before a revision, as far as `readNewDeletions` has read. */
  wasDeletedBefore(key: ByteString, revision: Revision): "yes" | "no" | "unknown" {
    if ((this.#firstDeletionByKey.get(key) ?? Infinity) < revision) return "yes";
    return this.#firstMissingRevision < revision ? "unknown" : "no";
  }

  /** Reads the deletions up to the newest revision of `past`. Rejects with RaftKvError. */
  async readNewDeletions(past: RevisionHistorySource): Promise<void> {
    const range = this.#recreatedKeysRange;
    if (range === null || this.#firstMissingRevision < Infinity) return;
    const lastRevision = await newestRevision(past);
    let firstRevision = this.#lastReadRevision + 1;
    while (this.#ownRevisions.has(firstRevision)) firstRevision += 1;
    if (firstRevision <= lastRevision) {
      const query = { range, firstRevision, lastRevision };
      await this.#readDeletionsFrom(past, query).catch(async (error: unknown) => {
        if (isUnimplemented(error)) await this.#readDeletionsFrom(this.#watchedHistory, query);
        else if (isCompacted(error)) this.#recordGapFrom(query.firstRevision);
        else throw error;
      });
    }
    this.#lastReadRevision = Math.max(this.#lastReadRevision, lastRevision);
  }

  async #readDeletionsFrom(source: KeyChangeSource, query: KeyChangesQuery): Promise<void> {
    for await (const { changes, hasGap } of source.changes(query)) {
      if (hasGap === true) return this.#recordGapFrom(query.firstRevision);
      for (const { key, revision, isDeletion } of changes) {
        const isOfOthers = revision >= query.firstRevision && !this.#ownRevisions.has(revision);
        if (isDeletion && isOfOthers && !this.#firstDeletionByKey.has(key))
          this.#firstDeletionByKey.set(key, revision);
      }
    }
  }

  #recordGapFrom(revision: Revision): void {
    this.#firstMissingRevision = Math.min(this.#firstMissingRevision, revision);
  }
}
