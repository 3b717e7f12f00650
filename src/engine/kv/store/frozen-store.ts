import { RaftKvError } from "../../../base/errors.ts";
import type { KeyVersion, KeyVersionWithValue, Revision } from "../key-version.ts";
import type { LeaseRecord } from "../leases.ts";
import { forEachBatch } from "../sorting.ts";
import type { WorkBudget, Steps } from "../steps.ts";
import type { PinEvictionHandler } from "./pins.ts";
import { FULL_KEY_RANGE, type RevisionStore } from "./revision-store.ts";
import { blockStartOf, StampBlock } from "./stamp-block.ts";
import type { CheckpointedStamps } from "./stamps.ts";
import type { SegmentInfo, KeyValueSegment } from "./value-segment.ts";
import { MOD_REVISION_COLUMN, type VersionId, type VersionTable } from "./version-table.ts";
import type { VersionView } from "./version-view.ts";
import { ALGORITHM_THRESHOLDS } from "./tuning.ts";

/** A segment as it was at one moment. */
export interface PointInTimeSegment {
  readonly segment: KeyValueSegment;
  readonly info: SegmentInfo;
}

/** Keeps the files of the segments open until the returned function is called. */
export function keepSegmentsOpen(frozen: readonly PointInTimeSegment[]): () => void {
  const releases = frozen.map(({ segment }) => segment.keepOpen());
  return () => releases.forEach((release) => release());
}

/**
 * A point-in-time view of a store. Later writes do not affect the view. The cost of creating it does not depend on the
 * number of keys.
 */
export class FrozenStore {
  readonly revision: Revision;
  readonly compactedRevision: Revision;
  readonly oldestChangeRevision: Revision;
  /** The number of keys. */
  readonly keyCount: number;
  /** The leases, oldest first. */
  readonly leases: readonly Pick<LeaseRecord, "id" | "ttlSeconds" | "grantIndex">[];
  /** A copy of each lease's `remainingSeconds`, because the store updates that field in place. */
  readonly leaseRemainingSeconds: readonly (number | null)[];
  readonly stamps: CheckpointedStamps;
  /** The store's segments. Null unless "segments" was passed to the constructor. */
  readonly segments: readonly PointInTimeSegment[] | null;
  /** Releases the pinned revision or the segments. Idempotent. */
  readonly release: () => void;
  readonly #store: RevisionStore;
  /** The first revision of each block that `findRevisionStampBlocks` has found, cached so that it searches only once. */
  #firstRevisionsOfStampBlocks: readonly Revision[] | null = null;

  /**
   * `needs` names the data that the caller will read. The store keeps that data until `release` is called. If `needs`
   * is "segments", no transaction may be in progress.
   */
  constructor(
    store: RevisionStore,
    needs: "keys" | "history" | "segments",
    onEvict: PinEvictionHandler | null = null,
  ) {
    this.#store = store;
    if (needs === "segments") while (store.keyDeleter.writeSomeDeferredTombstones());
    this.revision = store.revision;
    this.compactedRevision = store.compactedRevision;
    this.oldestChangeRevision = store.oldestChangeRevision;
    this.keyCount = store.keyCount;
    this.stamps = store.stamps.state;
    const leases = [...store.leases.all()];
    this.leases = leases;
    this.leaseRemainingSeconds = leases.map((lease) => lease.remainingSeconds);
    this.segments =
      needs === "segments"
        ? store.segments.all().map((segment) => ({ segment, info: segment.info() }))
        : null;
    this.release =
      this.segments === null
        ? store.pin(needs === "keys" ? store.revision : store.compactedRevision, onEvict)
        : keepSegmentsOpen(this.segments);
  }

  /**
   * Yields one item for each key in the index, in key order: the key's version at `revision`, or null if the key was
   * deleted or not yet created at that revision.
   */
  keyVersionsAtRevision(revision: Revision = this.revision): Iterable<KeyVersionWithValue | null> {
    return this.#store.versionsAt(FULL_KEY_RANGE, revision);
  }

  /**
   * Returns the ids of the key versions that were written before the compacted revision and were still current at it,
   * sorted by revision.
   */
  *versionIdsSurvivingCompaction(pace: WorkBudget): Steps<Uint32Array> {
    const store = this.#store;
    // A store can have initial keys at revision 1, which never appear in the history of changes. `end` is at least 2,
    // so that the initial keys are collected even if nothing was compacted.
    const end = Math.max(2, this.compactedRevision);
    let ids: Uint32Array = new Uint32Array(1024);
    let count = 0;
    yield* store.visitKeysAt(FULL_KEY_RANGE, Math.max(1, this.compactedRevision), false, pace, (id) => {
      if (store.versions.getFloat64(id, MOD_REVISION_COLUMN) >= end) return true;
      if (count === ids.length) ids = withDoubleCapacity(ids);
      ids[count++] = id;
      return true;
    });
    ids = ids.subarray(0, count);
    for (let unit = 1; unit < end; unit *= ALGORITHM_THRESHOLDS.revisionRadix) {
      ids = yield* radixSortPass(store.versions, ids, unit, pace);
    }
    return ids;
  }

  newKeyVersionView(): VersionView {
    return this.#store.newKeyVersionView();
  }

  /**
   * Finds the stamp blocks (stamps.ts) with the times and authors of two groups of key versions: the changes in the
   * history, and the older versions whose ids are in `base`. The newest block is left out, because `this.stamps` holds
   * it.
   *
   * Returns a function that lists the blocks in order. Their `read` throws RaftKvError if the block is damaged.
   */
  *findRevisionStampBlocks(base: Uint32Array, pace: WorkBudget): Steps<() => Iterable<UnreadStampBlock>> {
    const { stamps } = this.#store;
    const found: Revision[] = [];
    const newest =
      this.stamps.encodedNewestStampBlock.length === 0
        ? 0
        : StampBlock.decode(this.stamps.encodedNewestStampBlock).firstRevision;
    const note = (revision: Revision): void => {
      const start = blockStartOf(revision);
      if (start < newest && start !== found.at(-1) && stamps.storedStampBlockFor(start) !== null)
        found.push(start);
    };
    if (this.#firstRevisionsOfStampBlocks === null && newest > 0) {
      for (let at = 0; at < base.length; at++) {
        note(this.#store.versions.getFloat64(base[at] as VersionId, MOD_REVISION_COLUMN));
        if (pace.chargeAndCheckExhausted(1)) yield;
      }
      for (const id of this.versionIdsOfChanges()) {
        note(this.#store.versions.getFloat64(id, MOD_REVISION_COLUMN));
        if (pace.chargeAndCheckExhausted(1)) yield;
      }
    }
    const starts = (this.#firstRevisionsOfStampBlocks ??= found);
    return () =>
      starts.values().map((start) => ({
        byteLength: (stamps.storedStampBlockFor(start) ?? throwStampsGivenUp()).valueLength,
        read: () => stamps.readEncodedBlock(start) ?? throwStampsGivenUp(),
      }));
  }

  /** Returns all changes from the compacted revision on. */
  keyChangesSinceCompaction(): Iterable<KeyVersion> {
    return this.versionIdsOfChanges().map((id) => this.#store.keyVersionById(id));
  }

  /** Yields the version ids of all changes from the compacted revision on. */
  versionIdsOfChanges(): Generator<VersionId, void, undefined> {
    return this.#store.history.versionIdsInRevisionRange(this.compactedRevision, this.revision);
  }

  /** Returns the version that a change replaced. Returns null if that version is compacted, even if it has not been freed yet. */
  previousVersionOf(change: KeyVersion): KeyVersion | null {
    const former = this.#store.history.previousVersionOf(change);
    const isKept = change.modRevision > this.compactedRevision || former?.modRevision === change.modRevision;
    return isKept ? former : null;
  }
}

function withDoubleCapacity(ids: Uint32Array): Uint32Array {
  const larger = new Uint32Array(2 * ids.length);
  larger.set(ids);
  return larger;
}

/** Runs one stable pass of a radix sort by revision. `unit` is the place value of the digit. */
function* radixSortPass(
  versions: VersionTable,
  ids: Uint32Array,
  unit: number,
  pace: WorkBudget,
): Steps<Uint32Array> {
  const digits = new Uint16Array(ids.length);
  const places = new Uint32Array(ALGORITHM_THRESHOLDS.revisionRadix + 1);
  yield* forEachBatch(ids.length, pace, (start, end) => {
    for (let at = start; at < end; at++)
      digits[at] =
        (versions.getFloat64(ids[at] as VersionId, MOD_REVISION_COLUMN) / unit) &
        (ALGORITHM_THRESHOLDS.revisionRadix - 1);
    for (let at = start; at < end; at++) (places[(digits[at] as number) + 1] as number)++;
  });
  for (let digit = 1; digit < ALGORITHM_THRESHOLDS.revisionRadix; digit++)
    (places[digit] as number) += places[digit - 1] as number;
  const sorted = new Uint32Array(ids.length);
  yield* forEachBatch(ids.length, pace, (start, end) => {
    for (let at = start; at < end; at++)
      sorted[(places[digits[at] as number] as number)++] = ids[at] as VersionId;
  });
  return sorted;
}

export interface UnreadStampBlock {
  readonly byteLength: number;
  readonly read: () => Buffer;
}

function throwStampsGivenUp(): never {
  throw new RaftKvError("unavailable", "damaged times and authors were given up meanwhile; retry");
}
