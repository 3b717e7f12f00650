/** Manages a store's segments: appends records, and garbage-collects segments by moving live records out. */
import { crc32 } from "node:zlib";
import { requireDefined } from "../../../base/assert.ts";
import { writeByteString, type ByteRange, type ByteString } from "../../../base/byte-string.ts";
import { WorkBudget } from "../steps.ts";
import type { Revision } from "../key-version.ts";
import { type DamagedValueError, DamagedValues } from "../damaged-values.ts";
import type { KeyTable } from "./key-table.ts";
import { Pins } from "./pins.ts";
import { DEFAULT_STORE_TUNING, type StoreTuning } from "./tuning.ts";
import {
  RECORD_HEADER_BYTES,
  KeyValueSegment,
  writeRecordHeader,
  type SegmentDamage,
} from "./value-segment.ts";
import {
  VALUE_CHECKSUM_COLUMN,
  CREATE_REVISION_COLUMN,
  KEY_REF_COLUMN,
  VALUE_LENGTH_COLUMN,
  MOD_REVISION_COLUMN,
  NO_VERSION,
  VALUE_OFFSET_COLUMN,
  RECORD_NUMBER_IN_SEGMENT_COLUMN,
  SEGMENT_HANDLE_COLUMN,
  VERSION_COUNTER_COLUMN,
  type VersionId,
  type VersionTable,
} from "./version-table.ts";
import { chooseSegmentForGc, type GcVictim } from "./victim-choice.ts";
import { ColdValueError, NonBlockingReads, VALUES_TO_FETCH_AHEAD } from "../cold-values.ts";
import { SegmentValueReader } from "./reading/segment-value-reader.ts";

/**
 * A segment's size is limited for two reasons. Offsets have 32 bits. And if a follower's copy of a segment differs at
 * all, a snapshot transfer sends the whole segment.
 */
const MAX_SEGMENT_BYTES = 128 * 1024 * 1024;

/**
 * A value that would fill at least this fraction of a write buffer (`chunkBytes`) is not copied into the buffer. It is
 * written to the segment straight from its log entry.
 */
const MIN_ZERO_COPY_SIZE_IN_CHUNKS = 1 / 8;

/**
 * Bytes that stand in for a damaged value when no member has an intact copy. They fail the original value's checksum,
 * so they are never served.
 */
export interface FillerForLostValue extends ByteRange {
  readonly lost: DamagedValueError;
}

export class SegmentSet {
  readonly pins = new Pins();
  readonly damagedValues = new DamagedValues();
  /** Called when garbage collection has rewritten a damaged segment. */
  onRepaired: ((damage: SegmentDamage, values: number) => void) | null = null;
  /** The value at which the last step of garbage collection has stopped. Unless it is fetched, the next step blocks. */
  coldValueOfGc: ColdValueError | null = null;
  tuning: StoreTuning = DEFAULT_STORE_TUNING;
  readonly #keys: KeyTable;
  readonly #versions: VersionTable;
  readonly #reader: SegmentValueReader;
  /** All segments by handle. They are in revision order, except for those marked `predatesRetainedHistory`. */
  #segments = new Map<number, KeyValueSegment>();
  #nextSegmentHandle = 0;
  /**
   * The handles of the two segments being appended to. The first receives new writes. The second receives old live
   * versions, for example from garbage collection. A version is old and live if its revision was compacted, but it is
   * still needed because the key had not changed again by the compacted revision.
   */
  #segmentHandleForNewWrites = -1;
  #segmentHandleForOldLiveVersions = -1;
  #gcVictim: GcVictim | null = null;
  readonly #gcReads = new NonBlockingReads();
  readonly #tryReadValue = (id: VersionId, target: Buffer): DamagedValueError | null =>
    this.#reader.tryReadValue(id, target);
  /** Segments that were garbage-collected, or whose store was replaced. They stay here until storage closes their files. */
  #segmentsAwaitingClose: KeyValueSegment[] = [];
  #totalBytes = 0;
  #liveBytes = 0;
  #garbageCollectedBytes = 0;
  #hasUnwrittenBytes = false;
  #isStoreReplaced = false;
  /** The oldest revision in the history when GC last found no work. Reset when a record is freed or a segment is sealed. */
  #oldestRevisionWhenGcHadNoWork: Revision | null = null;

  constructor(keys: KeyTable, versions: VersionTable) {
    this.#keys = keys;
    this.#versions = versions;
    this.#reader = new SegmentValueReader({
      keys,
      versions,
      damagedValues: this.damagedValues,
      segmentOf: (id) => this.#segmentOf(id),
      tuning: () => this.tuning,
    });
  }

  get totalBytes(): number {
    return this.#totalBytes;
  }

  get liveBytes(): number {
    return this.#liveBytes;
  }

  /** The total size of the segments that garbage collection has removed. Their files are deleted after the next checkpoint. */
  get garbageCollectedBytes(): number {
    return this.#garbageCollectedBytes;
  }

  /** Returns all segments: first those for key versions that have survived a compaction, then the others in revision order. */
  all(): readonly KeyValueSegment[] {
    return [...this.#segments.values()].toSorted(
      (a, b) => Number(b.predatesRetainedHistory) - Number(a.predatesRetainedHistory),
    );
  }

  /** Whether there are buffered chunks to write to disk, or unused segment files to close. */
  get hasPendingIo(): boolean {
    return (
      this.#hasUnwrittenBytes || this.#segmentsAwaitingClose.some((segment) => this.#canBeClosed(segment))
    );
  }

  /** Returns the segments with full write buffers. The caller must write them to disk, or call `markFlushStillNeeded`. */
  takeSegmentsToFlush(): readonly KeyValueSegment[] {
    this.#hasUnwrittenBytes = false;
    if (this.#isStoreReplaced) return [];
    return [...this.#segments.values()].filter(
      ({ keys, values }) => keys.hasFullChunk || values.hasFullChunk,
    );
  }

  markFlushStillNeeded(): void {
    this.#hasUnwrittenBytes = true;
  }

  /** Removes and returns the discarded segments that no longer have readers, so their files can be closed. */
  takeClosableSegments(): readonly KeyValueSegment[] {
    const unused = this.#segmentsAwaitingClose.filter((segment) => this.#canBeClosed(segment));
    this.#segmentsAwaitingClose = this.#segmentsAwaitingClose.filter(
      (segment) => !this.#canBeClosed(segment),
    );
    return unused;
  }

  /** Reads a value without the read-ahead cache. Throws DamagedValueError. */
  readValue(id: VersionId, target: Buffer, at: number): void {
    this.#reader.readValue(id, target, at);
  }

  fetchValueAhead(id: VersionId): void {
    const versions = this.#versions;
    const file = this.#segments.get(versions.get(id, SEGMENT_HANDLE_COLUMN))?.values.file;
    file?.fetchAhead?.(versions.get(id, VALUE_OFFSET_COLUMN), versions.get(id, VALUE_LENGTH_COLUMN));
  }

  /** Verifies every live value by reading it, without yielding. Throws DamagedValueError. */
  verifyAllValues(): void {
    for (const segment of this.#segments.values()) {
      for (let record = 0; record < segment.recordCount; record++) {
        const id = segment.versionIdAt(record);
        if (id !== NO_VERSION)
          this.readThroughCache(id, Buffer.allocUnsafe(this.#versions.get(id, VALUE_LENGTH_COLUMN)), 0);
      }
    }
  }

  throwIfDamaged(id: VersionId): void {
    this.#reader.throwIfDamaged(id);
  }

  /** Accepts another member's copy of a damaged value if it is intact, and schedules the segment for rewriting. */
  repairValue(damaged: DamagedValueError, bytes: Uint8Array): void {
    if (this.damagedValues.acceptIntactCopy(damaged, bytes))
      this.#segmentOf(damaged.versionId).markDamaged(damaged.problem);
  }

  get hasDamagedSegment(): boolean {
    return this.#segments.values().some(({ damage }) => damage !== null);
  }

  /** Reads a value through the read-ahead cache, for callers that read many. Throws DamagedValueError. */
  readThroughCache(id: VersionId, target: Buffer, at: number): void {
    this.#reader.readThroughCache(id, target, at);
  }

  /** Appends a version that is already in the version table. Do not modify `value` later: large ones are not copied. */
  append(id: VersionId, value: ByteString | ByteRange | FillerForLostValue, isBase: boolean): void {
    const handle = this.#ensureActiveSegment(isBase);
    const segment = this.#segmentAt(handle);
    const { values } = segment;
    const offset = values.size;
    let checksum = 0;
    if (typeof value !== "string" && value.length >= MIN_ZERO_COPY_SIZE_IN_CHUNKS * this.tuning.chunkBytes) {
      const bytes = value.bytes.subarray(value.start, value.start + value.length);
      checksum = crc32(bytes);
      values.appendZeroCopy(bytes, checksum);
    } else if (value.length > 0) {
      const at = values.allocateBytesInLastChunk(value.length, this.tuning.chunkBytes);
      const { lastChunkBuffer } = values;
      if (typeof value === "string") writeByteString(value, lastChunkBuffer, at);
      else value.bytes.copy(lastChunkBuffer, at, value.start, value.start + value.length);
      checksum = crc32(lastChunkBuffer.subarray(at, at + value.length));
    }
    const lost = typeof value !== "string" && "lost" in value ? value.lost : null;
    this.#versions.set(id, VALUE_LENGTH_COLUMN, value.length);
    this.#versions.set(
      id,
      VALUE_CHECKSUM_COLUMN,
      (lost === null ? checksum : lost.identity.valueChecksum) | 0,
    );
    if (lost !== null) this.damagedValues.recordDamage(id, this.#reader.valueIdentity(id), lost);
    this.#appendRecord(segment, handle, id, offset);
  }

  /**
   * Adds an empty segment after all existing ones, and returns its handle. It keeps a place in the revision order for
   * records that will be written later.
   */
  addEmptySegmentToFillLater(): number {
    this.seal(this.#segmentHandleForNewWrites);
    return this.registerSegment(new KeyValueSegment(false));
  }

  /**
   * Calls `write` to append tombstones to a segment, and returns that segment's handle. `reserved` is a handle from
   * `addEmptySegmentToFillLater`, or null to use the active segment.
   */
  appendTombstones(
    reserved: number | null,
    write: (segment: KeyValueSegment, handle: number) => void,
  ): number {
    let handle = reserved ?? this.#ensureActiveSegment(false);
    if (reserved !== null && this.#sealIfFull(reserved)) handle = this.#insertNewSegmentBeside(reserved, 1);
    const segment = this.#segmentAt(handle);
    const { byteLength } = segment;
    write(segment, handle);
    this.#totalBytes += segment.byteLength - byteLength;
    this.#hasUnwrittenBytes ||= segment.keys.hasFullChunk;
    return handle;
  }

  seal(handle: number): void {
    this.#segments.get(handle)?.seal();
    this.#hasUnwrittenBytes = true;
    this.#oldestRevisionWhenGcHadNoWork = null;
  }

  /** Adds a segment whose files exist. Returns its handle. */
  registerSegment(segment: KeyValueSegment): number {
    segment.damageTracker = this.damagedValues;
    this.#totalBytes += segment.byteLength;
    this.#segments.set(this.#nextSegmentHandle, segment);
    return this.#nextSegmentHandle++;
  }

  /** Registers a version as the next record of a segment, and saves that location in the version table. */
  assignVersionToSegment(id: VersionId, segment: KeyValueSegment, handle: number, offset: number): void {
    const bytes = this.recordSizeInBytes(id);
    this.#versions.set(id, SEGMENT_HANDLE_COLUMN, handle);
    this.#versions.set(id, VALUE_OFFSET_COLUMN, offset);
    this.#versions.set(id, RECORD_NUMBER_IN_SEGMENT_COLUMN, segment.addRecord(id, bytes));
    this.#liveBytes += bytes;
  }

  markDead(id: VersionId): void {
    if (this.damagedValues.unrepaired.size + this.damagedValues.repairedValuesAwaitingWrite.size > 0)
      this.damagedValues.forget(id);
    this.#markRecordDead(id);
  }

  #markRecordDead(id: VersionId): void {
    const bytes = this.recordSizeInBytes(id);
    this.#segmentOf(id).markDead(this.#versions.get(id, RECORD_NUMBER_IN_SEGMENT_COLUMN), bytes);
    this.#liveBytes -= bytes;
    this.#oldestRevisionWhenGcHadNoWork = null;
  }

  recordSizeInBytes(id: VersionId): number {
    return (
      RECORD_HEADER_BYTES +
      this.#keys.lengthOf(this.#versions.get(id, KEY_REF_COLUMN)) +
      this.#versions.get(id, VALUE_LENGTH_COLUMN)
    );
  }

  /**
   * Runs one step of garbage collection, which moves about `chunkBytes` of live records out of a segment. Records from
   * revision `historyStart` on form the history, so the move preserves their order. Returns false if there is nothing
   * to collect, or if a damaged value blocks the step.
   */
  collectGarbage(historyStart: Revision): boolean {
    this.coldValueOfGc = null;
    const victim = (this.#gcVictim ??= this.#chooseSegmentForGc(historyStart));
    if (victim === null) return false;
    const segment = this.#segmentAt(victim.segmentHandle);
    const { chunkBytes, stepKeys, nowMs } = this.tuning;
    const pace = new WorkBudget(stepKeys, nowMs);
    const endBytes = segment.liveBytes - chunkBytes;
    const endRecord = victim.nextRecordToMove + 8 * stepKeys;
    while (segment.liveBytes > Math.max(0, endBytes) && victim.nextRecordToMove < endRecord) {
      const id = segment.versionIdAt(victim.nextRecordToMove++);
      if (id === NO_VERSION) continue;
      const isChange = this.#versions.getFloat64(id, MOD_REVISION_COLUMN) >= historyStart;
      const value = this.#readValueForGc(id, victim);
      if (value instanceof ColdValueError) {
        const next = victim.nextRecordToMove--;
        this.coldValueOfGc = value.withFetchAhead(() => this.#fetchRecordsAhead(segment, next));
        return true;
      }
      if (value === null) {
        this.#reader.scanForDamage(segment, --victim.nextRecordToMove);
        // A file may stay unreadable indefinitely. Give up on this segment, so that the next call can choose another.
        if (this.damagedValues.unrepaired.get(id)?.intactCopySearchState === "unreadable")
          this.#finishGcOfSegment(victim);
        return false;
      }
      this.#moveVersion(id, value, isChange ? victim : null);
      if (pace.shouldYield()) break;
    }
    if (segment.liveBytes > 0) return true;
    this.#finishGcOfSegment(victim);
    this.#segments.delete(victim.segmentHandle);
    this.#segmentsAwaitingClose.push(segment);
    this.#totalBytes -= segment.byteLength;
    this.#garbageCollectedBytes += segment.byteLength;
    // If only dead records were damaged, no value needed repair. Rewriting the segment still counts as one repair.
    if (segment.damage !== null && (victim.repairedValueCount > 0 || !segment.hasLostValues))
      this.onRepaired?.(segment.damage, Math.max(1, victim.repairedValueCount));
    return true;
  }

  #fetchRecordsAhead(segment: KeyValueSegment, from: number): void {
    for (let record = from; record < from + VALUES_TO_FETCH_AHEAD; record++)
      if (segment.versionIdAt(record) !== NO_VERSION) this.fetchValueAhead(segment.versionIdAt(record));
  }

  #finishGcOfSegment({ replacementSegmentHandle }: GcVictim): void {
    this.#segments.get(replacementSegmentHandle)?.seal();
    this.#hasUnwrittenBytes ||= replacementSegmentHandle !== -1;
    this.#gcVictim = null;
  }

  /** Called when the store that owns these segments is replaced. The files stay open until all pins are released. */
  markAllForClosing(): void {
    this.#segmentsAwaitingClose = this.#segmentsAwaitingClose.concat([...this.#segments.values()]);
    this.pins.markStoreReplaced();
    this.#isStoreReplaced = true;
    this.#hasUnwrittenBytes = false;
  }

  get hasSegmentsAwaitingClose(): boolean {
    return this.#segmentsAwaitingClose.length > 0;
  }

  /**
   * Returns whether a segment in `#segmentsAwaitingClose` has no readers left. After another store has replaced this
   * one, a reader with a pin may still read any of the old segments, so all pins must be released first.
   */
  #canBeClosed(segment: KeyValueSegment): boolean {
    return !segment.isKeptOpen && (!this.#isStoreReplaced || this.pins.size === 0);
  }

  #segmentOf(id: VersionId): KeyValueSegment {
    return this.#segmentAt(this.#versions.get(id, SEGMENT_HANDLE_COLUMN));
  }

  #segmentAt(handle: number): KeyValueSegment {
    return requireDefined(this.#segments.get(handle), "a handle in use has a segment");
  }

  #chooseSegmentForGc(historyStart: Revision): GcVictim | null {
    if (this.damagedValues.hasSegmentDamageSinceGcCheck) this.#oldestRevisionWhenGcHadNoWork = null;
    this.damagedValues.hasSegmentDamageSinceGcCheck = false;
    if (this.#oldestRevisionWhenGcHadNoWork === historyStart) return null;
    const readable = new Map(this.#segments);
    for (const { versionId, intactCopySearchState } of this.damagedValues.unrepaired.values())
      if (intactCopySearchState === "unreadable")
        readable.delete(this.#versions.get(versionId, SEGMENT_HANDLE_COLUMN));
    const victim = chooseSegmentForGc(readable, this.#liveBytes, historyStart, this.tuning);
    if (victim === undefined) {
      this.#oldestRevisionWhenGcHadNoWork = historyStart;
      return null;
    }
    victim[1].seal();
    return {
      segmentHandle: victim[0],
      nextRecordToMove: 0,
      replacementSegmentHandle: -1,
      repairedValueCount: 0,
    };
  }

  /**
   * Reads a value that garbage collection will move. Returns null if the value is damaged and may still be repaired. If
   * no member has an intact copy, returns the damaged bytes, because waiting for a repair would block checkpoints.
   */
  #readValueForGc(id: VersionId, victim: GcVictim): Buffer | ColdValueError | null {
    const value = Buffer.allocUnsafe(this.#versions.get(id, VALUE_LENGTH_COLUMN));
    let damaged: DamagedValueError | null;
    try {
      damaged = this.#gcReads.run(this.#tryReadValue, id, value);
    } catch (error) {
      if (error instanceof ColdValueError) return error;
      throw error;
    }
    if (damaged === null) {
      if (this.damagedValues.repairedValuesAwaitingWrite.delete(id)) victim.repairedValueCount += 1;
      return value;
    }
    if (damaged.intactCopySearchState === "abandoned") throw damaged;
    if (damaged.intactCopySearchState !== "lost") return null;
    this.#segmentOf(id).hasLostValues = true;
    return this.readUnverifiedValue(id);
  }

  /** Returns a value's raw bytes without verifying them, zero-filled past the end of the file. Returns null on an I/O error. */
  readUnverifiedValue(id: VersionId): Buffer | null {
    return this.#reader.readUnverifiedValue(id);
  }

  /** Moves a key version to the segment that replaces `victim`, or to `#segmentHandleForOldLiveVersions` if `victim` is null. */
  #moveVersion(id: VersionId, value: Buffer, victim: GcVictim | null): void {
    const handle = victim === null ? this.#ensureActiveSegment(true) : this.#ensureReplacementSegment(victim);
    const to = this.#segmentAt(handle);
    const { length } = value;
    const offset = to.values.size;
    if (length > 0) {
      const at = to.values.allocateBytesInLastChunk(length, this.tuning.chunkBytes);
      value.copy(to.values.lastChunkBuffer, at);
    }
    this.#markRecordDead(id);
    this.#appendRecord(to, handle, id, offset);
  }

  /**
   * Garbage collection moves the uncompacted history out of `victim` into a replacement segment. Returns the handle of
   * the replacement, which the first call creates. It is placed directly before `victim`, so that a checkpoint taken
   * during the collection still lists the changes in revision order.
   */
  #ensureReplacementSegment(victim: GcVictim): number {
    if (victim.replacementSegmentHandle === -1)
      victim.replacementSegmentHandle = this.#insertNewSegmentBeside(victim.segmentHandle, 0);
    return victim.replacementSegmentHandle;
  }

  /** Inserts a new segment before `neighbour` if `side` is 0, or after it if `side` is 1. Returns its handle. */
  #insertNewSegmentBeside(neighbour: number, side: 0 | 1): number {
    const segment = new KeyValueSegment(false);
    segment.damageTracker = this.damagedValues;
    const segments = [...this.#segments];
    const at = segments.findIndex(([handle]) => handle === neighbour) + side;
    this.#segments = new Map(segments.toSpliced(at, 0, [this.#nextSegmentHandle, segment]));
    return this.#nextSegmentHandle++;
  }

  #appendRecord(segment: KeyValueSegment, handle: number, id: VersionId, offset: number): void {
    const versions = this.#versions;
    const key = versions.get(id, KEY_REF_COLUMN);
    const keyLength = this.#keys.lengthOf(key);
    const modRevision = versions.getFloat64(id, MOD_REVISION_COLUMN);
    const valueLength = versions.get(id, VALUE_LENGTH_COLUMN);
    const { keys, values } = segment;
    const at = keys.allocateBytesInLastChunk(RECORD_HEADER_BYTES + keyLength, this.tuning.chunkBytes);
    const { lastChunkBuffer } = keys;
    writeRecordHeader(lastChunkBuffer, at, {
      modRevision,
      createRevision: versions.getFloat64(id, CREATE_REVISION_COLUMN),
      version: versions.getFloat64(id, VERSION_COUNTER_COLUMN),
      lease: versions.lease(id),
      valueLength,
      valueChecksum: versions.get(id, VALUE_CHECKSUM_COLUMN),
      keyLength,
    });
    this.#keys.copyKeyInto(key, lastChunkBuffer, at + RECORD_HEADER_BYTES);
    this.assignVersionToSegment(id, segment, handle, offset);
    if (!segment.predatesRetainedHistory) segment.lastRevision = Math.max(segment.lastRevision, modRevision);
    this.#totalBytes += RECORD_HEADER_BYTES + keyLength + valueLength;
    this.#hasUnwrittenBytes ||= keys.hasFullChunk || values.hasFullChunk;
  }

  #ensureActiveSegment(isBase: boolean): number {
    const head = isBase ? this.#segmentHandleForOldLiveVersions : this.#segmentHandleForNewWrites;
    if (!this.#sealIfFull(head)) return head;
    const next = this.registerSegment(new KeyValueSegment(isBase));
    if (isBase) this.#segmentHandleForOldLiveVersions = next;
    else this.#segmentHandleForNewWrites = next;
    return next;
  }

  /** Seals a segment if it is full. Returns true if the segment is sealed or no longer exists. */
  #sealIfFull(handle: number): boolean {
    const segment = this.#segments.get(handle);
    if (segment === undefined || segment.isSealed) return true;
    const maxBytes = Math.min(MAX_SEGMENT_BYTES, Math.max(this.tuning.segmentBytes, this.#totalBytes / 64));
    if (segment.byteLength >= maxBytes) this.seal(handle);
    return segment.isSealed;
  }
}
