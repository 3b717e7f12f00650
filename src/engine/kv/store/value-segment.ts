/**
 * A segment stores key versions in two append-only files. The values file holds the concatenated values. The keys file
 * holds one record per version, so that a starting member can build its index without reading values:
 *
 *   modRevision | createRevision | version | lease | value's length | value's CRC-32 | key's length | key
 *   float64       float64          float64   int64   uint32           uint32           uint32
 *
 * Numbers are little-endian. A deletion has version 0. A checkpoint stores the size and CRC-32 of both files, and lists
 * the dead records: those that the store no longer uses. All other records are live.
 *
 * Internal records have an empty key and createRevision 0. Their `version` field gives the type of the value:
 *
 * - 1: a block of stamps (stamps.ts), which can appear in any segment. Since cluster version 3.
 * - 2 or more: a chunk of data that a standby has yet to apply (staged-parts.ts). Since cluster version 4.
 *
 * There are two kinds of segments. Change segments hold the history, in revision order. Base segments hold older
 * versions, in any order. A key has at most one live record across all base segments.
 */
import { crc32 } from "node:zlib";
import { assert, requireDefined } from "../../../base/assert.ts";
import type { DamagedValues } from "../damaged-values.ts";
import { NO_LEASE, type LeaseId, type Revision } from "../key-version.ts";
import { BufferedAppendFile } from "./spool.ts";
import { NO_VERSION, type VersionId } from "./version-table.ts";

export const RECORD_HEADER_BYTES = 44;

export interface KeyRecordHeader {
  readonly modRevision: Revision;
  readonly createRevision: Revision;
  readonly version: number;
  readonly lease: LeaseId;
  readonly valueLength: number;
  readonly valueChecksum: number;
  readonly keyLength: number;
}

export function writeRecordHeader(bytes: Buffer, at: number, head: KeyRecordHeader): void {
  bytes.writeDoubleLE(head.modRevision, at);
  bytes.writeDoubleLE(head.createRevision, at + 8);
  bytes.writeDoubleLE(head.version, at + 16);
  if (head.lease === NO_LEASE) bytes.writeDoubleLE(0, at + 24);
  else bytes.writeBigInt64LE(BigInt.asIntN(64, head.lease), at + 24);
  bytes.writeUInt32LE(head.valueLength, at + 32);
  bytes.writeUInt32LE(head.valueChecksum, at + 36);
  bytes.writeUInt32LE(head.keyLength, at + 40);
}

export function writeTombstoneHeader(
  bytes: Buffer,
  at: number,
  modRevision: Revision,
  keyLength: number,
): void {
  bytes.writeDoubleLE(modRevision, at);
  for (let zeros = at + 8; zeros < at + 40; zeros += 8) bytes.writeDoubleLE(0, zeros);
  bytes.writeUInt32LE(keyLength, at + 40);
}

export function readRecordHeader(bytes: Buffer, at: number): KeyRecordHeader {
  const hasLease = bytes.readUInt32LE(at + 24) !== 0 || bytes.readUInt32LE(at + 28) !== 0;
  return {
    modRevision: readFloat64PreferringInt32(bytes, at),
    createRevision: readFloat64PreferringInt32(bytes, at + 8),
    version: readFloat64PreferringInt32(bytes, at + 16),
    lease: hasLease ? bytes.readBigInt64LE(at + 24) : NO_LEASE,
    valueLength: bytes.readUInt32LE(at + 32),
    valueChecksum: bytes.readUInt32LE(at + 36),
    keyLength: readKeyLength(bytes, at),
  };
}

/** Returns the key length of the record at offset `at`. */
export function readKeyLength(bytes: Buffer, at: number): number {
  return bytes.readUInt32LE(at + 40);
}

/** Reads a float64, and returns it as an int32 if it fits, because the JIT generates slower code for doubles. */
function readFloat64PreferringInt32(bytes: Buffer, at: number): number {
  const value = bytes.readDoubleLE(at);
  return (value | 0) === value ? value | 0 : value;
}

export interface SizeAndChecksum {
  readonly size: number;
  /** The CRC-32 of the file. */
  readonly checksum: number;
}

/** The description of a segment in a checkpoint. */
export interface SegmentInfo {
  readonly predatesRetainedHistory: boolean;
  readonly recordCount: number;
  readonly keys: SizeAndChecksum;
  readonly values: SizeAndChecksum;
  /** A bitmap of the dead records, least significant bit first. */
  readonly deadRecordBitmap: Buffer;
}

export type SegmentPart = "keys" | "values";

export const SEGMENT_PARTS: readonly SegmentPart[] = ["keys", "values"];

export interface SegmentDamage {
  readonly part: SegmentPart;
  /** The error message, which names the damaged file. */
  readonly why: string;
}

export class KeyValueSegment {
  readonly predatesRetainedHistory: boolean;
  readonly keys: BufferedAppendFile;
  readonly values: BufferedAppendFile;
  /** Whether the segment is closed for appends. */
  isSealed: boolean;
  /** The first damage found, or null. Damaged segments are garbage-collected first. */
  damage: SegmentDamage | null = null;
  /** Whether garbage collection found a damaged value in this segment that no member could repair. */
  hasLostValues = false;
  /** The store's tracker of damaged values, which is notified when this segment is found damaged. */
  damageTracker: DamagedValues | null = null;
  /** The revision of the segment's last change. Always 0 if `predatesRetainedHistory`, because such segments hold no history. */
  lastRevision: Revision = 0;
  /** The VersionId of each record, or NO_VERSION if the record is dead, which means that the store no longer uses it. */
  #versionIds: Uint32Array;
  #deadRecordBitmap: Buffer;
  #recordCount = 0;
  #liveBytes = 0;
  #holdersKeepingFilesOpen = 0;

  /** Pass `info` to open a segment whose files exist. The caller must then `addRecord` each of its records. */
  constructor(isBase: boolean, info: SegmentInfo | null = null) {
    this.predatesRetainedHistory = isBase;
    this.isSealed = info !== null;
    this.keys = new BufferedAppendFile(info?.keys.size, info?.keys.checksum);
    this.values = new BufferedAppendFile(info?.values.size, info?.values.checksum);
    this.#versionIds = new Uint32Array(info?.recordCount ?? 64);
    this.#deadRecordBitmap = Buffer.alloc(Math.ceil(this.#versionIds.length / 8));
  }

  get recordCount(): number {
    return this.#recordCount;
  }

  get byteLength(): number {
    return this.keys.size + this.values.size;
  }

  get liveBytes(): number {
    return this.#liveBytes;
  }

  get isKeptOpen(): boolean {
    return this.#holdersKeepingFilesOpen > 0;
  }

  versionIdAt(record: number): VersionId {
    return this.#versionIds[record] ?? NO_VERSION;
  }

  /** Registers the next record, and returns its number. `bytes` is its combined size in the keys file and the values file. */
  addRecord(id: VersionId, bytes: number): number {
    if (this.#recordCount === this.#versionIds.length) {
      const ids = new Uint32Array(2 * this.#recordCount);
      ids.set(this.#versionIds);
      this.#versionIds = ids;
      this.#deadRecordBitmap = Buffer.concat([this.#deadRecordBitmap], Math.ceil(ids.length / 8));
    }
    this.#versionIds[this.#recordCount] = id;
    this.#liveBytes += bytes;
    return this.#recordCount++;
  }

  markDead(record: number, bytes: number): void {
    this.#versionIds[record] = NO_VERSION;
    this.#deadRecordBitmap[record >>> 3] =
      (this.#deadRecordBitmap[record >>> 3] as number) | (1 << (record & 7));
    this.#liveBytes -= bytes;
  }

  /** Keeps the files open, even after garbage collection, until the returned idempotent function is called. */
  keepOpen(): () => void {
    let isHeld = true;
    this.#holdersKeepingFilesOpen += 1;
    return () => {
      this.#holdersKeepingFilesOpen -= Number(isHeld);
      isHeld = false;
    };
  }

  markDamaged(why: string, part: SegmentPart = "values"): void {
    this.damage ??= { part, why };
    this.damageTracker?.reportDamagedSegment();
  }

  seal(): void {
    this.isSealed = true;
    this.keys.closeChunk();
    this.values.closeChunk();
  }

  /** Reads a value into `target`. Throws RaftKvError if it is damaged or cannot be read. */
  readValue(target: Buffer, at: number, length: number, offset: number, checksum: number): void {
    if (length === 0) return;
    this.values.readInto(target, at, length, offset);
    if (crc32(target.subarray(at, at + length)) === checksum) return;
    assert(offset < this.values.writtenBytes, "a value in memory has its checksum");
    requireDefined(this.values.file, "what was written has a file").throwCorruption(offset);
  }

  info(): SegmentInfo {
    const { predatesRetainedHistory, keys, values } = this;
    return {
      predatesRetainedHistory,
      recordCount: this.#recordCount,
      keys: { size: keys.size, checksum: keys.checksum },
      values: { size: values.size, checksum: values.checksum },
      deadRecordBitmap: Buffer.from(this.#deadRecordBitmap.subarray(0, Math.ceil(this.#recordCount / 8))),
    };
  }
}
