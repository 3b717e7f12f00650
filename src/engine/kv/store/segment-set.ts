/** Manages a store's segments: appends records, and garbage-collects segments by moving live records out. */
import { crc32 } from "node:zlib";
import { defined } from "../../../base/assert.ts";
import { writeByteString, type ByteRange, type ByteString } from "../../../base/byte-string.ts";
import { isCorruptionError } from "../../../base/errors.ts";
import { WorkBudget } from "../steps.ts";
import type { Revision } from "../key-version.ts";
import { DamagedValue, DamagedValues, type ValueIdentity, UnreadableError } from "../damaged-values.ts";
import type { KeyTable } from "./key-table.ts";
import { Pins } from "./pins.ts";
import { ReadAhead } from "./read-ahead.ts";
import { DEFAULT_TUNING, type StoreTuning } from "./tuning.ts";
import { RECORD_HEAD_BYTES, ValueSegment, writeRecordHead, type SegmentDamage } from "./value-segment.ts";
import {
  CHECKSUM,
  CREATE_REVISION,
  KEY,
  LENGTH,
  MOD_REVISION,
  NO_VERSION,
  OFFSET,
  RECORD_NUMBER,
  SEGMENT,
  KEY_VERSION,
  type VersionId,
  type VersionTable,
} from "./version-table.ts";
import { chooseVictim, type GcVictim } from "./victim-choice.ts";

/** Segments are capped because offsets have 32 bits, and a changed segment is sent to a follower in full. */
const MAX_SEGMENT_BYTES = 128 * 1024 * 1024;

/** Values of at least this fraction of `chunkBytes` are written straight from their log entry, without a copy. */
const ZERO_COPY_FRACTION = 1 / 8;

/** When garbage collection hits a damaged value, it scans this far ahead for more, so that they are repaired together. */
const MAX_SCAN_RECORDS = 512;
const MAX_SCAN_BYTES = 2 * 1024 * 1024;

/** Filler for a value that no member has. The original checksum is stored with it, so the filler is never served. */
export interface LostValue extends ByteRange {
  readonly lost: DamagedValue;
}

export class SegmentSet {
  readonly pins = new Pins();
  readonly damaged = new DamagedValues();
  /** Called when garbage collection has rewritten a damaged segment. */
  onRepaired: ((damage: SegmentDamage, values: number) => void) | null = null;
  tuning: StoreTuning = DEFAULT_TUNING;
  readonly #keys: KeyTable;
  readonly #versions: VersionTable;
  readonly #readAhead = new ReadAhead();
  /** All segments by handle. Those that hold the change history are in revision order. */
  #segments = new Map<number, ValueSegment>();
  #nextHandle = 0;
  /** The segments being appended to: one for new changes, and one for versions older than the history. */
  #activeChangeHandle = -1;
  #activeBaseHandle = -1;
  #gcVictim: GcVictim | null = null;
  /** Segments that were garbage-collected, or whose store was replaced. They stay here until storage closes their files. */
  #retired: ValueSegment[] = [];
  /** The version at which `#scanDamage` last started. Prevents scanning the same records again. */
  #damageScanStart: VersionId = NO_VERSION;
  #size = 0;
  #liveBytes = 0;
  #collectedBytes = 0;
  #hasUnwritten = false;
  #isReplaced = false;
  /** The `historyStart` at which GC last found no work. Reset when a record is freed or a segment is sealed. */
  #nothingToCollectAt: Revision | null = null;

  constructor(keys: KeyTable, versions: VersionTable) {
    this.#keys = keys;
    this.#versions = versions;
  }

  get size(): number {
    return this.#size;
  }

  get liveBytes(): number {
    return this.#liveBytes;
  }

  /** The size of all segments that were collected so far. Their files are deleted after the next checkpoint. */
  get collectedBytes(): number {
    return this.#collectedBytes;
  }

  /** Returns all segments: first those that predate the history, then the others in revision order. */
  all(): readonly ValueSegment[] {
    return [...this.#segments.values()].toSorted((a, b) => Number(b.isBase) - Number(a.isBase));
  }

  /** Whether there are buffered chunks to write to disk, or unused segment files to close. */
  get hasPendingIo(): boolean {
    return this.#hasUnwritten || this.#retired.some((segment) => this.#isUnused(segment));
  }

  /** Returns the segments with full write buffers. The caller must write them to disk, or call `writeFailed`. */
  takeUnwritten(): readonly ValueSegment[] {
    this.#hasUnwritten = false;
    if (this.#isReplaced) return [];
    return [...this.#segments.values()].filter(
      ({ keys, values }) => keys.hasFullChunk || values.hasFullChunk,
    );
  }

  writeFailed(): void {
    this.#hasUnwritten = true;
  }

  /** Removes and returns the discarded segments that no longer have readers, so their files can be closed. */
  takeUnused(): readonly ValueSegment[] {
    const unused = this.#retired.filter((segment) => this.#isUnused(segment));
    this.#retired = this.#retired.filter((segment) => !this.#isUnused(segment));
    return unused;
  }

  /** Reads a value without the read-ahead cache. Throws DamagedValue. */
  readValue(id: VersionId, target: Buffer, at: number): void {
    const versions = this.#versions;
    const segment = this.#segmentOf(id);
    const { unrepaired, copies } = this.damaged;
    if (unrepaired.size + copies.size > 0) {
      this.throwIfDamaged(id);
      if (copies.get(id)?.copy(target, at) !== undefined) return;
    }
    try {
      segment.readValue(
        target,
        at,
        versions.get(id, LENGTH),
        versions.get(id, OFFSET),
        versions.get(id, CHECKSUM),
      );
    } catch (error) {
      if (!isCorruptionError(error)) throw error;
      segment.markDamaged(error.message);
      throw this.damaged.recordDamage(id, this.#valueIdentity(id), error.message);
    }
  }

  /** Verifies every live value by reading it, without yielding. Throws DamagedValue. */
  readAll(): void {
    for (const segment of this.#segments.values()) {
      for (let record = 0; record < segment.records; record++) {
        const id = segment.versionIdAt(record);
        if (id !== NO_VERSION) this.readCached(id, Buffer.allocUnsafe(this.#versions.get(id, LENGTH)), 0);
      }
    }
  }

  throwIfDamaged(id: VersionId): void {
    const known = this.damaged.unrepaired.get(id);
    if (known !== undefined) throw known;
  }

  /** Accepts another member's copy of a damaged value if it is intact, and schedules the segment for rewriting. */
  repairValue(damaged: DamagedValue, bytes: Uint8Array): void {
    if (this.damaged.acceptCopy(damaged, bytes)) this.#segmentOf(damaged.id).markDamaged(damaged.message);
  }

  get hasDamagedSegment(): boolean {
    return this.#segments.values().some(({ damage }) => damage !== null);
  }

  /** Reads a value through the read-ahead cache, for callers that read many. Throws DamagedValue. */
  readCached(id: VersionId, target: Buffer, at: number): void {
    const versions = this.#versions;
    const { values } = this.#segmentOf(id);
    const handle = versions.get(id, SEGMENT);
    const length = versions.get(id, LENGTH);
    const offset = versions.get(id, OFFSET);
    if (
      !this.#readAhead.read(
        handle,
        values,
        target,
        at,
        length,
        offset,
        versions.get(id, CHECKSUM),
        this.tuning.chunkBytes,
      )
    )
      this.readValue(id, target, at);
  }

  /** Appends a version that is already in the version table. `value` may be retained, so it must not change. */
  append(id: VersionId, value: ByteString | ByteRange | LostValue, isBase: boolean): void {
    const handle = this.#activeHandle(isBase);
    const segment = this.#segmentAt(handle);
    const { values } = segment;
    const offset = values.size;
    let checksum = 0;
    if (typeof value !== "string" && value.length >= ZERO_COPY_FRACTION * this.tuning.chunkBytes) {
      const bytes = value.bytes.subarray(value.start, value.start + value.length);
      checksum = crc32(bytes);
      values.appendZeroCopy(bytes, checksum);
    } else if (value.length > 0) {
      const at = values.reserve(value.length, this.tuning.chunkBytes);
      const { tail } = values;
      if (typeof value === "string") writeByteString(value, tail, at);
      else value.bytes.copy(tail, at, value.start, value.start + value.length);
      checksum = crc32(tail.subarray(at, at + value.length));
    }
    const lost = typeof value !== "string" && "lost" in value ? value.lost : null;
    this.#versions.set(id, LENGTH, value.length);
    this.#versions.set(id, CHECKSUM, (lost === null ? checksum : lost.value.valueChecksum) | 0);
    if (lost !== null) this.damaged.recordDamage(id, this.#valueIdentity(id), lost.message);
    this.#appendRecord(segment, handle, id, offset);
  }

  /** Reserves a segment at the current end of the history, for records that will be written later. Returns its handle. */
  reserveSegment(): number {
    this.seal(this.#activeChangeHandle);
    return this.adopt(new ValueSegment(false));
  }

  /** Lets `write` append deletions to the `reserved` segment (null: the active one). Returns the handle used. */
  appendRecords(reserved: number | null, write: (segment: ValueSegment, handle: number) => void): number {
    let handle = reserved ?? this.#activeHandle(false);
    if (reserved !== null && this.#sealIfFull(reserved)) handle = this.#insertBeside(reserved, 1);
    const segment = this.#segmentAt(handle);
    const { size } = segment;
    write(segment, handle);
    this.#size += segment.size - size;
    this.#hasUnwritten ||= segment.keys.hasFullChunk;
    return handle;
  }

  seal(handle: number): void {
    this.#segments.get(handle)?.seal();
    this.#hasUnwritten = true;
    this.#nothingToCollectAt = null;
  }

  /** Adds a segment whose files exist. Returns its handle. */
  adopt(segment: ValueSegment): number {
    segment.damageTracker = this.damaged;
    this.#size += segment.size;
    this.#segments.set(this.#nextHandle, segment);
    return this.#nextHandle++;
  }

  /** Registers a version as the next record of a segment, and saves that location in the version table. */
  setLocation(id: VersionId, segment: ValueSegment, handle: number, offset: number): void {
    const bytes = this.recordBytes(id);
    this.#versions.set(id, SEGMENT, handle);
    this.#versions.set(id, OFFSET, offset);
    this.#versions.set(id, RECORD_NUMBER, segment.add(id, bytes));
    this.#liveBytes += bytes;
  }

  markDead(id: VersionId): void {
    if (this.damaged.unrepaired.size + this.damaged.copies.size > 0) this.damaged.forget(id);
    this.#markRecordDead(id);
  }

  #markRecordDead(id: VersionId): void {
    const bytes = this.recordBytes(id);
    this.#segmentOf(id).markDead(this.#versions.get(id, RECORD_NUMBER), bytes);
    this.#liveBytes -= bytes;
    this.#nothingToCollectAt = null;
  }

  recordBytes(id: VersionId): number {
    return (
      RECORD_HEAD_BYTES + this.#keys.lengthOf(this.#versions.get(id, KEY)) + this.#versions.get(id, LENGTH)
    );
  }

  /**
   * Runs one step of garbage collection, which moves about a chunk of live records out of a segment. Changes from
   * `historyStart` on keep their order. Returns false if there is nothing to collect, or a damaged value blocks the
   * step.
   */
  collectGarbage(historyStart: Revision): boolean {
    const victim = (this.#gcVictim ??= this.#chooseVictim(historyStart));
    if (victim === null) return false;
    const segment = this.#segmentAt(victim.handle);
    const { chunkBytes, stepKeys, nowMs } = this.tuning;
    const pace = new WorkBudget(stepKeys, nowMs);
    const endBytes = segment.liveBytes - chunkBytes;
    const endRecord = victim.nextRecord + 8 * stepKeys;
    while (segment.liveBytes > Math.max(0, endBytes) && victim.nextRecord < endRecord) {
      const id = segment.versionIdAt(victim.nextRecord++);
      if (id === NO_VERSION) continue;
      const isChange = this.#versions.getFloat64(id, MOD_REVISION) >= historyStart;
      const value = this.#valueToMove(id, victim);
      if (value === null) {
        this.#scanDamage(segment, --victim.nextRecord);
        // A file may stay unreadable indefinitely, so move on to the other segments.
        if (this.damaged.unrepaired.get(id)?.searchState === "unreadable") this.#endCollection(victim);
        return false;
      }
      this.#move(id, value, isChange ? victim : null);
      if (pace.shouldYield()) break;
    }
    if (segment.liveBytes > 0) return true;
    this.#endCollection(victim);
    this.#segments.delete(victim.handle);
    this.#retired.push(segment);
    this.#size -= segment.size;
    this.#collectedBytes += segment.size;
    // Report at least one repair, even if the damage affected only dead records.
    if (segment.damage !== null && (victim.repairedValues > 0 || !segment.hasLostValues))
      this.onRepaired?.(segment.damage, Math.max(1, victim.repairedValues));
    return true;
  }

  #endCollection({ replacementHandle }: GcVictim): void {
    this.#segments.get(replacementHandle)?.seal();
    this.#hasUnwritten ||= replacementHandle !== -1;
    this.#gcVictim = null;
  }

  /** Retires all segments when another store replaces this one. Readers with pins can still finish. */
  retireAll(): void {
    this.#retired = this.#retired.concat([...this.#segments.values()]);
    this.pins.markStoreReplaced();
    this.#isReplaced = true;
    this.#hasUnwritten = false;
  }

  get hasRetired(): boolean {
    return this.#retired.length > 0;
  }

  /** Returns whether a retired segment can be closed. If the store was replaced, all pins must be released first. */
  #isUnused(segment: ValueSegment): boolean {
    return !segment.isKeptOpen && (!this.#isReplaced || this.pins.size === 0);
  }

  #segmentOf(id: VersionId): ValueSegment {
    return this.#segmentAt(this.#versions.get(id, SEGMENT));
  }

  #segmentAt(handle: number): ValueSegment {
    return defined(this.#segments.get(handle), "a handle in use has a segment");
  }

  #chooseVictim(historyStart: Revision): GcVictim | null {
    if (this.damaged.hasNewDamagedSegment) this.#nothingToCollectAt = null;
    this.damaged.hasNewDamagedSegment = false;
    if (this.#nothingToCollectAt === historyStart) return null;
    const readable = new Map(this.#segments);
    for (const { id, searchState } of this.damaged.unrepaired.values())
      if (searchState === "unreadable") readable.delete(this.#versions.get(id, SEGMENT));
    const victim = chooseVictim(readable, this.#liveBytes, historyStart, this.tuning);
    if (victim === undefined) {
      this.#nothingToCollectAt = historyStart;
      return null;
    }
    victim[1].seal();
    return { handle: victim[0], nextRecord: 0, replacementHandle: -1, repairedValues: 0 };
  }

  #valueIdentity(id: VersionId): ValueIdentity {
    const versions = this.#versions;
    return {
      key: this.#keys.text(versions.get(id, KEY)),
      modRevision: versions.getFloat64(id, MOD_REVISION),
      valueLength: versions.get(id, LENGTH),
      valueChecksum: versions.get(id, CHECKSUM),
    };
  }

  /** Reads a value for GC, or returns null during its repair. Lost values are copied as is, to unblock checkpoints. */
  #valueToMove(id: VersionId, victim: GcVictim): Buffer | null {
    const value = Buffer.allocUnsafe(this.#versions.get(id, LENGTH));
    const damaged = this.#tryRead(id, value);
    if (damaged === null) {
      if (this.damaged.copies.delete(id)) victim.repairedValues += 1;
      return value;
    }
    if (damaged.searchState === "abandoned") throw damaged;
    if (damaged.searchState !== "lost") return null;
    this.#segmentOf(id).hasLostValues = true;
    return this.readUnverified(id);
  }

  /** Returns a value's raw bytes without verifying them, zero-filled past the end of the file. Returns null on an I/O error. */
  readUnverified(id: VersionId): Buffer | null {
    const bytes = Buffer.alloc(this.#versions.get(id, LENGTH));
    try {
      this.#segmentOf(id).values.readInto(bytes, 0, bytes.length, this.#versions.get(id, OFFSET));
    } catch (error) {
      if (error instanceof UnreadableError) return null;
      if (!isCorruptionError(error)) throw error;
    }
    return bytes;
  }

  #scanDamage(segment: ValueSegment, from: number): void {
    if (this.#damageScanStart === segment.versionIdAt(from)) return;
    this.#damageScanStart = segment.versionIdAt(from);
    const pace = new WorkBudget(Infinity, this.tuning.nowMs);
    for (let [at, bytes] = [from, 0]; at < from + MAX_SCAN_RECORDS && bytes < MAX_SCAN_BYTES; at++) {
      const id = segment.versionIdAt(at);
      if (id === NO_VERSION) continue;
      const length = this.#versions.get(id, LENGTH);
      bytes += length;
      this.#tryRead(id, Buffer.allocUnsafe(length));
      if (pace.shouldYield()) return;
    }
  }

  #tryRead(id: VersionId, target: Buffer): DamagedValue | null {
    try {
      this.throwIfDamaged(id);
      if (this.damaged.copies.has(id)) this.readValue(id, target, 0);
      else this.readCached(id, target, 0);
      return null;
    } catch (error) {
      if (error instanceof DamagedValue) return error;
      throw error;
    }
  }

  /** Moves a version to the segment that replaces `victim`, or to a base segment if `victim` is null. */
  #move(id: VersionId, value: Buffer, victim: GcVictim | null): void {
    const handle = victim === null ? this.#activeHandle(true) : this.#replacementOf(victim);
    const to = this.#segmentAt(handle);
    const { length } = value;
    const offset = to.values.size;
    if (length > 0) {
      const at = to.values.reserve(length, this.tuning.chunkBytes);
      value.copy(to.values.tail, at);
    }
    this.#markRecordDead(id);
    this.#appendRecord(to, handle, id, offset);
  }

  /**
   * Returns the segment that takes over the victim's history. It comes directly before the victim, so that a checkpoint
   * taken in the middle of a collection still has the changes in revision order.
   */
  #replacementOf(victim: GcVictim): number {
    if (victim.replacementHandle === -1) victim.replacementHandle = this.#insertBeside(victim.handle, 0);
    return victim.replacementHandle;
  }

  /** Inserts a new segment before `neighbour` if `side` is 0, or after it if `side` is 1. Returns its handle. */
  #insertBeside(neighbour: number, side: 0 | 1): number {
    const segment = new ValueSegment(false);
    segment.damageTracker = this.damaged;
    const segments = [...this.#segments];
    const at = segments.findIndex(([handle]) => handle === neighbour) + side;
    this.#segments = new Map(segments.toSpliced(at, 0, [this.#nextHandle, segment]));
    return this.#nextHandle++;
  }

  #appendRecord(segment: ValueSegment, handle: number, id: VersionId, offset: number): void {
    const versions = this.#versions;
    const key = versions.get(id, KEY);
    const keyLength = this.#keys.lengthOf(key);
    const modRevision = versions.getFloat64(id, MOD_REVISION);
    const valueLength = versions.get(id, LENGTH);
    const { keys, values } = segment;
    const at = keys.reserve(RECORD_HEAD_BYTES + keyLength, this.tuning.chunkBytes);
    const { tail } = keys;
    writeRecordHead(tail, at, {
      modRevision,
      createRevision: versions.getFloat64(id, CREATE_REVISION),
      version: versions.getFloat64(id, KEY_VERSION),
      lease: versions.lease(id),
      valueLength,
      valueChecksum: versions.get(id, CHECKSUM),
      keyLength,
    });
    this.#keys.copy(key, tail, at + RECORD_HEAD_BYTES);
    this.setLocation(id, segment, handle, offset);
    if (!segment.isBase) segment.lastRevision = Math.max(segment.lastRevision, modRevision);
    this.#size += RECORD_HEAD_BYTES + keyLength + valueLength;
    this.#hasUnwritten ||= keys.hasFullChunk || values.hasFullChunk;
  }

  #activeHandle(isBase: boolean): number {
    const head = isBase ? this.#activeBaseHandle : this.#activeChangeHandle;
    if (!this.#sealIfFull(head)) return head;
    const next = this.adopt(new ValueSegment(isBase));
    if (isBase) this.#activeBaseHandle = next;
    else this.#activeChangeHandle = next;
    return next;
  }

  /** Seals a segment if it is full. Returns true if the segment is sealed or no longer exists. */
  #sealIfFull(handle: number): boolean {
    const segment = this.#segments.get(handle);
    if (segment === undefined || segment.isSealed) return true;
    const maxBytes = Math.min(MAX_SEGMENT_BYTES, Math.max(this.tuning.segmentBytes, this.#size / 64));
    if (segment.size >= maxBytes) this.seal(handle);
    return segment.isSealed;
  }
}
