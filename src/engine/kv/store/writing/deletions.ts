/**
 * Deletes keys in batches. A range deletion blocks later writes, so it must be fast. It deliberately shares no loops
 * with puts: the JIT optimises those loops for puts, and would have to recompile them when a deletion arrives.
 *
 * A very large deletion updates only the index at first. It reserves a segment, and writes its tombstones there in the
 * background. This is crash-safe: the deletion stays in the Raft log until the next checkpoint, and a checkpoint waits
 * for all tombstones. Nothing is freed or garbage-collected until the last tombstone is written.
 */
import { NO_LEASE, type Revision } from "../../key-version.ts";
import type { ChangeNumber } from "../history.ts";
import type { IndexPosition } from "../index/key-index.ts";
import type { WritableStore } from "./writable-store.ts";
import { RECORD_HEADER_BYTES, writeTombstoneHeader, type KeyValueSegment } from "../value-segment.ts";
import {
  KEY_REF_COLUMN,
  VALUE_LENGTH_COLUMN,
  MOD_REVISION_COLUMN,
  SEGMENT_HANDLE_COLUMN,
  unusedResultOfCpuPrefetch,
  type VersionId,
} from "../version-table.ts";
import { ALGORITHM_THRESHOLDS } from "../tuning.ts";
import type { KeyRange } from "../../key-range.ts";
import type { WorkBudget, Steps } from "../../steps.ts";

/** Called for each deleted key, with the version that it had just before the deletion. */
type OnDeleted = (former: VersionId) => void;

/**
 * A large range deletion takes effect in memory first, and writes its tombstones to a reserved segment later. This
 * tracks the tombstones that are not yet written.
 */
interface DeferredTombstones {
  nextChangeToWrite: ChangeNumber;
  exclusiveEndChangeNumber: ChangeNumber;
  segmentHandle: number;
}

export class KeyDeleter {
  readonly #store: WritableStore;
  #deferredTombstones: DeferredTombstones | null = null;
  /** Whether the range deletion in progress defers writing its tombstones to a segment. */
  #isDeferringTombstones = false;

  constructor(store: WritableStore) {
    this.#store = store;
  }

  get hasDeferredTombstones(): boolean {
    return this.#deferredTombstones !== null;
  }

  /** Deletes the live keys at the given index positions. Returns the number of keys deleted. */
  deleteKeysAtIndexPositions(
    places: readonly IndexPosition[],
    revision: Revision,
    deleted: OnDeleted,
  ): number {
    const { history } = this.#store;
    const first = history.end;
    const postponed = this.#isDeferringTombstones ? this.#deferredTombstones : null;
    for (let start = 0; start < places.length; start += ALGORITHM_THRESHOLDS.deletionBatchKeys)
      this.#addTombstonesToIndex(
        places.slice(start, start + ALGORITHM_THRESHOLDS.deletionBatchKeys),
        revision,
        postponed?.segmentHandle ?? 0,
        deleted,
      );
    if (postponed !== null) postponed.exclusiveEndChangeNumber = history.end;
    else this.#writeTombstones(first, history.end, null);
    return history.end - first;
  }

  /**
   * `rest` is the part of a range that is still to be deleted. If it has many keys, this reserves a segment for their
   * tombstones, and defers writing them until after `endRangeDeletion`.
   */
  *beginRangeDeletion(rest: KeyRange, pace: WorkBudget): Steps<void> {
    const { history, segments } = this.#store;
    const recordBytes = RECORD_HEADER_BYTES * this.#store.count(rest);
    if (recordBytes < ALGORITHM_THRESHOLDS.postponedSegmentShare * segments.tuning.segmentBytes) return;
    while (this.writeSomeDeferredTombstones()) if (pace.chargeAndCheckExhausted(pace.keysPerStep)) yield;
    this.#deferredTombstones = {
      nextChangeToWrite: history.end,
      exclusiveEndChangeNumber: history.end,
      segmentHandle: segments.addEmptySegmentToFillLater(),
    };
    this.#isDeferringTombstones = true;
  }

  endRangeDeletion(): void {
    this.#isDeferringTombstones = false;
  }

  /**
   * Writes one batch of the tombstones that `beginRangeDeletion` has deferred. Does nothing and returns false if no
   * tombstones are waiting, or if the range deletion has not ended yet.
   */
  writeSomeDeferredTombstones(): boolean {
    const unrecorded = this.#deferredTombstones;
    if (unrecorded === null || this.#isDeferringTombstones) return false;
    const end = Math.min(
      unrecorded.exclusiveEndChangeNumber,
      unrecorded.nextChangeToWrite + this.#store.maxKeysPerStep,
    );
    unrecorded.segmentHandle =
      this.#writeTombstones(unrecorded.nextChangeToWrite, end, unrecorded.segmentHandle) ??
      unrecorded.segmentHandle;
    unrecorded.nextChangeToWrite = end;
    if (end < unrecorded.exclusiveEndChangeNumber) return true;
    this.#store.segments.seal(unrecorded.segmentHandle);
    this.#deferredTombstones = null;
    return true;
  }

  /**
   * Adds tombstones to the in-memory index and history. Each tombstone is provisionally assigned to the segment
   * `handle`. `#writeTombstoneBatch` later assigns it to the segment that it is written to.
   */
  #addTombstonesToIndex(
    places: readonly IndexPosition[],
    revision: Revision,
    handle: number,
    deleted: OnDeleted,
  ): void {
    const store = this.#store;
    const { keyIndex, versions, history } = store;
    let fetched = 0;
    // Prefetch each key's metadata into the CPU cache. A tight loop lets the CPU overlap the cache misses.
    for (let at = 0; at < places.length; at++)
      fetched ^= versions.readToWarmCpuCache(keyIndex.latestVersionIdAtPosition(places[at] as IndexPosition));
    unusedResultOfCpuPrefetch[0] = fetched;
    for (let at = 0; at < places.length; at++) {
      const place = places[at] as IndexPosition;
      const former = keyIndex.latestVersionIdAtPosition(place);
      if (!versions.versionHasValue(former)) continue;
      const id = versions.allocateTombstoneRow(former, revision, history.end);
      versions.set(id, SEGMENT_HANDLE_COLUMN, handle);
      keyIndex.replace(place, id);
      history.add(id);
      const valueLength = versions.get(former, VALUE_LENGTH_COLUMN);
      history.retainedBytes += valueLength;
      const lease = versions.lease(former);
      if (lease !== NO_LEASE) store.leases.moveKeyBetweenLeases(store.keyOf(id), lease, NO_LEASE);
      store.onKeyValueSizeChange?.(store.keyOf(id), -store.numericField(id, "keyLength") - valueLength);
      deleted(former);
    }
  }

  /**
   * Writes the tombstones of the changes in [first, end). They go to the segment `reserved` (see `beginRangeDeletion`),
   * or to the active segment if `reserved` is null. Returns the value to pass as `reserved` next time, which changes
   * when a segment fills up.
   */
  #writeTombstones(first: ChangeNumber, end: ChangeNumber, reserved: number | null): number | null {
    let handle = reserved;
    for (let start = first; start < end; start += ALGORITHM_THRESHOLDS.deletionBatchKeys) {
      const used = this.#store.segments.appendTombstones(handle, (segment, itsHandle) =>
        this.#writeTombstoneBatch(
          start,
          Math.min(end, start + ALGORITHM_THRESHOLDS.deletionBatchKeys),
          segment,
          itsHandle,
        ),
      );
      if (reserved !== null) handle = used;
    }
    return handle;
  }

  #writeTombstoneBatch(
    first: ChangeNumber,
    end: ChangeNumber,
    segment: KeyValueSegment,
    handle: number,
  ): void {
    const { keys, versions, history, segments } = this.#store;
    const revision = versions.getFloat64(history.versionIdOf(first), MOD_REVISION_COLUMN);
    let fetched = 0;
    for (let change = first; change < end; change++)
      fetched ^= keys.readToWarmCpuCache(versions.get(history.versionIdOf(change), KEY_REF_COLUMN));
    unusedResultOfCpuPrefetch[0] = fetched;
    for (let change = first; change < end; change++) {
      const id = history.versionIdOf(change);
      const key = versions.get(id, KEY_REF_COLUMN);
      const keyLength = keys.lengthOf(key);
      const at = segment.keys.allocateBytesInLastChunk(
        RECORD_HEADER_BYTES + keyLength,
        segments.tuning.chunkBytes,
      );
      const { lastChunkBuffer } = segment.keys;
      writeTombstoneHeader(lastChunkBuffer, at, revision, keyLength);
      keys.copyKeyInto(key, lastChunkBuffer, at + RECORD_HEADER_BYTES);
      segments.assignVersionToSegment(id, segment, handle, segment.values.size);
      // Count two records: the tombstone, and the deleted version, which is now kept only for the history.
      history.retainedBytes += 2 * (RECORD_HEADER_BYTES + keyLength);
    }
    segment.lastRevision = revision;
  }
}
