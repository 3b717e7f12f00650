import type { ByteString } from "../../base/byte-string.ts";
import { isUnimplemented, isCompacted } from "../../client/core/classify.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { newestRevision, type RevisionHistorySource } from "./history-source.ts";
import type { UndoWrite } from "./undo-step.ts";

/**
 * Tracks the keys that other clients have deleted since a revision, so that an undo does not recreate them. The
 * deletions are read from the change history, because a Txn compare cannot detect them: a key that was put and deleted
 * again looks the same as a key that stayed absent.
 */
export class ConcurrentDeletionTracker {
  readonly #deletedKeys = new Set<ByteString>();
  /** The revisions that the undo itself wrote. To save memory, deletions in these revisions are not tracked. */
  readonly #revisionsWrittenByUndo: ReadonlySet<Revision>;
  /**
   * A range that covers all keys that the undo will recreate. null if there are none, or if the cluster is etcd, which cannot
   * list past changes.
   */
  #recreatedKeysRange: KeyRange | null = null;
  #lastReadRevision: Revision;

  constructor(since: Revision, own: ReadonlySet<Revision>) {
    this.#lastReadRevision = since;
    this.#revisionsWrittenByUndo = own;
  }

  /**
   * If the step recreates a deleted key, widens the range that `readNewDeletions` checks so that it includes the key.
   * Call this for all steps before the first `readNewDeletions`.
   */
  trackKeyIfRecreatedBy({ key, expectedModRevision }: UndoWrite): void {
    if (expectedModRevision !== 0) return;
    const after = `${key}\0`;
    const { start, end } = this.#recreatedKeysRange ?? { start: key, end: after };
    this.#recreatedKeysRange = {
      start: key < start ? key : start,
      end: end !== null && end < after ? after : end,
    };
  }

  wasDeleted(key: ByteString): boolean {
    return this.#deletedKeys.has(key);
  }

  /** Reads the deletions up to the newest revision of `past`, skipping revisions that are compacted. */
  async readNewDeletions(past: RevisionHistorySource): Promise<void> {
    if (this.#recreatedKeysRange === null) return;
    const range = this.#recreatedKeysRange;
    const lastRevision = await newestRevision(past);
    let firstRevision = this.#lastReadRevision + 1;
    while (firstRevision <= lastRevision) {
      try {
        for await (const { changes } of past.changes({ range, firstRevision, lastRevision })) {
          for (const { key, revision, isDeletion } of changes)
            if (isDeletion && revision >= firstRevision && !this.#revisionsWrittenByUndo.has(revision))
              this.#deletedKeys.add(key);
        }
        break;
      } catch (error) {
        if (isUnimplemented(error)) return void (this.#recreatedKeysRange = null);
        if (!isCompacted(error)) throw error;
        firstRevision = Math.max(
          firstRevision + 1,
          (await past.lookUpRevisionTime({ revision: firstRevision })).revision,
        );
      }
    }
    this.#lastReadRevision = Math.max(this.#lastReadRevision, lastRevision);
  }
}
