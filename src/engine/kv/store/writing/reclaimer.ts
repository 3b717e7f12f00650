/** Frees the memory and the disk space of compacted versions, in steps. */
import type { Revision } from "../../key-version.ts";
import type { KeyDeleter } from "./deletions.ts";
import {
  PREVIOUS_VERSION_ID_COLUMN,
  KEY_REF_COLUMN,
  MOD_REVISION_COLUMN,
  NO_VERSION,
  type VersionId,
} from "../version-table.ts";
import type { WritableStore } from "./writable-store.ts";

export class SpaceReclaimer {
  readonly #store: WritableStore;
  readonly #keyDeleter: KeyDeleter;
  /** For every change before this position in the history, the key version that the change replaced has been freed. */
  #freedUpToHistoryPosition = 0;

  constructor(store: WritableStore, deletions: KeyDeleter) {
    this.#store = store;
    this.#keyDeleter = deletions;
  }

  get hasVersionsToFree(): boolean {
    return this.#hasUnfreedVersions(this.#store.compactedRevision);
  }

  /**
   * Runs one step of the first task that has work: writing the tombstones that a large deletion has left for later,
   * freeing compacted versions, or garbage-collecting a segment. Returns which task ran, or null if none did. Throws
   * DamagedValueError only if the store is not set up to repair values from other members.
   */
  reclaimStep(mayCollect: boolean): "recorded" | "freed" | "collected" | null {
    if (this.#keyDeleter.writeSomeDeferredTombstones()) return "recorded";
    if (this.#store.segments.damagedValues.unrepaired.size > 0)
      this.#store.stamps.freeUnrepairableStampBlocks();
    if (this.#tryFreeBatchOfVersions()) return "freed";
    return mayCollect && this.#store.segments.collectGarbage(this.#store.oldestChangeRevision)
      ? "collected"
      : null;
  }

  #hasUnfreedVersions(end: Revision): boolean {
    const { history } = this.#store;
    const next = Math.max(this.#freedUpToHistoryPosition, history.start);
    return this.#store.oldestChangeRevision < end || (next < history.end && history.revisionOf(next) <= end);
  }

  /** Frees one batch of the versions that are compacted and not pinned. Returns false if there are none. */
  #tryFreeBatchOfVersions(): boolean {
    const { history, versions } = this.#store;
    if (!this.hasVersionsToFree) return false;
    const end = Math.min(this.#store.compactedRevision, this.#store.segments.pins.oldestRevision);
    if (!this.#hasUnfreedVersions(end)) return false;
    let left = this.#store.maxKeysPerStep;
    for (; left > 0 && this.#store.oldestChangeRevision < end; left--) {
      const id = history.versionIdOf(history.start);
      history.dropOldest();
      this.#store.operationCounts.compactedChanges += 1;
      this.freePreviousVersion(id);
      if (!versions.versionHasValue(id)) this.#freeTombstone(id);
    }
    this.#freedUpToHistoryPosition = Math.max(this.#freedUpToHistoryPosition, history.start);
    for (
      ;
      left > 0 &&
      this.#freedUpToHistoryPosition < history.end &&
      history.revisionOf(this.#freedUpToHistoryPosition) <= end;
      left--
    ) {
      const id = history.versionIdOf(this.#freedUpToHistoryPosition++);
      const former = versions.get(id, PREVIOUS_VERSION_ID_COLUMN);
      // Revision `end` must stay readable, with all of its changes. If a key changed twice in that revision, `former`
      // belongs to revision `end` too, and must not be freed.
      if (former !== NO_VERSION && versions.getFloat64(former, MOD_REVISION_COLUMN) < end)
        this.freePreviousVersion(id);
    }
    return true;
  }

  freePreviousVersion(id: VersionId): void {
    const former = this.#store.versions.get(id, PREVIOUS_VERSION_ID_COLUMN);
    if (former === NO_VERSION) return;
    this.#store.versions.set(id, PREVIOUS_VERSION_ID_COLUMN, NO_VERSION);
    this.#freeVersion(former);
  }

  /**
   * Frees a tombstone and its key. Does nothing if a later put has created the key again. In that case, the tombstone
   * is freed when the put is compacted.
   */
  #freeTombstone(id: VersionId): void {
    const key = this.#store.versions.get(id, KEY_REF_COLUMN);
    const place = this.#store.keyIndex.seek(this.#store.keys.keyString(key));
    if (this.#store.keyIndex.versionFoundBySeek(place) !== id) return;
    this.#store.keyIndex.remove(place);
    this.#freeVersion(id);
    this.#store.keys.free(key);
  }

  #freeVersion(id: VersionId): void {
    this.#store.history.retainedBytes -= this.#store.segments.recordSizeInBytes(id);
    this.#store.stamps.adjustStampBlockRefCount(this.#store.versions.getFloat64(id, MOD_REVISION_COLUMN), -1);
    this.#store.segments.markDead(id);
    this.#store.versions.free(id);
  }
}
