/**
 * The multi-version store, which holds the keys and values of every revision that is not compacted. Values are stored
 * in segments (value-segment.ts). A sorted in-memory index maps each key to a linked list of its versions, newest
 * first. A deletion is a version without a value. The history lists the changes of all keys in revision order.
 *
 *   revision | change       | versions of "a" (revision)  | history
 *   2        | put a 1      | 1 (2)                       | 2
 *   3        | put a 2      | 2 (3), 1 (2)                | 2, 3
 *   4        | delete a     | deleted (4), 2 (3), 1 (2)   | 2, 3, 4
 *   4        | compact to 3 | deleted (4), 2 (3)          | 3, 4
 *
 * The compacted revision itself can still be read and watched. A transaction can span many turns, because it writes to
 * the next revision, which readers see only after `commitTransaction`.
 *
 * This class owns the tables and serves reads. Only `writer` adds versions, and only `reclaimer` frees them. Readers
 * hold version ids instead of file positions, so values can be moved between segments without affecting them. An id is
 * valid during the driver's turn in which it was looked up. To use it for longer, a reader must pin its revision.
 */
import type { ByteString } from "../../../base/byte-string.ts";
import type { KeyRange } from "../key-range.ts";
import type { KeyVersion, KeyVersionWithValue, Revision } from "../key-version.ts";
import { Leases } from "../leases.ts";
import { WorkBudget, type Steps } from "../steps.ts";
import { KeyDeleter } from "./writing/deletions.ts";
import { ChangeHistory, type ChangeNumber } from "./history.ts";
import { KeyIndex } from "./index/key-index.ts";
import { KeyTable } from "./key-table.ts";
import { VersionChainSkipPointers } from "./index/skip-pointers.ts";
import type { PinEvictionHandler } from "./pins.ts";
import { SegmentSet } from "./segment-set.ts";
import { Stamps } from "./stamps.ts";
import { StoreOperationCounts } from "./store-counts.ts";
import { findChangesInKeyRange, countKeysAt, visitKeysAt, type QueryableStore } from "./store-queries.ts";
import type { StoreReader, StoreUsage, NumericFieldOfKeyVersion } from "./store-reader.ts";
import { StoredVersion, verifyValue } from "./stored-version.ts";
import {
  CREATE_REVISION_COLUMN,
  PREVIOUS_VERSION_ID_COLUMN,
  KEY_REF_COLUMN,
  VALUE_LENGTH_COLUMN,
  MOD_REVISION_COLUMN,
  NO_VERSION,
  VALUE_OFFSET_COLUMN,
  ROW_BYTES,
  SEGMENT_HANDLE_COLUMN,
  VERSION_COUNTER_COLUMN,
  VersionTable,
  type VersionId,
} from "./version-table.ts";
import { VersionView } from "./version-view.ts";
import { SpaceReclaimer } from "./writing/reclaimer.ts";
import { StoreWriter } from "./writing/store-writer.ts";
import { StagedStandbyChunks } from "../standby/staged-parts.ts";

export const FULL_KEY_RANGE: KeyRange = { start: "", end: null };

export class RevisionStore implements StoreReader, QueryableStore {
  readonly leases = new Leases();
  readonly keys = new KeyTable();
  readonly versions = new VersionTable();
  readonly segments = new SegmentSet(this.keys, this.versions);
  readonly keyIndex = new KeyIndex(this.keys, this.versions);
  readonly history = new ChangeHistory(this);
  readonly stamps = new Stamps(this);
  readonly stagedStandbyChunks = new StagedStandbyChunks(this);
  readonly keyDeleter = new KeyDeleter(this);
  readonly spaceReclaimer: SpaceReclaimer = new SpaceReclaimer(this, this.keyDeleter);
  readonly writer: StoreWriter = new StoreWriter(this, this.keyDeleter, this.spaceReclaimer);
  readonly #versionChainSkipPointers = new VersionChainSkipPointers(this.versions);
  operationCounts = new StoreOperationCounts();
  onKeyValueSizeChange: StoreReader["onKeyValueSizeChange"] = null;
  #compactedRevision: Revision = 0;

  get revision(): Revision {
    return this.writer.revision;
  }

  get compactedRevision(): Revision {
    return this.#compactedRevision;
  }

  /** The revision of the oldest change in the history. */
  get oldestChangeRevision(): Revision {
    return this.history.revisionOfNthOldestChange(0) ?? this.writer.revision + 1;
  }

  /** The number of keys. */
  get keyCount(): number {
    return this.writer.keyCount;
  }

  /** The disk space used by the live keys and the history. */
  get liveAndHistoryBytes(): number {
    return this.segments.liveBytes - this.stagedStandbyChunks.byteLength;
  }

  /** The approximate memory use of the index. */
  get memoryBytes(): number {
    const { keys, keyIndex, stamps, versions } = this;
    return keys.usedBytes + keyIndex.usedBytes + stamps.memoryBytes + (ROW_BYTES + 8) * versions.count;
  }

  get usage(): StoreUsage {
    const { segments, memoryBytes } = this;
    return {
      liveBytes: segments.liveBytes,
      fileBytes: segments.totalBytes,
      memoryBytes,
      pinCount: segments.pins.size,
      hasVersionsToFree: this.spaceReclaimer.hasVersionsToFree,
    };
  }

  get maxKeysPerStep(): number {
    return this.segments.tuning.stepKeys;
  }

  newWorkBudget(): WorkBudget {
    return new WorkBudget(this.maxKeysPerStep, this.segments.tuning.nowMs);
  }

  get(key: ByteString): KeyVersionWithValue | null {
    return this.getAtRevision(key, this.writer.revision);
  }

  getAtRevision(key: ByteString, revision: Revision): KeyVersionWithValue | null {
    const id = this.versionIdAt(key, revision);
    return id === null ? null : this.versionWithValue(id, key);
  }

  versionIdAt(key: ByteString, revision: Revision): VersionId | null {
    const id = this.versionIdIfKeyExistedAt(this.keyIndex.latestVersionIdOfKey(key), revision);
    return id === NO_VERSION ? null : id;
  }

  /**
   * Returns a key's version at `revision`, or NO_VERSION if the key did not exist then. `latest` is the key's newest
   * version. The data of `revision` must not have been freed.
   */
  versionIdIfKeyExistedAt(latest: VersionId, revision: Revision): VersionId {
    const id = this.newestVersionIdAt(latest, revision) ?? NO_VERSION;
    return this.versions.versionHasValue(id) ? id : NO_VERSION;
  }

  newestVersionIdAt(latest: VersionId, revision: Revision): VersionId | null {
    const isNewer = latest !== NO_VERSION && this.versions.getFloat64(latest, MOD_REVISION_COLUMN) > revision;
    const id = isNewer ? this.#versionChainSkipPointers.findVersionAt(latest, revision) : latest;
    return id === NO_VERSION ? null : id;
  }

  keyVersionById(id: VersionId): KeyVersion {
    return new StoredVersion(this, id);
  }

  newKeyVersionView(): VersionView {
    return new VersionView(this);
  }

  versionWithValue(id: VersionId, key?: ByteString): KeyVersionWithValue {
    return new StoredVersion(this, id, key) as KeyVersionWithValue;
  }

  diskLocationSortKey(id: VersionId): number {
    return (
      this.versions.get(id, SEGMENT_HANDLE_COLUMN) * 2 ** 16 +
      (this.versions.get(id, VALUE_OFFSET_COLUMN) >>> 16)
    );
  }

  readValue(id: VersionId, target: Buffer): void {
    this.segments.readThroughCache(id, target, 0);
  }

  fetchValueAhead(id: VersionId): void {
    this.segments.fetchValueAhead(id);
  }

  verifyValue(version: KeyVersionWithValue): void {
    verifyValue(version);
  }

  throwIfDamaged(id: VersionId): void {
    if (this.segments.damagedValues.unrepaired.size > 0) this.segments.throwIfDamaged(id);
  }

  keyOf(id: VersionId): ByteString {
    return this.keys.keyString(this.versions.get(id, KEY_REF_COLUMN));
  }

  previousVersionId(id: VersionId): VersionId | null {
    const former = this.versions.get(id, PREVIOUS_VERSION_ID_COLUMN);
    return former === NO_VERSION ? null : former;
  }

  latestVersionIds(range: KeyRange, maxKeys: number): VersionId[] | null {
    const ids: VersionId[] = [];
    this.keyIndex.visit(range, Infinity, false, (latest) => ids.push(latest) <= maxKeys);
    return ids.length > maxKeys ? null : ids;
  }

  visitLatestVersions(range: KeyRange, visit: (latest: VersionId) => boolean): void {
    this.keyIndex.visit(range, Infinity, false, visit);
  }

  numericField(id: VersionId, field: NumericFieldOfKeyVersion): number {
    const { keys, versions } = this;
    if (field === "valueLength") return versions.get(id, VALUE_LENGTH_COLUMN);
    if (field === "keyLength") return keys.lengthOf(versions.get(id, KEY_REF_COLUMN));
    return versions.getFloat64(
      id,
      field === "modRevision"
        ? MOD_REVISION_COLUMN
        : field === "createRevision"
          ? CREATE_REVISION_COLUMN
          : VERSION_COUNTER_COLUMN,
    );
  }

  visitKeysAt(
    range: KeyRange,
    revision: Revision,
    isBackwards: boolean,
    pace: WorkBudget,
    found: (id: VersionId) => boolean,
  ): Steps<void> {
    return visitKeysAt(this, range, revision, isBackwards, pace, found);
  }

  countKeysAt(range: KeyRange, revision: Revision, pace: WorkBudget): Steps<number> {
    return countKeysAt(this, range, revision, pace);
  }

  count(range: KeyRange): number {
    return this.keyIndex.count(range).live;
  }

  findChangesInKeyRange(range: KeyRange, since: Revision, pace: WorkBudget): Iterable<ChangeNumber | null> {
    return findChangesInKeyRange(this, range, since, pace);
  }

  *versionsAt(range: KeyRange, revision: Revision): Generator<KeyVersionWithValue | null, void, undefined> {
    for (let rest: KeyRange | null = range; rest !== null;) {
      const found: (KeyVersionWithValue | null)[] = [];
      rest = this.keyIndex.visit(rest, 256, false, (latest) => {
        const id = this.versionIdIfKeyExistedAt(latest, revision);
        return found.push(id === NO_VERSION ? null : this.versionWithValue(id)) > 0;
      });
      yield* found;
    }
  }

  /** Marks the history before `revision` as compacted. `revision` must be after the last compaction, and not in the future. */
  compact(revision: Revision): void {
    this.#compactedRevision = revision;
    this.#versionChainSkipPointers.clear();
  }

  pin(revision: Revision, onEvict: PinEvictionHandler | null = null): () => void {
    return this.segments.pins.add(revision, onEvict);
  }

  /** Continues at a later revision, and compacts all earlier ones. Does nothing if the store has reached `revision`. */
  jumpToRevision(revision: Revision): void {
    if (revision <= this.revision) return;
    this.writer.finishLoadingAtRevision(revision);
    this.compact(revision);
  }

  /** Sets the current and the compacted revision, as the last step of loading a store. */
  setRevisionsAfterLoad(revision: Revision, compactedRevision: Revision): void {
    this.writer.finishLoadingAtRevision(revision);
    this.#compactedRevision = compactedRevision;
  }
}
