/** Adds key versions to a store: the changes of a transaction, or the content of a snapshot. */
import type { ByteRange, ByteString } from "../../../../base/byte-string.ts";
import { onlyKeyOf, type KeyRange } from "../../key-range.ts";
import { NO_LEASE, type KeyVersion, type LeaseId, type Revision } from "../../key-version.ts";
import type { WorkBudget, Steps } from "../../steps.ts";
import type { KeyDeleter } from "./deletions.ts";
import type { IndexPosition } from "../index/key-index.ts";
import type { KeyRef } from "../key-table.ts";
import type { FillerForLostValue } from "../segment-set.ts";
import {
  CREATE_REVISION_COLUMN,
  PREVIOUS_VERSION_ID_COLUMN,
  KEY_REF_COLUMN,
  MOD_REVISION_COLUMN,
  NO_VERSION,
  CHANGE_NUMBER_COLUMN,
  VERSION_COUNTER_COLUMN,
  type VersionId,
} from "../version-table.ts";
import type { WritableStore } from "./writable-store.ts";
import type { SpaceReclaimer } from "./reclaimer.ts";

/** The numeric metadata of a key version. `version` is 0 for a deletion. */
export type KeyVersionMetadata = Pick<KeyVersion, "createRevision" | "modRevision" | "version" | "lease">;

export class StoreWriter {
  readonly #store: WritableStore;
  readonly #keyDeleter: KeyDeleter;
  readonly #spaceReclaimer: SpaceReclaimer;
  #revision: Revision = 1;
  #keyCount = 0;
  /** The number of keys after the changes of the running transaction. */
  #keyCountAfterTxn = 0;
  /** How many changes the running transaction has made. */
  #txnChangeCount = 0;

  constructor(store: WritableStore, deletions: KeyDeleter, reclaimer: SpaceReclaimer) {
    this.#store = store;
    this.#keyDeleter = deletions;
    this.#spaceReclaimer = reclaimer;
  }

  /** The revision after the last `commitTransaction`. */
  get revision(): Revision {
    return this.#revision;
  }

  /** The number of keys at the last commit. */
  get keyCount(): number {
    return this.#keyCount;
  }

  /** The revision that the store would have if the running transaction committed now. */
  get revisionIfCommitted(): Revision {
    return this.#revision + Number(this.#txnChangeCount > 0);
  }

  /** Sets a key in the next revision. Readers see the change only after `commitTransaction`. */
  put(key: ByteString, value: ByteString | ByteRange | FillerForLostValue, lease: LeaseId): void {
    const { versions } = this.#store;
    const place = this.#store.keyIndex.seek(key);
    const former = this.#store.keyIndex.versionFoundBySeek(place);
    const modRevision = this.#revision + 1;
    const isNew = !versions.versionHasValue(former);
    const createRevision = isNew ? modRevision : versions.getFloat64(former, CREATE_REVISION_COLUMN);
    const version = isNew ? 1 : versions.getFloat64(former, VERSION_COUNTER_COLUMN) + 1;
    const id = this.#allocateKeyVersion(former, key, { createRevision, modRevision, version, lease });
    this.#store.segments.append(id, value, false);
    this.#addToIndex(place, id, key, true);
    this.#txnChangeCount += 1;
    this.#store.operationCounts.puts += 1;
    this.#store.operationCounts.totalBytesPut += key.length + value.length;
  }

  /**
   * Sets a key as part of the store's initial content at revision 1, without a history event. Beware that the revision
   * does not advance, so the key also appears in a FrozenStore that was opened earlier. Once the store is past revision
   * 1, this is an ordinary put.
   */
  putAtRevision1IfPossible(key: ByteString, value: ByteString): void {
    if (this.revisionIfCommitted > 1) return this.put(key, value, NO_LEASE);
    const id = this.addLoadedVersion(
      key,
      { createRevision: 1, modRevision: 1, version: 1, lease: NO_LEASE },
      value,
      false,
    );
    this.#spaceReclaimer.freePreviousVersion(id);
  }

  /** Deletes a range in the next revision. Calls `deleted` with each key's last version. The caller must `commitTransaction`. */
  *deleteRange(range: KeyRange, pace: WorkBudget, deleted: (former: VersionId) => void): Steps<void> {
    this.#store.operationCounts.deletes += 1;
    for (let rest: KeyRange | null = range, isFirst = true; rest !== null; isFirst = false) {
      const before = this.#txnChangeCount;
      const places: IndexPosition[] = [];
      rest = this.#store.keyIndex.visit(rest, pace.keysPerStep, false, (_, place) => places.push(place) > 0);
      this.#deleteKeysAtIndexPositions(places, deleted);
      if (isFirst && rest !== null) yield* this.#keyDeleter.beginRangeDeletion(rest, pace);
      if (pace.chargeAndCheckExhausted(rest === null ? this.#txnChangeCount - before : pace.keysPerStep))
        yield;
    }
    this.#keyDeleter.endRangeDeletion();
  }

  /**
   * A fast path for DeleteRange that avoids a generator. It handles a range that names a single key or contains no
   * keys. For any other range, it does nothing and returns false.
   */
  tryDeleteSingleKeyOrEmptyRange(range: KeyRange, deleted: (former: VersionId) => void): boolean {
    const key = onlyKeyOf(range);
    if (key === null && this.#store.count(range) > 0) return false;
    this.#store.operationCounts.deletes += 1;
    if (key !== null && this.#store.keyIndex.latestVersionIdOfKey(key) !== NO_VERSION)
      this.#deleteKeysAtIndexPositions([this.#store.keyIndex.seek(key)], deleted);
    return true;
  }

  #deleteKeysAtIndexPositions(places: readonly IndexPosition[], deleted: (former: VersionId) => void): void {
    const count = this.#keyDeleter.deleteKeysAtIndexPositions(places, this.#revision + 1, deleted);
    this.#txnChangeCount += count;
    this.#keyCountAfterTxn -= count;
  }

  /**
   * Commits the running transaction. If it changed something, it creates a new revision. That revision is stamped with
   * the time and `author`, unless `author` is null.
   */
  commitTransaction(author: ByteString | null = null): void {
    if (this.#txnChangeCount > 0) this.#store.stamps.add(this.#revision + 1, this.#txnChangeCount, author);
    this.#revision = this.revisionIfCommitted;
    this.#keyCount = this.#keyCountAfterTxn;
    this.#txnChangeCount = 0;
  }

  /**
   * Adds a key version to a store that is being loaded. If `isChange` is true, the version is also added to the
   * history. Such versions must arrive in revision order, and after any older version of their key. If the value is
   * already on disk, `value` is a callback that records where it is.
   */
  addLoadedVersion(
    key: ByteString,
    numbers: KeyVersionMetadata,
    value: ByteString | ByteRange | ((id: VersionId) => void),
    isChange: boolean,
  ): VersionId {
    const place = this.#store.keyIndex.seek(key);
    const id = this.#allocateKeyVersion(this.#store.keyIndex.versionFoundBySeek(place), key, numbers);
    if (typeof value !== "function") this.#store.segments.append(id, value, !isChange);
    else value(id);
    this.#addToIndex(place, id, key, isChange);
    this.#store.stamps.adjustStampBlockRefCount(numbers.modRevision, 1);
    return id;
  }

  /**
   * Adds a key version to a store that is being loaded, without using or updating the key index. `former` is the key's
   * previous version.
   */
  addLoadedVersionWithoutIndexing(
    former: VersionId,
    key: KeyRef,
    numbers: KeyVersionMetadata,
    locate: (id: VersionId) => void,
    isChange: boolean,
  ): VersionId {
    const id = this.#allocateKeyVersion(former, key, numbers);
    locate(id);
    this.#accountForNewVersion(id, null, isChange);
    this.#store.stamps.adjustStampBlockRefCount(numbers.modRevision, 1);
    return id;
  }

  /** Makes the restored versions visible. */
  finishLoadingAtRevision(revision: Revision): void {
    this.#revision = revision;
    this.#keyCount = this.#keyCountAfterTxn;
  }

  #allocateKeyVersion(former: VersionId, key: ByteString | KeyRef, numbers: KeyVersionMetadata): VersionId {
    const { versions } = this.#store;
    const id = versions.allocate();
    versions.setFloat64(id, MOD_REVISION_COLUMN, numbers.modRevision);
    versions.setFloat64(id, CREATE_REVISION_COLUMN, numbers.createRevision);
    versions.setFloat64(id, VERSION_COUNTER_COLUMN, numbers.version);
    versions.setLease(id, numbers.lease);
    if (typeof key === "number") versions.set(id, KEY_REF_COLUMN, key);
    else
      versions.set(
        id,
        KEY_REF_COLUMN,
        former === NO_VERSION ? this.#store.keys.add(key) : versions.get(former, KEY_REF_COLUMN),
      );
    versions.set(id, PREVIOUS_VERSION_ID_COLUMN, former);
    versions.set(id, CHANGE_NUMBER_COLUMN, this.#store.history.end);
    return id;
  }

  /** Makes a version the latest one of its key. */
  #addToIndex(place: IndexPosition, id: VersionId, key: ByteString, isChange: boolean): void {
    if (this.#store.versions.get(id, PREVIOUS_VERSION_ID_COLUMN) === NO_VERSION)
      this.#store.keyIndex.insert(place, id);
    else this.#store.keyIndex.replace(place, id);
    this.#accountForNewVersion(id, key, isChange);
  }

  #accountForNewVersion(id: VersionId, key: ByteString | null, isChange: boolean): void {
    const { versions, history, segments } = this.#store;
    const former = versions.get(id, PREVIOUS_VERSION_ID_COLUMN);
    const isLive = versions.versionHasValue(id);
    const wasLive = versions.versionHasValue(former);
    if (isChange) history.add(id);
    history.retainedBytes +=
      (isLive ? 0 : segments.recordSizeInBytes(id)) + (wasLive ? segments.recordSizeInBytes(former) : 0);
    this.#keyCountAfterTxn += Number(isLive) - Number(wasLive);
    const from = wasLive ? versions.lease(former) : NO_LEASE;
    const to = versions.lease(id);
    if (from !== to) this.#store.leases.moveKeyBetweenLeases(key ?? this.#store.keyOf(id), from, to);
    this.#store.onKeyValueSizeChange?.(
      key ?? this.#store.keyOf(id),
      (isLive ? this.#keyAndValueBytes(id) : 0) - (wasLive ? this.#keyAndValueBytes(former) : 0),
    );
  }

  #keyAndValueBytes(id: VersionId): number {
    return this.#store.numericField(id, "keyLength") + this.#store.numericField(id, "valueLength");
  }
}
