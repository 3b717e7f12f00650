/**
 * The multi-version store, which holds the keys and values of every revision that is not compacted. Values are stored
 * in segments (value-segment.ts). A sorted in-memory index maps each key to a linked list of its versions, newest
 * first. A deletion is a version without a value.
 *
 *   revision | change       | versions of "a" (revision)  | history
 *   2        | put a 1      | 1 (2)                       | 2
 *   3        | put a 2      | 2 (3), 1 (2)                | 2, 3
 *   4        | delete a     | deleted (4), 2 (3), 1 (2)   | 2, 3, 4
 *   4        | compact to 3 | deleted (4), 2 (3)          | 3, 4
 *
 * The compacted revision itself can still be read and watched. A transaction can span many turns, because it writes to
 * the next revision, which readers see only after `commit`.
 *
 * This class owns the tables and serves reads. Only `writer` adds versions, and only `reclaimer` frees them. A version
 * stays readable until the end of the turn, or for as long as its revision is pinned. Readers hold version ids instead
 * of file positions, so values can be moved between segments without affecting them.
 */
import type { ByteString } from "../../../base/byte-string.ts";
import type { KeyRange } from "../key-range.ts";
import type { KeyVersion, LiveVersion, Revision } from "../key-version.ts";
import { Leases } from "../leases.ts";
import { WorkBudget, type Steps } from "../steps.ts";
import { KeyDeleter } from "./writing/deletions.ts";
import { ChangeHistory, type ChangeNumber } from "./history.ts";
import { KeyIndex } from "./index/key-index.ts";
import { KeyTable } from "./key-table.ts";
import { SkipPointers } from "./index/skip-pointers.ts";
import type { PinEvictionHandler } from "./pins.ts";
import { SegmentSet } from "./segment-set.ts";
import { Stamps } from "./stamps.ts";
import { StoreOperationCounts } from "./store-counts.ts";
import { changesOf, countKeysAt, visitKeysAt, type QueriedStore } from "./store-queries.ts";
import type { StoreReader, StoreUsage, NumericVersionField } from "./store-reader.ts";
import { StoredVersion } from "./stored-version.ts";
import {
  CREATE_REVISION_FIELD,
  PREVIOUS_ID_FIELD,
  KEY_REF_FIELD,
  VALUE_LENGTH_FIELD,
  MOD_REVISION_FIELD,
  NO_VERSION,
  VALUE_OFFSET_FIELD,
  ROW_BYTES,
  SEGMENT_HANDLE_FIELD,
  KEY_VERSION_FIELD,
  VersionTable,
  type VersionId,
} from "./version-table.ts";
import { VersionView } from "./version-view.ts";
import { Reclaimer } from "./writing/reclaimer.ts";
import { StoreWriter } from "./writing/store-writer.ts";
import { StagedParts } from "../standby/staged-parts.ts";

export const FULL_KEY_RANGE: KeyRange = { start: "", end: null };

export class RevisionStore implements StoreReader, QueriedStore {
  readonly leases = new Leases();
  readonly keys = new KeyTable();
  readonly versions = new VersionTable();
  readonly segments = new SegmentSet(this.keys, this.versions);
  readonly index = new KeyIndex(this.keys, this.versions);
  readonly history = new ChangeHistory(this);
  readonly stamps = new Stamps(this);
  readonly staged = new StagedParts(this);
  readonly keyDeleter = new KeyDeleter(this);
  readonly reclaimer: Reclaimer = new Reclaimer(this, this.keyDeleter);
  readonly writer: StoreWriter = new StoreWriter(this, this.keyDeleter, this.reclaimer);
  readonly #skipPointers = new SkipPointers(this.versions);
  counts = new StoreOperationCounts();
  onResize: StoreReader["onResize"] = null;
  #compactedRevision: Revision = 0;

  get revision(): Revision {
    return this.writer.revision;
  }

  get compactedRevision(): Revision {
    return this.#compactedRevision;
  }

  /** The revision of the oldest change in the history. */
  get historyStart(): Revision {
    return this.history.revisionAtOffset(0) ?? this.writer.revision + 1;
  }

  /** The number of keys. */
  get keyCount(): number {
    return this.writer.keyCount;
  }

  /** The disk space used by the live keys and the history. */
  get liveAndHistoryBytes(): number {
    return this.segments.liveBytes - this.staged.byteLength;
  }

  /** The approximate memory use of the index. */
  get memoryBytes(): number {
    const { keys, index, stamps, versions } = this;
    return keys.usedBytes + index.usedBytes + stamps.memoryBytes + (ROW_BYTES + 8) * versions.count;
  }

  get usage(): StoreUsage {
    const { segments, memoryBytes } = this;
    return {
      liveBytes: segments.liveBytes,
      fileBytes: segments.totalBytes,
      memoryBytes,
      pins: segments.pins.size,
      isFreeing: this.reclaimer.hasVersionsToFree,
    };
  }

  get stepKeys(): number {
    return this.segments.tuning.stepKeys;
  }

  newWorkBudget(): WorkBudget {
    return new WorkBudget(this.stepKeys, this.segments.tuning.nowMs);
  }

  get(key: ByteString): LiveVersion | null {
    return this.getAtRevision(key, this.writer.revision);
  }

  getAtRevision(key: ByteString, revision: Revision): LiveVersion | null {
    const id = this.versionIdAt(key, revision);
    return id === null ? null : this.liveVersion(id, key);
  }

  versionIdAt(key: ByteString, revision: Revision): VersionId | null {
    const id = this.liveVersionIdAt(this.index.latest(key), revision);
    return id === NO_VERSION ? null : id;
  }

  /**
   * Returns a key's version at `revision`, or NO_VERSION if the key did not exist then. `latest` is the key's newest
   * version. The data of `revision` must not have been freed.
   */
  liveVersionIdAt(latest: VersionId, revision: Revision): VersionId {
    const id = this.newestVersionIdAt(latest, revision) ?? NO_VERSION;
    return this.versions.isLive(id) ? id : NO_VERSION;
  }

  newestVersionIdAt(latest: VersionId, revision: Revision): VersionId | null {
    const isNewer = latest !== NO_VERSION && this.versions.getFloat64(latest, MOD_REVISION_FIELD) > revision;
    const id = isNewer ? this.#skipPointers.findVersionAt(latest, revision) : latest;
    return id === NO_VERSION ? null : id;
  }

  version(id: VersionId): KeyVersion {
    return new StoredVersion(this, id);
  }

  newView(): VersionView {
    return new VersionView(this);
  }

  liveVersion(id: VersionId, key?: ByteString): LiveVersion {
    return new StoredVersion(this, id, key) as LiveVersion;
  }

  diskOrderKey(id: VersionId): number {
    return (
      this.versions.get(id, SEGMENT_HANDLE_FIELD) * 2 ** 16 +
      (this.versions.get(id, VALUE_OFFSET_FIELD) >>> 16)
    );
  }

  readValue(id: VersionId, target: Buffer): void {
    this.segments.readCached(id, target, 0);
  }

  throwIfDamaged(id: VersionId): void {
    if (this.segments.damagedValues.unrepaired.size > 0) this.segments.throwIfDamaged(id);
  }

  keyOf(id: VersionId): ByteString {
    return this.keys.keyString(this.versions.get(id, KEY_REF_FIELD));
  }

  previousVersionId(id: VersionId): VersionId | null {
    const former = this.versions.get(id, PREVIOUS_ID_FIELD);
    return former === NO_VERSION ? null : former;
  }

  latestVersionIds(range: KeyRange, maxKeys: number): VersionId[] | null {
    const ids: VersionId[] = [];
    this.index.visit(range, Infinity, false, (latest) => ids.push(latest) <= maxKeys);
    return ids.length > maxKeys ? null : ids;
  }

  visitLatestVersions(range: KeyRange, visit: (latest: VersionId) => boolean): void {
    this.index.visit(range, Infinity, false, visit);
  }

  numericField(id: VersionId, field: NumericVersionField): number {
    const { keys, versions } = this;
    if (field === "valueLength") return versions.get(id, VALUE_LENGTH_FIELD);
    if (field === "keyLength") return keys.lengthOf(versions.get(id, KEY_REF_FIELD));
    return versions.getFloat64(
      id,
      field === "modRevision"
        ? MOD_REVISION_FIELD
        : field === "createRevision"
          ? CREATE_REVISION_FIELD
          : KEY_VERSION_FIELD,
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
    return this.index.count(range).live;
  }

  changesOf(range: KeyRange, since: Revision, pace: WorkBudget): Iterable<ChangeNumber | null> {
    return changesOf(this, range, since, pace);
  }

  *versionsAt(range: KeyRange, revision: Revision): Generator<LiveVersion | null, void, undefined> {
    for (let rest: KeyRange | null = range; rest !== null;) {
      const found: (LiveVersion | null)[] = [];
      rest = this.index.visit(rest, 256, false, (latest) => {
        const id = this.liveVersionIdAt(latest, revision);
        return found.push(id === NO_VERSION ? null : this.liveVersion(id)) > 0;
      });
      yield* found;
    }
  }

  /** Marks the history before `revision` as compacted. `revision` must be after the last compaction, and not in the future. */
  compact(revision: Revision): void {
    this.#compactedRevision = revision;
    this.#skipPointers.clear();
  }

  pin(revision: Revision, onEvict: PinEvictionHandler | null = null): () => void {
    return this.segments.pins.add(revision, onEvict);
  }

  /** Sets the current and the compacted revision, as the last step of loading a store. */
  restoreRevisions(revision: Revision, compactedRevision: Revision): void {
    this.writer.commitRestored(revision);
    this.#compactedRevision = compactedRevision;
  }
}
