/**
 * Converts etcd's key versions to the segments of a RaftKV store. Both formats are ordered by revision. Values are not
 * loaded: each segment records their offsets in etcd's file, and reads them on demand.
 */
import { crc32 } from "node:zlib";
import { binarySearchFirst } from "../base/bisect.ts";
import { bytesTag, integerTag, type MessageCursor } from "../base/protobuf/message-cursor.ts";
import { NO_LEASE, type Revision } from "../engine/kv/key-version.ts";
import type { RevisionStore } from "../engine/kv/store/revision-store.ts";
import { SegmentLoader } from "../engine/kv/store/segment-loader.ts";
import { BufferedAppendFile, type BackingFileReader } from "../engine/kv/store/spool.ts";
import {
  RECORD_HEADER_BYTES,
  writeRecordHeader,
  type KeyRecordHeader,
} from "../engine/kv/store/value-segment.ts";
import type { BoltItem, BoltReader } from "./bbolt/reader.ts";
import { compactedRevisionIn, decodeBoltItemValue, decodeRevisionKey, type RevisionKey } from "./items.ts";
import { BUCKETS } from "./schema.ts";

/** Values at most this far apart in the file are fetched with one read. */
const MAX_GAP_BYTES_WITHIN_ONE_READ = 4096;
const MAX_BATCH_BYTES = 256 * 1024;
/** The same segment size limit that a running store uses. */
const MAX_SEGMENT_BYTES = 128 * 1024 * 1024;
/** The first revision that can be a change, because an empty store is at revision 1. */
const FIRST_WRITE_REVISION: Revision = 2;

interface KeyValue extends KeyRecordHeader {
  readonly key: Buffer;
  readonly value: Buffer;
  /** The offset of the value within the encoded mvccpb.KeyValue. */
  readonly valueOffsetInMessage: number;
}

/** Progress callbacks. Each receives the bytes processed since its last call. */
export interface KeyImportCallbacks {
  readonly onSegmentIndexed: (bytes: number) => void;
  /** Called while the values are copied from etcd's database to the segment files. */
  readonly onValueBytesCopied: (bytes: number) => void;
}

/**
 * Imports all key versions, and finishes any pending compaction. `store` must already contain the leases, but no keys.
 * Throws RaftKvError.
 */
export function importKeys(bolt: BoltReader, store: RevisionStore, progress: KeyImportCallbacks): void {
  const compacted = compactedRevisionIn(bolt);
  const segmentBytes = Math.min(
    MAX_SEGMENT_BYTES,
    Math.max(store.segments.tuning.segmentBytes, bolt.file.size / 64),
  );
  let last: Revision = 1;
  let segment = new ImportedSegment(bolt, progress.onValueBytesCopied);
  for (const [version, item] of readKeyVersions(bolt)) {
    last = version.modRevision;
    segment.add(version, item.valueFileOffset + version.valueOffsetInMessage);
    if (segment.size < segmentBytes) continue;
    segment.loadInto(store, last);
    progress.onSegmentIndexed(segment.size);
    segment = new ImportedSegment(bolt, progress.onValueBytesCopied);
  }
  if (segment.size > 0) segment.loadInto(store, last);
  progress.onSegmentIndexed(segment.size);
  store.setRevisionsAfterLoad(Math.max(last, compacted), compacted);
  while (store.spaceReclaimer.reclaimStep(false) !== null) progress.onSegmentIndexed(0);
}

/** Yields all key versions in revision order, each with its bbolt item. Throws RaftKvError on corruption. */
export function* readKeyVersions(bolt: BoltReader): Generator<readonly [KeyValue, BoltItem], void, void> {
  const compacted = compactedRevisionIn(bolt);
  let last: RevisionKey = { revision: 1, subRevision: -1, isDeletion: false };
  for (const item of bolt.items(BUCKETS.key)) {
    const place = decodeRevisionKey(bolt, item.key, item.valueFileOffset);
    if (place.revision > Math.max(1, compacted) && !isNextRevisionKey(place, last, compacted))
      throw bolt.corruptionError(
        item.valueFileOffset,
        `changes before revision ${place.revision} are missing`,
      );
    last = place;
    // "etcdutl snapshot restore --bump-revision" leaves a revision without a key.
    if (item.value.length === 0 && place.revision <= compacted) continue;
    const version = decodeBoltItemValue(bolt, item, (cursor) => decodeKeyValue(cursor, place));
    if (version === null)
      throw bolt.corruptionError(item.valueFileOffset, `this is not a key of revision ${place.revision}`);
    yield [version, item];
  }
}

/** Returns whether a change directly follows `last`. Gaps are allowed only up to the compacted revision. */
function isNextRevisionKey(
  { revision, subRevision }: RevisionKey,
  last: RevisionKey,
  compacted: Revision,
): boolean {
  if (revision === last.revision) return subRevision === last.subRevision + 1;
  return subRevision === 0 && revision === Math.max(last.revision, compacted) + 1;
}

/** Decodes an mvccpb.KeyValue. Returns null if it contradicts the revision under which it is stored. */
function decodeKeyValue(cursor: MessageCursor, { revision, isDeletion }: RevisionKey): KeyValue | null {
  let [keyAt, keyEnd, valueAt, valueEnd] = [0, 0, 0, 0];
  let [createRevision, modRevision, version, lease] = [0, 0, 0, NO_LEASE];
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(1)) ({ offset: keyAt, end: keyEnd } = cursor.readMessage());
    else if (tag === integerTag(2)) createRevision = cursor.readInteger();
    else if (tag === integerTag(3)) modRevision = cursor.readInteger();
    else if (tag === integerTag(4)) version = cursor.readInteger();
    else if (tag === bytesTag(5)) ({ offset: valueAt, end: valueEnd } = cursor.readMessage());
    else if (tag === integerTag(6)) lease = cursor.readBigInt();
    else return null;
  }
  const fits = isDeletion
    ? version === 0 && valueAt === valueEnd && lease === NO_LEASE
    : version > 0 && modRevision === revision && createRevision > 0 && createRevision <= revision;
  if (!fits || keyAt === keyEnd) return null;
  const value = cursor.bytes.subarray(valueAt, valueEnd);
  return {
    key: cursor.bytes.subarray(keyAt, keyEnd),
    value,
    valueOffsetInMessage: valueAt,
    modRevision: revision,
    createRevision,
    version,
    lease,
    keyLength: keyEnd - keyAt,
    valueLength: value.length,
    valueChecksum: crc32(value),
  };
}

/**
 * A segment that is being imported from etcd. It holds the keys itself. The values stay in etcd's database file: the
 * segment records their offsets, and reads them from there.
 */
class ImportedSegment implements BackingFileReader {
  readonly #bolt: BoltReader;
  readonly #onValueBytesCopied: (bytes: number) => void;
  readonly #keyRecords = new BufferedAppendFile();
  /** For each record: where its value is in etcd's file, and where it ends in the segment. */
  readonly #valueFileOffsets: number[] = [];
  readonly #valueEndOffsets: number[] = [];
  readonly #valuesSizeAndChecksum = { size: 0, checksum: 0 };

  constructor(bolt: BoltReader, copied: (bytes: number) => void) {
    this.#bolt = bolt;
    this.#onValueBytesCopied = copied;
  }

  get size(): number {
    return this.#keyRecords.size + this.#valuesSizeAndChecksum.size;
  }

  add(version: KeyValue, offset: number): void {
    const at = this.#keyRecords.allocateBytesInLastChunk(
      RECORD_HEADER_BYTES + version.keyLength,
      MAX_BATCH_BYTES,
    );
    writeRecordHeader(this.#keyRecords.lastChunkBuffer, at, version);
    this.#keyRecords.lastChunkBuffer.set(version.key, at + RECORD_HEADER_BYTES);
    this.#valuesSizeAndChecksum.size += version.valueLength;
    if (version.valueLength > 0)
      this.#valuesSizeAndChecksum.checksum = crc32(version.value, this.#valuesSizeAndChecksum.checksum);
    this.#valueFileOffsets.push(offset);
    this.#valueEndOffsets.push(this.#valuesSizeAndChecksum.size);
  }

  /** Adds this segment to the store. `revision` is the revision of its last record. */
  loadInto(store: RevisionStore, revision: Revision): void {
    const keys = this.#keyRecords;
    const info = {
      predatesRetainedHistory: false,
      recordCount: this.#valueEndOffsets.length,
      keys: { size: keys.size, checksum: keys.checksum },
      values: this.#valuesSizeAndChecksum,
      deadRecordBitmap: Buffer.alloc(0),
    };
    const records = Buffer.allocUnsafe(keys.size);
    keys.readInto(records, 0, keys.size, 0);
    store.setRevisionsAfterLoad(revision, 0);
    const loader = new SegmentLoader(store, info, FIRST_WRITE_REVISION);
    if (loader.consumeKeysFileBytes(records) === null)
      throw this.#bolt.corruptionError(null, `a key up to revision ${revision} is damaged`);
    loader.segment.keys.file = {
      readInto: (target, at, length, offset) => {
        keys.readInto(target, at, length, offset);
        this.#onValueBytesCopied(length);
      },
      throwCorruption: (offset) => this.throwCorruption(offset),
    };
    loader.segment.values.file = this;
  }

  readInto(target: Buffer, at: number, length: number, offset: number): void {
    const [offsets, ends, end] = [this.#valueFileOffsets, this.#valueEndOffsets, offset + length];
    const startOf = (record: number): number => (record === 0 ? 0 : (ends[record - 1] as number));
    /** This read may cover only part of a record's value. `from` and `to` return where that part lies in etcd's file. */
    const from = (record: number): number =>
      (offsets[record] as number) + Math.max(0, offset - startOf(record));
    const to = (record: number): number =>
      (offsets[record] as number) + Math.min(end, ends[record] as number) - startOf(record);
    let record = binarySearchFirst(0, ends.length, (each) => (ends[each] as number) > offset);
    for (let filled = at; filled < at + length;) {
      const start = from(record);
      let next = record + 1;
      for (; startOf(next) < end && to(next) - start <= MAX_BATCH_BYTES; next++) {
        const gap = from(next) - to(next - 1);
        if (gap < 0 || gap > MAX_GAP_BYTES_WITHIN_ONE_READ) break;
      }
      const run = Buffer.allocUnsafe(to(next - 1) - start);
      this.#bolt.readInto(run, 0, run.length, start);
      for (; record < next; record++)
        filled += run.copy(target, filled, from(record) - start, to(record) - start);
    }
    this.#onValueBytesCopied(length);
  }

  throwCorruption(_offset: number): never {
    throw this.#bolt.corruptionError(null, "the file has changed while it was read");
  }
}
