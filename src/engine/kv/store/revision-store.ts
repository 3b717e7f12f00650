/**
 * The keys and values, at every revision that is not compacted. Values are in segments (value-segment.ts). Memory has the keys in
 * order, and for each a chain of its versions from the latest to the oldest. A deletion is a version without a value.
 *
 *   revision | change       | chain of "a"                | history
 *   2        | put a 1      | 1 (2)                       | 2
 *   3        | put a 2      | 2 (3), 1 (2)                | 2, 3
 *   4        | delete a     | deleted (4), 2 (3), 1 (2)   | 2, 3, 4
 *   4        | compact to 3 | deleted (4), 2 (3)          | 3, 4
 *
 * Reads at the compacted revision still work, and so do watches that start there. A transaction makes its changes in the next
 * revision, which readers see only after `commit`. So it can take many turns.
 *
 * Only `tidy` frees anything. So what a reader has found stays readable until the turn ends, and longer under a pin. Readers have
 * the ids of versions. Only the segments know where a value is, so moving it concerns no reader.
 */
import type { ByteRange, ByteString } from "../../../base/byte-string.ts";
import { onlyKeyOf, type KeyRange } from "../key-range.ts";
import { NO_LEASE, type KeyVersion, type LeaseId, type LiveVersion, type Revision } from "../key-version.ts";
import { Leases } from "../leases.ts";
import { Pace, type Steps } from "../steps.ts";
import { Deletions } from "./writing/deletions.ts";
import { History, type ChangeNumber } from "./history.ts";
import { KeyIndex, type Place } from "./index/key-index.ts";
import { KeyTable, type KeyRef } from "./key-table.ts";
import { Landmarks } from "./index/landmarks.ts";
import type { GiveWay } from "./pins.ts";
import { DamagedValue, type ValueName } from "../damaged-values.ts";
import { SegmentSet, type LostValue } from "./segment-set.ts";
import { Stamps } from "./stamps.ts";
import { StoreCounts } from "./store-counts.ts";
import { changesOf, countAt, visitAt, type QueriedStore } from "./store-queries.ts";
import type { StoreReader, StoreUsage, VersionNumber } from "./store-reader.ts";
import { StoredVersion } from "./stored-version.ts";
import {
  CREATE,
  FORMER,
  KEY,
  LENGTH,
  MOD,
  NO_VERSION,
  OFFSET,
  ORDINAL,
  ROW_BYTES,
  SEGMENT,
  VERSION,
  VersionTable,
  type VersionId,
} from "./version-table.ts";
import { VersionView } from "./version-view.ts";

export const ALL_KEYS: KeyRange = { start: "", end: null };

/** The numbers of a version. `version` is 0 for a deletion. */
export type VersionNumbers = Pick<KeyVersion, "createRevision" | "modRevision" | "version" | "lease">;

export class RevisionStore implements StoreReader, QueriedStore {
  readonly leases = new Leases();
  readonly keys = new KeyTable();
  readonly versions = new VersionTable();
  readonly segments = new SegmentSet(this.keys, this.versions);
  readonly index = new KeyIndex(this.keys, this.versions);
  readonly history = new History(this);
  readonly stamps = new Stamps(this);
  readonly deletions = new Deletions(this);
  readonly #landmarks = new Landmarks(this.versions);
  counts = new StoreCounts();
  onResize: StoreReader["onResize"] = null;
  #revision: Revision = 1;
  #compactedRevision: Revision = 0;
  #size = 0;
  /** The number of keys after the changes of the running transaction. */
  #reachedSize = 0;
  /** How many changes the running transaction has made. */
  #changes = 0;
  /** Changes before this one have no former version any more. */
  #released = 0;

  get revision(): Revision {
    return this.#revision;
  }

  /** The revision that a running transaction has reached: the next one as soon as it has changed something. */
  get reachedRevision(): Revision {
    return this.#revision + Number(this.#changes > 0);
  }

  get compactedRevision(): Revision {
    return this.#compactedRevision;
  }

  /** No earlier change is in the history. */
  get historyStart(): Revision {
    return this.history.revisionAfter(0) ?? this.#revision + 1;
  }

  /** Whether `tidy` has not freed everything yet that is compacted. */
  get isFreeing(): boolean {
    return this.#hasUnfreed(this.#compactedRevision);
  }

  /** The number of keys. */
  get size(): number {
    return this.#size;
  }

  /** What the present keys and the history take on disk. */
  get byteLength(): number {
    return this.segments.liveBytes;
  }

  /** About what the index takes in memory. */
  get memoryBytes(): number {
    const { keys, index, stamps, versions } = this;
    return keys.usedBytes + index.usedBytes + stamps.memoryBytes + (ROW_BYTES + 8) * versions.count;
  }

  get usage(): StoreUsage {
    const { segments, memoryBytes, isFreeing } = this;
    return {
      liveBytes: segments.liveBytes,
      fileBytes: segments.size,
      memoryBytes,
      pins: segments.pins.size,
      isFreeing,
    };
  }

  get stepKeys(): number {
    return this.segments.tuning.stepKeys;
  }

  newPace(): Pace {
    return new Pace(this.stepKeys, this.segments.tuning.nowMs);
  }

  get(key: ByteString): LiveVersion | null {
    return this.at(key, this.#revision);
  }

  at(key: ByteString, revision: Revision): LiveVersion | null {
    const id = this.idAt(key, revision);
    return id === null ? null : this.live(id, key);
  }

  idAt(key: ByteString, revision: Revision): VersionId | null {
    const id = this.visible(this.index.latest(key), revision);
    return id === NO_VERSION ? null : id;
  }

  /** Returns the live version that a key had at a readable revision, given its latest one; else NO_VERSION. */
  visible(latest: VersionId, revision: Revision): VersionId {
    const id = this.idUpTo(latest, revision) ?? NO_VERSION;
    return this.versions.isLive(id) ? id : NO_VERSION;
  }

  idUpTo(latest: VersionId, revision: Revision): VersionId | null {
    const isNewer = latest !== NO_VERSION && this.versions.wide(latest, MOD) > revision;
    const id = isNewer ? this.#landmarks.find(latest, revision) : latest;
    return id === NO_VERSION ? null : id;
  }

  version(id: VersionId): KeyVersion {
    return new StoredVersion(this, id);
  }

  newView(): VersionView {
    return new VersionView(this);
  }

  live(id: VersionId, key?: ByteString): LiveVersion {
    return new StoredVersion(this, id, key) as LiveVersion;
  }

  fileOrderOf(id: VersionId): number {
    return this.versions.get(id, SEGMENT) * 2 ** 16 + (this.versions.get(id, OFFSET) >>> 16);
  }

  readValue(id: VersionId, target: Buffer): void {
    this.segments.readOneOfMany(id, target, 0);
  }

  checkKnown(id: VersionId): void {
    if (this.segments.damaged.missing.size > 0) this.segments.checkKnown(id);
  }

  /** Returns a value for another member, also one that is compacted but not freed; null if the store lacks it. */
  copyOf({ key, modRevision, valueLength, valueChecksum }: ValueName): Buffer | DamagedValue | null {
    const stamps = key === "" ? this.stamps.recordOf(modRevision) : null;
    const version =
      stamps?.valueChecksum === valueChecksum ? stamps : this.#versionWith(key, modRevision, valueChecksum);
    if (version?.modRevision !== modRevision) return null;
    if (version.valueLength !== valueLength) return null;
    const bytes = Buffer.allocUnsafe(valueLength);
    try {
      version.readValue(bytes, 0);
      return bytes;
    } catch (error) {
      if (error instanceof DamagedValue) return error;
      throw error;
    }
  }

  /** Unlike `at`, also finds a version that another one of the same revision has replaced. */
  #versionWith(key: ByteString, modRevision: Revision, checksum: number): KeyVersion | null {
    const { versions } = this;
    let id = this.index.latest(key);
    for (; id !== NO_VERSION && versions.wide(id, MOD) >= modRevision; id = versions.get(id, FORMER))
      if (versions.wide(id, MOD) === modRevision && versions.checksum(id) === checksum)
        return this.version(id);
    return null;
  }

  keyOf(id: VersionId): ByteString {
    return this.keys.text(this.versions.get(id, KEY));
  }

  formerIdOf(id: VersionId): VersionId | null {
    const former = this.versions.get(id, FORMER);
    return former === NO_VERSION ? null : former;
  }

  latestOf(range: KeyRange, maxKeys: number): VersionId[] | null {
    const ids: VersionId[] = [];
    this.index.visit(range, Infinity, false, (latest) => ids.push(latest) <= maxKeys);
    return ids.length > maxKeys ? null : ids;
  }

  visitLatest(range: KeyRange, visit: (latest: VersionId) => boolean): void {
    this.index.visit(range, Infinity, false, visit);
  }

  numberOf(id: VersionId, field: VersionNumber): number {
    const { keys, versions } = this;
    if (field === "valueLength") return versions.get(id, LENGTH);
    if (field === "keyLength") return keys.lengthOf(versions.get(id, KEY));
    return versions.wide(id, field === "modRevision" ? MOD : field === "createRevision" ? CREATE : VERSION);
  }

  visitAt(
    range: KeyRange,
    revision: Revision,
    isBackwards: boolean,
    pace: Pace,
    found: (id: VersionId) => boolean,
  ): Steps<void> {
    return visitAt(this, range, revision, isBackwards, pace, found);
  }

  countAt(range: KeyRange, revision: Revision, pace: Pace): Steps<number> {
    return countAt(this, range, revision, pace);
  }

  count(range: KeyRange): number {
    return this.index.count(range).live;
  }

  changesOf(range: KeyRange, since: Revision, pace: Pace): Iterable<ChangeNumber | null> {
    return changesOf(this, range, since, pace);
  }

  *versionsAt(range: KeyRange, revision: Revision): Generator<LiveVersion | null, void, undefined> {
    for (let rest: KeyRange | null = range; rest !== null;) {
      const found: (LiveVersion | null)[] = [];
      rest = this.index.visit(rest, 256, false, (latest) => {
        const id = this.visible(latest, revision);
        return found.push(id === NO_VERSION ? null : this.live(id)) > 0;
      });
      yield* found;
    }
  }

  /** Sets a key in the next revision. The transaction ends with `commit`. */
  put(key: ByteString, value: ByteString | ByteRange | LostValue, lease: LeaseId): void {
    const { versions } = this;
    const place = this.index.seek(key);
    const former = this.index.found(place);
    const modRevision = this.#revision + 1;
    const isNew = !versions.isLive(former);
    const createRevision = isNew ? modRevision : versions.wide(former, CREATE);
    const version = isNew ? 1 : versions.wide(former, VERSION) + 1;
    const id = this.#newVersion(former, key, { createRevision, modRevision, version, lease });
    this.segments.append(id, value, false);
    this.#link(place, id, key, true);
    this.#changes += 1;
    this.counts.puts += 1;
    this.counts.putBytes += key.length + value.length;
  }

  /** Sets a key at revision 1, without history: frozen content sees it, too. As `put` once there are later revisions. */
  putBase(key: ByteString, value: ByteString): void {
    if (this.reachedRevision > 1) return this.put(key, value, NO_LEASE);
    const id = this.restore(
      key,
      { createRevision: 1, modRevision: 1, version: 1, lease: NO_LEASE },
      value,
      false,
    );
    this.#freeFormer(id);
  }

  /** Deletes the keys of a range in the next revision, as `put`. Calls `deleted` with the version that each one had. */
  *deleteRange(range: KeyRange, pace: Pace, deleted: (former: VersionId) => void): Steps<void> {
    this.counts.deletes += 1;
    for (let rest: KeyRange | null = range, isFirst = true; rest !== null; isFirst = false) {
      const before = this.#changes;
      const places: Place[] = [];
      rest = this.index.visit(rest, pace.stepKeys, false, (_, place) => places.push(place) > 0);
      this.#remove(places, deleted);
      if (isFirst && rest !== null) yield* this.deletions.beginRange(rest, pace);
      if (pace.spend(rest === null ? this.#changes - before : pace.stepKeys)) yield;
    }
    this.deletions.endRange();
  }

  /** As `deleteRange`, if the range is one key or has none. That costs less than a generator does. Otherwise returns false. */
  deleteIfSimple(range: KeyRange, deleted: (former: VersionId) => void): boolean {
    const key = onlyKeyOf(range);
    if (key === null && this.count(range) > 0) return false;
    this.counts.deletes += 1;
    if (key !== null && this.index.latest(key) !== NO_VERSION) this.#remove([this.index.seek(key)], deleted);
    return true;
  }

  #remove(places: readonly Place[], deleted: (former: VersionId) => void): void {
    const count = this.deletions.remove(places, this.#revision + 1, deleted);
    this.#changes += count;
    this.#reachedSize -= count;
  }

  /** Ends a transaction. The revision stays if it has changed nothing. Without an author, it gets no stamp. */
  commit(author: ByteString | null = null): void {
    if (this.#changes > 0) this.stamps.add(this.#revision + 1, this.#changes, author);
    this.#revision = this.reachedRevision;
    this.#size = this.#reachedSize;
    this.#changes = 0;
  }

  /** Forgets what only reads before `revision` need. It must be after the compacted revision, and not in the future. */
  compact(revision: Revision): void {
    this.#compactedRevision = revision;
    this.#landmarks.clear();
  }

  pin(revision: Revision, giveWay: GiveWay | null = null): () => void {
    return this.segments.pins.add(revision, giveWay);
  }

  /**
   * Does a step of recording deletions, or else of freeing compacted versions, or else of collecting segments.
   * Returns which; null if there is nothing to do. Throws DamagedValue only if this store is not repaired from other members.
   */
  tidy(mayCollect: boolean): "recorded" | "freed" | "collected" | null {
    if (this.deletions.recordSome()) return "recorded";
    if (this.segments.damaged.missing.size > 0) this.stamps.freeLost();
    if (this.#free()) return "freed";
    return mayCollect && this.segments.collect(this.historyStart) ? "collected" : null;
  }

  /**
   * Adds a version to a store that is being built. Changes come in the order of their revisions, and after the version that their
   * key had before the history. A function in place of the value must `locate` a record that exists.
   */
  restore(
    key: ByteString,
    numbers: VersionNumbers,
    value: ByteString | ((id: VersionId) => void),
    isChange: boolean,
  ): VersionId {
    const place = this.index.seek(key);
    const id = this.#newVersion(this.index.found(place), key, numbers);
    if (typeof value === "string") this.segments.append(id, value, !isChange);
    else value(id);
    this.#link(place, id, key, isChange);
    this.stamps.count(numbers.modRevision, 1);
    return id;
  }

  /** As `restore`, for a caller that knows the former version, and fills the index itself. */
  restoreUnindexed(
    former: VersionId,
    key: KeyRef,
    numbers: VersionNumbers,
    locate: (id: VersionId) => void,
    isChange: boolean,
  ): VersionId {
    const id = this.#newVersion(former, key, numbers);
    locate(id);
    this.#account(id, null, isChange);
    this.stamps.count(numbers.modRevision, 1);
    return id;
  }

  /** Completes a store that is being built. */
  restoreRevisions(revision: Revision, compactedRevision: Revision): void {
    this.#revision = revision;
    this.#compactedRevision = compactedRevision;
    this.#size = this.#reachedSize;
  }

  #newVersion(former: VersionId, key: ByteString | KeyRef, numbers: VersionNumbers): VersionId {
    const { versions } = this;
    const id = versions.allocate();
    versions.setWide(id, MOD, numbers.modRevision);
    versions.setWide(id, CREATE, numbers.createRevision);
    versions.setWide(id, VERSION, numbers.version);
    versions.setLease(id, numbers.lease);
    if (typeof key === "number") versions.set(id, KEY, key);
    else versions.set(id, KEY, former === NO_VERSION ? this.keys.add(key) : versions.get(former, KEY));
    versions.set(id, FORMER, former);
    versions.set(id, ORDINAL, this.history.end);
    return id;
  }

  /** Makes a version the latest one of its key. */
  #link(place: Place, id: VersionId, key: ByteString, isChange: boolean): void {
    if (this.versions.get(id, FORMER) === NO_VERSION) this.index.insert(place, id);
    else this.index.replace(place, id);
    this.#account(id, key, isChange);
  }

  #account(id: VersionId, key: ByteString | null, isChange: boolean): void {
    const { versions, history, segments } = this;
    const former = versions.get(id, FORMER);
    const isLive = versions.isLive(id);
    const wasLive = versions.isLive(former);
    if (isChange) history.add(id);
    history.byteLength += (isLive ? 0 : segments.bytesOf(id)) + (wasLive ? segments.bytesOf(former) : 0);
    this.#reachedSize += Number(isLive) - Number(wasLive);
    const from = wasLive ? versions.lease(former) : NO_LEASE;
    const to = versions.lease(id);
    if (from !== to) this.leases.move(key ?? this.keyOf(id), from, to);
    this.onResize?.(
      key ?? this.keyOf(id),
      (isLive ? this.#sizeOf(id) : 0) - (wasLive ? this.#sizeOf(former) : 0),
    );
  }

  #sizeOf(id: VersionId): number {
    return this.numberOf(id, "keyLength") + this.numberOf(id, "valueLength");
  }

  #hasUnfreed(end: Revision): boolean {
    const { history } = this;
    const next = Math.max(this.#released, history.start);
    return this.historyStart < end || (next < history.end && history.revisionOf(next) <= end);
  }

  /** Frees the changes before the oldest revision that is needed, and what the changes of that revision have replaced. */
  #free(): boolean {
    const { history, versions } = this;
    if (!this.isFreeing) return false;
    const end = Math.min(this.#compactedRevision, this.segments.pins.revision);
    if (!this.#hasUnfreed(end)) return false;
    let left = this.stepKeys;
    for (; left > 0 && this.historyStart < end; left--) {
      const id = history.idOf(history.start);
      history.dropOldest();
      this.counts.compactedChanges += 1;
      this.#freeFormer(id);
      if (!versions.isLive(id)) this.#freeDeletion(id);
    }
    this.#released = Math.max(this.#released, history.start);
    for (; left > 0 && this.#released < history.end && history.revisionOf(this.#released) <= end; left--) {
      const id = history.idOf(this.#released++);
      const former = versions.get(id, FORMER);
      // A version of the same revision is still in the history.
      if (former !== NO_VERSION && versions.wide(former, MOD) < end) this.#freeFormer(id);
    }
    return true;
  }

  #freeFormer(id: VersionId): void {
    const former = this.versions.get(id, FORMER);
    if (former === NO_VERSION) return;
    this.versions.set(id, FORMER, NO_VERSION);
    this.#freeVersion(former);
  }

  /** A deletion that a later version has replaced is freed with the change that has made that one. */
  #freeDeletion(id: VersionId): void {
    const key = this.versions.get(id, KEY);
    const place = this.index.seek(this.keys.text(key));
    if (this.index.found(place) !== id) return;
    this.index.remove(place);
    this.#freeVersion(id);
    this.keys.free(key);
  }

  #freeVersion(id: VersionId): void {
    this.history.byteLength -= this.segments.bytesOf(id);
    this.stamps.count(this.versions.wide(id, MOD), -1);
    this.segments.kill(id);
    this.versions.free(id);
  }
}
