import type { ByteString } from "../../base/byte-string.ts";
import { isUnimplemented, isCompacted } from "../../client-core/classify.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { newestRevision, type HistorySource } from "./history-source.ts";
import type { UndoStep } from "./undo-step.ts";

/**
 * Tracks the keys that other clients have deleted since a revision, which an undo must not recreate. To a Txn compare,
 * a key that was put and deleted again looks the same as a key that stayed absent. So the deletions are read from the
 * change history.
 */
export class LaterDeletions {
  readonly #deletedKeys = new Set<ByteString>();
  /** The revisions that the undo itself wrote. Their deletions are skipped to save memory. */
  readonly #undoRevisions: ReadonlySet<Revision>;
  /**
   * A range that covers all keys that the undo will recreate. null if there are none, or if the cluster is too old to
   * list past changes.
   */
  #range: KeyRange | null = null;
  #lastReadRevision: Revision;

  constructor(since: Revision, own: ReadonlySet<Revision>) {
    this.#lastReadRevision = since;
    this.#undoRevisions = own;
  }

  /**
   * Adds a key that the undo will recreate to the range that is checked for deletions. Call it for all steps before the
   * first `catchUp`.
   */
  trackKeyOf({ key, expectedModRevision }: UndoStep): void {
    if (expectedModRevision !== 0) return;
    const after = `${key}\0`;
    const { start, end } = this.#range ?? { start: key, end: after };
    this.#range = { start: key < start ? key : start, end: end !== null && end < after ? after : end };
  }

  has(key: ByteString): boolean {
    return this.#deletedKeys.has(key);
  }

  /** Reads the deletions up to the newest revision of `past`, skipping revisions that are compacted. */
  async catchUp(past: HistorySource): Promise<void> {
    if (this.#range === null) return;
    const range = this.#range;
    const lastRevision = await newestRevision(past);
    let firstRevision = this.#lastReadRevision + 1;
    while (firstRevision <= lastRevision) {
      try {
        for await (const { changes } of past.changes({ range, firstRevision, lastRevision })) {
          for (const { key, revision, isDeletion } of changes)
            if (isDeletion && revision >= firstRevision && !this.#undoRevisions.has(revision))
              this.#deletedKeys.add(key);
        }
        break;
      } catch (error) {
        if (isUnimplemented(error)) return void (this.#range = null);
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
